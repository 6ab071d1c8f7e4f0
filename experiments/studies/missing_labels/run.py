"""Faces of which not all labels are known: `python -m experiments.studies.missing_labels.run
--workdir DIR`.

Of 1,400 drawn faces 600 have an expression, 600 valence and arousal, and 200 all three. A network
learns from the 200 alone, and teachers from all labels that there are. Students learn, besides,
what one or two teachers say of all faces. The table has the scores on faces with all labels. DIR
gets table, picture and networks.
"""

import dataclasses
import functools
from collections.abc import Sequence
from typing import Any

import numpy as np

from experiments.studies.common import fitting
from jaxdist import tasks
from jaxdist.cli import arguments
from jaxdist.data import Dataset, faces
from jaxdist.distillation import log_mean
from jaxdist.models import Model, cnn
from jaxdist.training import Point

ROWS = ("complete faces", "teacher", "student", "two teachers", "student of two")
NUMBERS = ("valence", "arousal")
COLUMNS = {"classes": ("expression",), "numbers": NUMBERS}


def main(argv: Sequence[str] | None = None) -> None:
    """Runs the study."""
    told = "What faces are worth of which not all labels are known, and what a student adds."
    read = functools.partial(arguments.images, columns=COLUMNS)
    data = "images of your own: FOLDER, with train/labels.csv and val/labels.csv"
    fitting.main("missing_labels", told, ROWS, measure, argv, read=read, data=data)


@functools.cache
def data_of(seed: int) -> Dataset:
    """The faces of a trial."""
    return faces(seed=seed)


@functools.cache
def learned(dataset: Dataset) -> tasks.Task:
    """What all networks learn."""
    model = cnn(dataset.input_shape, dataset.num_classes, features=(16, 32), hidden=64)
    return tasks.multitask(model, dataset, numbers=NUMBERS)


@functools.cache
def together(dataset: Dataset) -> tasks.Task:
    """The mean answer of several networks, whose parameters are a list, to be judged."""
    task = learned(dataset)

    def apply(points, state, x, train, key=None):
        return log_mean([task.predict(*point, (x,)) for point in points]), state

    plain = dataclasses.replace(dataset, mean=(), std=())  # each normalises its inputs
    return tasks.multitask(Model(task.init, apply), plain, numbers=NUMBERS)


def measure(trial: fitting.Trial, row: str) -> dict[str, float]:
    """The scores of one way to learn."""
    dataset, alike = trial.data or data_of(trial.seed), trial.data or data_of(0)
    x, y = dataset.train[np.arange(len(dataset.train))]
    task, judged = learned(alike), together(alike)  # in every trial inputs are normalised alike

    def fit(name: str, examples: Any) -> Point:
        return trial.fit(name, task, examples, steps=800, rate=2e-3)

    if row == "complete faces":
        complete = ~np.isnan(y).any(1)
        if not complete.any():
            raise ValueError("no training image has all labels: allowed is --rows without this one")
        points = [fit("complete", (x[complete], y[complete]))]
    else:
        points = [fit(f"teacher_{i}", (x, y)) for i in range(1 + ("two" in row))]
    if row.startswith("student"):
        soft = judged.predict(points, {}, (x,))
        known = np.ones(len(x), bool)
        points = [fit(f"student_{len(points)}", (x, y, {"log_probs": soft, "known": known}))]
    found = fitting.judge(judged, (points, {}), dataset.test[np.arange(len(dataset.test))])
    expression = 0.67 * found["expression_f1"] + 0.33 * found["expression_accuracy"]
    return {"expression": expression, **{name: found[f"{name}_ccc"] for name in NUMBERS}}


if __name__ == "__main__":
    main()
