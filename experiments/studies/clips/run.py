"""Clips with and without their neighbouring frames: `python -m experiments.studies.clips.run
--workdir DIR`.

A digit moves across a clip in one of eight directions, of which a single frame says nothing. The
same small network learns the direction in three ways: from each frame by itself, with some channels
shifted from the last and the next frame, and with some from the last one alone. The table has the
accuracy on clips of other digits, and how often a clip that is played backwards gets the opposite
direction. `--data FOLDER` takes clips of your own. DIR gets table, picture and networks.
"""

import functools
from collections.abc import Sequence

import numpy as np

from experiments.studies.common import fitting
from jaxdist.data import Dataset, clip_folder, clips
from jaxdist.models import tsm
from jaxdist.tasks import Task, classification

ROWS = {"frames alone": "none", "shifted both ways": "both", "shifted from the past": "past"}


def main(argv: Sequence[str] | None = None) -> None:
    """Runs the study."""
    told = "Whether a network that sees clips frame by frame needs a look at the frames beside."
    own = "clips of your own: a folder with train/CLASS/*.npy and test/CLASS/*.npy"
    read = lambda folder: clip_folder(path=folder)
    fitting.main("clips", told, [*ROWS], measure, argv, read=read, data=own)


drawn = functools.cache(clips)


@functools.cache
def learned(row: str, dataset: Dataset) -> Task:
    """What the networks of a row learn."""
    return classification(tsm(dataset.input_shape, dataset.num_classes, shift=ROWS[row]), dataset)


def measure(trial: fitting.Trial, row: str) -> dict[str, float]:
    """The accuracy, and that on drawn clips which are played backwards."""
    dataset = trial.data or drawn()
    task = learned(row, dataset)
    examples, (x, y) = (part[np.arange(len(part))] for part in (dataset.train, dataset.test))
    name = row.replace(" ", "_")
    point = trial.fit(name, task, examples, steps=300, rate=3e-3, batch_size=16)
    accuracy = lambda x, y: fitting.judge(task, point, (x, y))["accuracy"]
    found = {"accuracy": accuracy(x, y)}
    if trial.data is None:
        found["backwards, the opposite"] = accuracy(x[:, ::-1], (y + 4) % 8)
    return found


if __name__ == "__main__":
    main()
