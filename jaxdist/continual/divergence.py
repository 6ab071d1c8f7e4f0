"""Seeds whose training has diverged: they get no accuracies, and `learn` warns about them."""

import warnings
from collections.abc import Sequence
from pathlib import Path
from typing import TypeVar

import jax
import jax.numpy as jnp
import numpy as np

from jaxdist.continual.methods import Learner
from jaxdist.continual.saved import Progress

T = TypeVar("T")


def not_finite(tree: object) -> np.ndarray:
    """Which seeds of a tree `[S, ...]` hold NaN or infinity, `[S]` bool."""
    leaves = map(np.asarray, jax.tree.leaves(tree))
    return np.any([~np.isfinite(x).reshape(len(x), -1).all(1) for x in leaves], 0)


def replaced(rows: np.ndarray, new: T, old: T) -> T:
    """The tree `old`, `[S, ...]`, with the seeds in `rows`, `[S]` bool, taken from `new`."""
    pick = lambda x, y: jnp.where(np.expand_dims(rows, tuple(range(1, y.ndim))), x, y)
    return jax.tree.map(pick, new, old) if rows.any() else old


def voided(learners: Learner, rows: np.ndarray) -> Learner:
    """The learners with NaN for all parameters of these seeds, `[S]` bool."""
    nothing = jax.tree.map(lambda _: jnp.nan, learners.params)
    return learners._replace(params=replaced(rows, nothing, learners.params))


def accuracies(now: Progress, diverged: np.ndarray) -> np.ndarray:
    """The curve, with NaN for each diverged seed from its first loss that is not finite.

    The files of jaxdist 0.2.0 hold the frequency of class 0 there.
    """
    seeds, tasks, parts, _ = now.curve.shape
    failed = ~np.isfinite(now.losses).all(-1).reshape(seeds, -1)
    void = np.logical_or.accumulate(failed, 1) & diverged[:, None]
    return np.where(void.reshape(seeds, tasks, parts, 1), np.float32(np.nan), now.curve)


def warn(now: Progress, diverged: np.ndarray, seeds: Sequence[int], file: Path | None) -> None:
    """Warns the caller of `learn` of parameters, losses or test outputs that are not finite."""
    measured = np.concatenate([now.losses, now.curve], -1)
    failed = ~np.isfinite(measured).all(-1).reshape(len(seeds), -1)
    failed[:, int(now.done) :] = False
    failed[:, int(now.done) - 1] |= diverged
    if not failed.any():
        return
    where = ", ".join(
        f"seed {seeds[row]} (row {row}) in task {failed[row].argmax() // now.curve.shape[2]}"
        for row in np.flatnonzero(failed.any(1)).tolist()
    )
    if diverged.any():
        text = (
            f"training diverged: {where}. Accuracies are NaN from there on. Lower the learning "
            f"rate or the strength, and check the inputs for NaN"
        )
        if file is not None and file.exists():
            text += f". {file} keeps the last finite parameters that were saved"
    else:
        text = (
            f"losses or test outputs are not finite: {where}. The accuracy on a task with such "
            f"outputs is NaN. Check the inputs for NaN"
        )
    warnings.warn(text, stacklevel=3)
