"""Sharpness with noise, and the double descent: `python -m experiments.studies.noise.run --workdir
DIR`.

Networks of one hidden layer learn 300 digits, some of them with wrong labels or with noise in the
images; or 1,400 with a fifth of wrong labels and more and more hidden units, so many that narrow
ones can learn the digits and not these labels. The table has their errors and how sharp their
minima are; `scores` says which measures go with the noise, and with the test error. DIR gets table,
picture and networks.
"""

import functools
import itertools
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import jax
import numpy as np
from scipy.stats import kendalltau

from experiments.studies.common import fitting
from jaxdist import pictures, sharpness, tasks
from jaxdist.data import Dataset, digits
from jaxdist.models import mlp
from jaxdist.reporting import panels

MEASURES: dict[str, dict[str, Any]] = {
    "lpf": {"num_samples": 50},
    "trace": {"num_samples": 30},
    "frobenius_norm": {"num_samples": 10},
    "largest_eigenvalue": {"num_steps": 20},
    "epsilon_sharpness": {"tolerance": 1e-3},
    "pac_bayes": {"num_samples": 10, "tolerance": 5e-3},
}
SWEEPS = {
    "wrong": (0.0, 0.2, 0.4, 0.6, 0.8),
    "noise": (0.0, 0.5, 1.0, 2.0, 4.0),
    "width": (2, 4, 8, 16, 24, 32, 64, 128),
}
LABELS = {
    "wrong": "part of wrong labels",
    "noise": "noise / deviation of pixels",
    "width": "hidden units",
}
SHOWN = {
    "test error": "test error (part)",
    "lpf": "filtered loss (nats)",
    "rise": "the same less the loss (nats)",
}
ROWS = [f"{name} {value:g}" for name, values in SWEEPS.items() for value in values]
SHORT, LONG = (300, 4000, 3e-3), (1400, 20_000, 1e-2)  # examples, steps and rate


def main(argv: Sequence[str] | None = None) -> None:
    """Runs the study."""
    told = "Whether sharpness follows noise in labels and images, and the double descent."
    fitting.main("noise", told, ROWS, measure, argv, draw=draw)


own = functools.cache(digits)


@functools.cache
def task_of(width: int, dataset: Dataset) -> tasks.Task:
    """One hidden layer of so many units."""
    model = mlp(dataset.input_shape, dataset.num_classes, widths=(width,))
    return tasks.classification(model, dataset)


def measure(trial: fitting.Trial, row: str) -> dict[str, float]:
    """The errors of a network, and the sharpness of its minimum."""
    name, value = row.split()
    setting = {"wrong": 0.2 * (name == "width"), "noise": 0.0, "width": 128} | {name: float(value)}
    dataset, rng = trial.data or own(), trial.rng("examples")
    size, steps, rate = LONG if name == "width" else SHORT
    size = min(size, len(dataset.train))
    x, y = dataset.train[rng.choice(len(dataset.train), size, replace=False)]
    x = x + setting["noise"] * x.std() * rng.standard_normal(x.shape)
    others = (y + rng.integers(1, dataset.num_classes, size)) % dataset.num_classes
    y = np.where(rng.random(size) < setting["wrong"], others, y)
    examples, task = (x.astype(np.float32), y), task_of(int(setting["width"]), dataset)

    point = trial.fit(row.replace(" ", "_"), task, examples, steps=steps, rate=rate)
    parts = {"training": examples, "test": dataset.test[np.arange(len(dataset.test))]}
    right = {part: fitting.judge(task, point, of)["accuracy"] for part, of in parts.items()}
    problem = sharpness.Problem.of_task(task, point.state)
    data = sharpness.batches(examples, size)
    given = {"key": jax.random.key(0), "data": data, "balanced": True}
    found = {f"{part} error": 1 - of for part, of in right.items()} | {
        name: sharpness.MEASURES[name](problem, point.params, **given, **options).value
        for name, options in MEASURES.items()
    }
    return found | {"rise": found["lpf"] - problem(point.params, examples)}


def scores(found: fitting.Table) -> dict[str, dict[str, list[float]]]:
    """Kendall's tau of each measure in each sweep, by seed: with the noise, or the test error."""
    taus: dict[str, dict[str, list[float]]] = {}
    for measure, (name, values) in itertools.product(MEASURES, SWEEPS.items()):
        rows = [found[f"{name} {value:g}"] for value in values]
        against = [values] * len(rows[0][measure])
        if name == "width":
            against = np.transpose([row["test error"] for row in rows])
        pairs = zip(against, np.transpose([row[measure] for row in rows]), strict=True)
        taus.setdefault(measure, {})[name] = [kendalltau(*pair).statistic for pair in pairs]
    return taus


def draw(found: fitting.Table, path: Path) -> None:
    """The test error and the low-pass filtered loss in each sweep, mean and deviation."""
    with pictures.figure(path, pictures.WIDTHS["page"], 4.2, panels.ENDINGS) as figure:
        grid = figure.subplots(len(SHOWN), len(SWEEPS), sharex="col", sharey=False)
        for row, (measure, label) in zip(grid, SHOWN.items(), strict=True):
            row[0].set_ylabel(label)
            for axes, (name, values) in zip(row, SWEEPS.items(), strict=True):
                there = [value for value in values if f"{name} {value:g}" in found]
                numbers = [found[f"{name} {value:g}"][measure] for value in there]
                means, deviations = ([of(each) for each in numbers] for of in (np.mean, np.std))
                axes.errorbar(there, means, yerr=deviations, capsize=2, marker="o")
        for axes, label in zip(grid[-1], LABELS.values(), strict=True):
            axes.set_xlabel(label)
        grid[-1, -1].set_xscale("log", base=2)


if __name__ == "__main__":
    main()
