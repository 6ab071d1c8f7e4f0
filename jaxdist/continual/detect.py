"""When a task changes that nobody announces: the loss of the model that trains on it jumps."""

import dataclasses
import math
from typing import NamedTuple

import jax
import jax.numpy as jnp

from jaxdist.checks import check_above, check_fraction, check_integer, check_least
from jaxdist.trees import Count, choose


class DetectorState(NamedTuple):
    """What a `LossShiftDetector` knows.

    Attributes:
        ring: the last losses that were accepted, `[window]`.
        count: how many ever were, int32.
        smooth: their moving average.
    """

    ring: jax.Array
    count: Count
    smooth: jax.Array


@dataclasses.dataclass(frozen=True)
class LossShiftDetector:
    """The detector of TAME: fires where the smoothed loss leaves the band of those before.

    smooth' = alpha loss + (1 - alpha) smooth
    fired = smooth' > mean + k max(std, floor)  of the ring, once `warmup` losses were accepted

    The loss is that of a batch before the update, on the host or inside jit. Each model that may be
    the one for the task has a state of its own: where the active one fires, the first other for
    which `fits` holds takes over, or else a new one, and that one accepts the loss. A window longer
    than a task never fires: what was learned in between is in the ring.

    Args:
        classes: K; ln K is the first loss in the ring.
        alpha: in (0, 1].
        window: losses in the ring, from 1.
        k: deviations, above 0.
        floor: the least that counts for a deviation, at least 0.
        warmup: accepted losses before it may fire, from 0.

    Raises:
        ValueError: for other values.

    Example:
        >>> detector = LossShiftDetector(classes=2, window=5, warmup=4)
        >>> state = detector.init()
        >>> for loss in (0.7, 0.5, 0.4, 0.35, 0.34, 0.33):
        ...     state = detector.accept(state, loss)
        >>> bool(detector.fired(state, 0.33)), bool(detector.fired(state, 2.0))
        (False, True)

    Reference: TAME, task-agnostic continual learning, CVPRW 2024 (arXiv 2210.03869), read in the
        authors' code; there the average is of all steps, and there is no warm-up.
    """

    classes: int
    alpha: float = 0.2
    window: int = 100
    k: float = 3.0
    floor: float = 0.005
    warmup: int = 10

    def __post_init__(self):
        check_integer("classes", self.classes, 2)
        check_fraction("alpha", self.alpha)
        check_integer("window", self.window, 1)
        check_above("k", self.k)
        check_least("floor", self.floor)
        check_integer("warmup", self.warmup, 0)

    def init(self) -> DetectorState:
        """The state of a model that has seen nothing."""
        ring = jnp.zeros(self.window).at[0].set(math.log(self.classes))
        return DetectorState(ring, jnp.int32(0), jnp.float32(0))

    def fired(self, state: DetectorState, loss: jax.Array | float) -> jax.Array:
        """Whether the task is another one than before."""
        outside = self.smoothed(state, loss) > self.threshold(state)
        return (state.count >= self.warmup) & outside

    def fits(self, state: DetectorState, loss: jax.Array | float) -> jax.Array:
        """Whether the loss is one that this model has on its own task."""
        return self.smoothed(state, loss) < self.threshold(state)

    def accept(self, state: DetectorState, loss: jax.Array | float) -> DetectorState:
        """The state after a step of this model. A loss that is not finite leaves it unchanged."""
        count = state.count + 1
        ring = state.ring.at[count % self.window].set(loss)
        new = DetectorState(ring, count, self.smoothed(state, loss))
        return choose(jnp.isfinite(loss), new, state)

    def smoothed(self, state: DetectorState, loss: jax.Array | float) -> jax.Array:
        """The moving average with this loss, which is the first one itself."""
        new = self.alpha * loss + (1 - self.alpha) * state.smooth
        return jnp.where(state.count == 0, loss, new)

    def threshold(self, state: DetectorState) -> jax.Array:
        """The highest smoothed loss that is no surprise."""
        there = jnp.arange(self.window) <= state.count
        mean = state.ring.mean(where=there)
        return mean + self.k * jnp.maximum(state.ring.std(where=there), self.floor)
