"""The table and the picture of `experiments.studies.logistic.run`."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np

from jaxdist import pictures
from jaxdist.reporting import panels

TARGETS = (1e-2, 1e-3, 1e-4)
LEAST = 1e-7  # of a gap: float32 has no more


class Curve(NamedTuple):
    """The gaps of a run, the passes and seconds that led to each, and the gaps of further seeds."""

    passes: list[float]
    seconds: list[float]
    gaps: list[float]
    accuracy: float
    options: dict[str, float]
    repeats: Sequence[list[float]] = ()


def table(curves: Mapping[str, Curve]) -> str:
    """What each method needs for the targets, as Markdown."""
    heads = [f"to {target:g}: passes | seconds" for target in TARGETS]
    rows = [
        f"| method | {' | '.join(heads)} | last gap | seconds | test accuracy |",
        f"|---{'|---' * (2 * len(heads) + 3)}|",
    ]
    for name, curve in curves.items():
        cells = []
        for target in TARGETS:
            there = np.flatnonzero(np.array(curve.gaps) <= target)
            at = there[0] if len(there) else None
            cells.append("never" if at is None else f"{curve.passes[at]:.0f}")
            cells.append("" if at is None else f"{curve.seconds[at]:.3f}")
        name += "".join(f", {key} {value:g}" for key, value in curve.options.items())
        cells += [f"{curve.gaps[-1]:.1e}", f"{curve.seconds[-1]:.2f}", f"{curve.accuracy:.2%}"]
        rows.append(f"| {' | '.join([name, *cells])} |")
    return "\n".join([*rows, ""])


def plot(results: Mapping[str, Mapping[str, Curve]], path: Path) -> None:
    """The gap against passes and against seconds, a column for each data set."""
    methods, width = [*next(iter(results.values()))], pictures.WIDTHS["page"]
    legend = pictures.Legend(methods, width, "median and range of the seeds")
    with pictures.figure(path, width, 3.6 + legend.height, panels.ENDINGS) as figure:
        grid = figure.subplots(2, len(results), sharey=True, squeeze=False)
        for column, (name, curves) in zip(grid.T, results.items(), strict=True):
            for axes, quantity in zip(column, ("passes", "seconds"), strict=True):
                for index, curve in enumerate(curves.values()):
                    gaps = np.maximum(curve.repeats or [curve.gaps], LEAST)[:, 1:]
                    x, style = getattr(curve, quantity)[1:], pictures.style(index)
                    axes.plot(x, np.median(gaps, 0), **style)
                    band = {"color": style["color"], "alpha": 0.2, "lw": 0}
                    axes.fill_between(x, gaps.min(0), gaps.max(0), **band)
                axes.set(xlabel=quantity, yscale="log")
            column[0].set_title(name, fontsize="medium")
            column[1].set_xscale("log")
        for axes in grid[:, 0]:
            axes.set_ylabel("loss over the least (nats)")
        legend.draw(figure, grid[0, 0].lines)
