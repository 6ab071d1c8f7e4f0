"""The learning rate falls when the training loss no longer does: what AutoDrop is compared with."""

from typing import NamedTuple

import jax
import jax.numpy as jnp
import optax

from jaxdist import checks
from jaxdist.collectives import Axis
from jaxdist.rules import base, leaves
from jaxdist.trees import is_real


class PlateauState(NamedTuple):
    """State of `plateau`.

    Attributes:
        steps: taken in this epoch.
        loss: their part of its mean loss.
        best: the mean loss of the last epoch with a gain.
        waited: epochs since then, or since the last drop.
        scale: of the learning rate.
    """

    steps: jax.Array
    loss: jax.Array
    best: jax.Array
    waited: jax.Array
    scale: jax.Array


def plateau(
    steps_per_epoch: int,
    *,
    total_steps: int | None = None,
    factor: float = 0.2,
    patience: int = 10,
    rtol: float = 1e-4,
    axis: Axis | None = None,
) -> optax.GradientTransformationExtraArgs:
    """Reduce on plateau: drops the learning rate when the mean epoch loss stops improving.

    scale <- factor scale, after `patience` epochs whose loss is not below (1 - rtol) of the least

    It goes after the optimizer and before a rule, and needs the extra argument `value`. Each worker
    goes by its own loss, and nothing is sent.

    Args:
        steps_per_epoch: losses in a mean.
        total_steps: length of the run, for an error at once if it is too short; None for unknown.
        factor: factor applied to the learning rate at each drop, in (0, 1).
        patience: epochs without improvement before a drop, at least 1.
        rtol: smallest relative decrease of the loss that counts as an improvement, in (0, 1).
        axis: not used.

    Raises:
        ValueError: if an argument is not as above, or the run ends before a drop can come.

    Example:
        >>> import jax.numpy as jnp
        >>> tx, one = plateau(2, factor=0.5, patience=1), jnp.ones(())
        >>> state, scales = tx.init(one), []
        >>> for loss in (4.0, 2.0, 1.0, 3.0, 2.0, 2.0):  # means of 3, 2 and 2
        ...     updates, state = tx.update(one, state, value=loss)
        ...     scales.append(float(updates))
        >>> scales
        [1.0, 1.0, 1.0, 1.0, 1.0, 0.5]

    Reference: `optax.contrib.reduce_on_plateau`, read; its branches are refused in a `shard_map`.
    """
    del axis
    checks.check_integer("steps_per_epoch", steps_per_epoch, 1)
    checks.check_integer("patience", patience, 1)
    checks.check_fraction("factor", factor, "(0, 1)")
    checks.check_fraction("rtol", rtol, "(0, 1)")
    if total_steps is not None:
        first = (patience + 1) * steps_per_epoch
        checks.check_integer("total_steps", total_steps, first, note=", when a drop can first come")

    def init(params):
        del params
        return PlateauState(
            base.counter(), jnp.float32(0), jnp.float32(jnp.inf), base.counter(), jnp.float32(1)
        )

    def update(updates, state, params=None, *, value=None, only=base.PARTS, **_):
        if not base.parts(only).local:
            return updates, state
        if value is None:
            raise ValueError("value=None: allowed for plateau is tx.update(..., value=loss)")
        steps, loss = (state.steps + 1) % steps_per_epoch, state.loss + value / steps_per_epoch
        ended = steps == 0
        gain = ended & (loss < (1 - rtol) * state.best)
        waited = jnp.where(gain, 0, state.waited + ended)
        scale = jnp.where(waited == patience, factor * state.scale, state.scale)
        best, loss = jnp.where(gain, loss, state.best), jnp.where(ended, 0, loss)
        new = PlateauState(steps, loss, best, waited % patience, scale)
        scaled = lambda u: (scale * u).astype(u.dtype) if is_real(u) else u
        return jax.tree.map(scaled, updates), leaves.like(new, state)

    return optax.GradientTransformationExtraArgs(init, update)
