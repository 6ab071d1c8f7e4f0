"""Runs that cannot recover, because no worker has a finite model."""

import functools
import shlex
from pathlib import Path
from typing import Any

import jax
import jax.numpy as jnp

from jaxdist import stacked
from jaxdist.training.state import TrainState


class DivergedError(ArithmeticError):
    """No worker has a finite model any more; the message says how to restart.

    Attributes:
        workdir: the run's folder.
        step: the step at which this was noticed.
        checkpoint: the step of the last finite checkpoint; None if none is known.
    """

    def __init__(self, workdir: Path, step: int, checkpoint: int | None):
        super().__init__(workdir, step, checkpoint)
        self.workdir, self.step, self.checkpoint = workdir, step, checkpoint

    def __str__(self) -> str:
        message = (
            f"the run diverged: by step {self.step} every worker's model had NaN or infinite "
            f"values. Check the data for such values, or restart with a lower --learning_rate and "
            f"a new --workdir"
        )
        if self.checkpoint is None:
            return message
        folder = shlex.quote(str(self.workdir))
        how = f"add --start {folder}"
        if jax.process_count() > 1:
            how = f"run `jaxdist export {folder} finite.npz` and add --start finite.npz"
        return (
            f"{message}. To start from the last finite checkpoint (step {self.checkpoint}), {how}"
        )


def diverged(state: TrainState) -> bool:
    """Whether every worker has non-finite parameters, or NaN among its other variables.

    No rule recovers from that, and `revive_every` has no worker to copy. All processes must call
    this together, and get the same answer. It waits for the devices, so call it sparingly.
    """
    return not _any_finite(state.params, state.model_state, state.step.sharding).item()


def lowered(state: TrainState) -> jax.stages.Lowered:
    """The program of `diverged`, for a state or its shapes."""
    return _any_finite.lower(state.params, state.model_state, state.step.sharding)


@functools.partial(jax.jit, static_argnums=2)
def _any_finite(params: Any, model_state: Any, sharding: jax.sharding.Sharding) -> jax.Array:
    healthy = stacked.finite(params)
    for x in jax.tree.leaves(model_state):  # a running minimum may well be infinite
        if jnp.issubdtype(x.dtype, jnp.inexact):
            healthy &= ~jnp.isnan(x).any(tuple(range(1, x.ndim)))
    return jax.lax.with_sharding_constraint(healthy.any(), sharding)
