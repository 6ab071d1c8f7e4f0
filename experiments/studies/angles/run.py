"""How a trajectory turns at a constant rate: `python -m experiments.studies.angles.run --workdir
DIR`.

What AutoDrop goes by is the angle between the moves of two epochs. A small network learns the
digits for 60 epochs at one learning rate, which drops to a fifth in the middle. DIR gets the angle
in four windows of epochs, and what it gains in them, as a table.
"""

import dataclasses
import functools
from collections.abc import Sequence

import jax
import numpy as np

from experiments.studies.common import fitting
from experiments.studies.common.trainings import make_learn
from jaxdist import recipes
from jaxdist.config import build, component

EPOCHS = 60
WINDOWS = {f"epochs {first} to {first + 4}": first for first in (3, 26, 31, 56)}


def main(argv: Sequence[str] | None = None) -> None:
    """Runs the study."""
    told = "Whether the angle between two epochs' moves rises, settles, and begins again."
    fitting.main("angles", told, tuple(WINDOWS), measure, argv)


def measure(trial: fitting.Trial, row: str) -> dict[str, float]:
    """The angle in a window, on average, and what it gains there, in degrees."""
    if trial.data is not None:
        raise ValueError("--data: allowed is none; a configuration's data are learned")
    window = angles(trial.seed)[WINDOWS[row] - 3 :][:5]  # the first is that of epoch 3
    return {"degrees": window.mean(), "gained": window[-1] - window[0]}


@functools.cache
def program():
    """The configuration, and what trains it."""
    config = recipes.load("small_digits_alone")
    drop = component("schedule", "drops", at=(0.5,), factor=0.2)
    steps = EPOCHS * build(config).sampler.steps_per_epoch
    config = dataclasses.replace(config, schedule=drop, steps=steps)
    return config, make_learn(build(config), config, points=EPOCHS)


@functools.cache
def angles(seed: int) -> np.ndarray:
    """Those of a run from epoch 3 on, the first that has two moves."""
    config, learn = program()
    params, _ = learn(build(dataclasses.replace(config, seed=seed)), config.learning_rate)
    leaves = [np.asarray(leaf, float)[0].reshape(EPOCHS, -1) for leaf in jax.tree.leaves(params)]
    return turning(np.concatenate(leaves, 1))


def turning(positions: np.ndarray) -> np.ndarray:
    """The angles between one move and the next, in degrees, `[T - 2]`, of positions `[T, D]`.

    Example:
        >>> turning(np.array([[0.0, 0.0], [1.0, 0.0], [2.0, 0.0], [2.0, 3.0]])).tolist()
        [0.0, 90.0]
    """
    moves = np.diff(positions, axis=0)
    moves /= np.linalg.norm(moves, axis=1, keepdims=True)
    return np.degrees(np.arccos(np.clip((moves[1:] * moves[:-1]).sum(1), -1, 1)))


if __name__ == "__main__":
    main()
