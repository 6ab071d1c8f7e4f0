"""What the studies of active learning share: their command line, ledgers, tables and curves."""

import argparse
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from jaxdist import active, cli, files, pictures
from jaxdist.active.loop import SECONDS
from jaxdist.cli.arguments import POSITIVE
from jaxdist.names import make_one
from jaxdist.reporting.seeds import spread
from jaxdist.training import metrics

Ledgers = Mapping[str, Sequence[metrics.Line]]
"""By strategy."""

SMALL = {"seeds": [0, 1], "rounds": 2, "steps": 50}


def parser(study: str, description: str, **defaults: Any) -> cli.Parser:
    """The command line of a study.

    Args:
        study: its name.
        description: what it answers.
        **defaults: of `strategies`, `seeds`, `start`, `batch`, `rounds` and `steps`.
    """
    made = cli.Parser(prog=f"python -m experiments.studies.{study}.run", description=description)
    made.add_argument("--workdir", required=True, type=cli.path, help="folder for the results")
    made.add_argument("--strategies", nargs="+", help="as 'bald(num=10)'")
    made.add_argument("--seeds", type=int, nargs="+", help="all at once")
    made.add_argument("--start", type=POSITIVE, help="labels before the first round")
    made.add_argument("--batch", type=POSITIVE, help="labels in a round")
    made.add_argument("--rounds", type=POSITIVE, help="after the start")
    made.add_argument("--steps", type=POSITIVE, help="of each training")
    made.add_argument("--smoke", action="store_true", help=f"a small run, with {SMALL}")
    made.set_defaults(**defaults)
    return made


def begin(args: argparse.Namespace) -> None:
    """Starts JAX, and makes the run small if that is asked for.

    Raises:
        ValueError: if the seeds are wrong, or JAX finds no device.
    """
    if args.smoke:
        vars(args).update(SMALL)
    cli.check_seeds(args.seeds)
    cli.start(1)


def label(
    args: argparse.Namespace,
    pool: active.Pool,
    learner: active.Learner,
    measure: str,
    description: Mapping[str, Any],
) -> Ledgers:
    """Runs each strategy, or what is left of it, in a folder of its own.

    Args:
        args: what `parser` has read.
        pool: the examples.
        learner: the model.
        measure: what is printed of each.
        description: what else a ledger must agree in.
    """
    asked = {
        text: make_one(active.STRATEGIES, text, active.Strategy, "--strategies")
        for text in args.strategies
    }
    options = {name: getattr(args, name) for name in ("seeds", "start", "batch", "rounds")}
    ledgers = {}
    for name, strategy in asked.items():
        lines = active.run(
            pool, learner, strategy, args.workdir / name, description=description, **options
        )
        last = lines[-1]
        print(f"{name:40} {np.mean(last[measure]):.4f} with {last['labelled']} labels", flush=True)
        ledgers[name] = lines
    return ledgers


def curve(lines: Sequence[metrics.Line], measure: str) -> np.ndarray:
    """A measure of each seed and round, `[S, R + 1]`."""
    return np.array([line[measure] for line in lines], float).T


def report(
    workdir: Path,
    study: str,
    ledgers: Ledgers,
    measure: str,
    also: Mapping[str, Mapping[str, np.ndarray]] | None = None,
    scale: float = 1,
    unit: str = "",
) -> None:
    """Writes `<study>.md`, `.json` and `.png`, and prints the table.

    Args:
        workdir: where.
        study: its name.
        ledgers: of all strategies.
        measure: what they are compared by.
        also: further columns by their heads: a number for each seed `[S]` by strategy.
        scale: what the measure is multiplied by in the table and the figure.
        unit: what follows it.
    """
    found = {}
    for name, lines in ledgers.items():
        values = curve(lines, measure)
        times = metrics.read(workdir / name / SECONDS)
        found[name] = {
            "area": active.aubc(values, [line["labelled"] for line in lines]),
            "end": values[:, -1],
            **{head: column[name] for head, column in (also or {}).items()},
            "seconds": np.median([t["look"] + t["select"] for t in times if "look" in t]),
        }
    metrics.write_json(workdir / f"{study}.json", found)
    text = table(found, measure, scale, unit)
    files.write_atomically(workdir / f"{study}.md", text)
    draw(ledgers, measure, workdir / f"{study}.png", scale, unit)
    print(f"\n{text}\n{workdir / study}.png")


def table(found: Mapping[str, Mapping[str, Any]], measure: str, scale: float, unit: str) -> str:
    """The strategies, the best first, and what they give more than random examples."""
    first = next(iter(found.values()))
    further = [name for name in first if name not in ("area", "end", "seconds")]
    heads = ["strategy", f"{measure}, mean over the budget", "more than random", "at the end"]
    rows = [[*heads, *further, "seconds a selection"], ["---"] * (5 + len(further))]
    for name, of in sorted(found.items(), key=lambda item: -item[1]["area"].mean()):
        more = ""
        if "random" in found and name != "random":
            apart = active.paired(of["area"], found["random"]["area"])
            more = f"{scale * apart.mean:+.2f} ({scale * apart.error:.2f})"
        end = spread(of["end"], scale, unit)
        row = [f"`{name}`", spread(of["area"], scale, unit), more, end]
        rows.append([*row, *(spread(of[head]) for head in further), f"{of['seconds']:.2g}"])
    notes = (
        f"Mean +- standard deviation over {len(first['area'])} seeds. What is more than random is "
        "a mean\nover pairs of the same seed, with its standard error. A selection is one for all "
        "seeds,\nwith what it needs of the models.\n"
    )
    return "\n".join([*(f"| {' | '.join(row)} |" for row in rows), "", notes])


def draw(ledgers: Ledgers, measure: str, path: Path, scale: float = 1, unit: str = "") -> None:
    """The measure against the budget, with bands of a standard error."""
    width, seeds = pictures.WIDTHS["page"], len(next(iter(ledgers.values()))[0]["picked"])
    legend = pictures.Legend([*ledgers], width, f"mean and standard error of {seeds} seeds")
    with pictures.figure(path, width, 3 + legend.height) as figure:
        axes, handles = figure.subplots(), []
        for index, lines in enumerate(ledgers.values()):
            values, style = scale * curve(lines, measure), pictures.style(index)
            labelled = [line["labelled"] for line in lines]
            mean, error = values.mean(0), values.std(0, ddof=seeds > 1) / np.sqrt(seeds)
            handles += axes.plot(labelled, mean, **style)
            band = {"color": style["color"], "alpha": 0.15, "linewidth": 0}
            axes.fill_between(labelled, mean - error, mean + error, **band)
        axes.set(
            xlabel="labels", ylabel=f"{measure} on the test set{f' ({unit.strip()})' * bool(unit)}"
        )
        legend.draw(figure, handles)
