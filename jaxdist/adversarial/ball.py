"""How far an attack may change an image."""

import dataclasses
from typing import Any, Literal

import jax
import jax.numpy as jnp
import numpy as np

from jaxdist.checks import check_above, check_choice, check_positive

Norm = Literal["linf", "l2"]


@dataclasses.dataclass(frozen=True)
class Ball:
    """All images within a distance of one, and within the range of pixels.

    Attributes:
        radius: the distance, above 0; may be traced.
        norm: "linf", the largest change of a pixel, or "l2".
        low: the least value of a pixel.
        high: the largest, above `low`.

    Raises:
        ValueError: if an argument is out of range.

    Example:
        >>> center = jnp.array([[0.5, 0.875]])
        >>> Ball(0.25).project(jnp.array([[0.0, 2.0]]), center).tolist()
        [[0.25, 1.0]]
    """

    radius: float
    norm: Norm = "linf"
    low: float = 0.0
    high: float = 1.0

    def __post_init__(self):
        check_positive("radius", self.radius)
        check_choice("norm", self.norm, ("linf", "l2"))
        check_above("high", self.high, self.low)

    def check(self, center: Any) -> None:
        """Raises a ValueError if concrete images have pixels out of range; traced ones pass."""
        if isinstance(center, jax.core.Tracer) or not np.size(center):
            return
        pixels = np.asarray(center)
        low, high = pixels.min(), pixels.max()
        if not self.low <= low <= high <= self.high:
            raise ValueError(
                f"x has pixels in [{low}, {high}]: allowed are [{self.low}, {self.high}]. For "
                "another range, give Ball its low and high, and a radius in the same units"
            )

    def project(self, x: jax.Array, center: jax.Array) -> jax.Array:
        """Clips x, `[B, ...]`, to the ball round each center, then to the range of pixels."""
        if self.norm == "linf":
            inside = jnp.clip(x, center - self.radius, center + self.radius)
        else:
            away = x - center
            inside = center + away * jnp.minimum(1, self.radius / jnp.maximum(_norm(away), 1e-12))
        return jnp.clip(inside, self.low, self.high)

    def random(self, key: jax.Array, center: jax.Array) -> jax.Array:
        """A random image of each ball, projected.

        It is uniform in the cube; with l2 of a uniform direction and a uniform distance.
        """
        if self.norm == "linf":
            away = jax.random.uniform(key, center.shape, center.dtype, -self.radius, self.radius)
        else:
            of_direction, of_length = jax.random.split(key)
            direction = jax.random.normal(of_direction, center.shape, center.dtype)
            length = jax.random.uniform(of_length, _column(center), center.dtype, 0, self.radius)
            away = length * direction / _norm(direction)
        return self.project(center + away, center)

    def step(self, x: jax.Array, gradient: jax.Array, size: float | jax.Array) -> jax.Array:
        """X + size sign(g), or with l2 x + size g / |g|; not projected.

        Derivatives often fail at the ends of the pixel range, as that of a square root at 0. An
        infinite entry of g counts as much as the example's largest finite one. A NaN entry does
        too, pointing to the middle of the range, where the next step can find a gradient.

        Args:
            x: `[B, ...]`.
            gradient: g, of its shape.
            size: a number, or one for each example, `[B, 1, ...]`.
        """
        inwards = jnp.where(x < (self.low + self.high) / 2, 1, -1)
        sign = jnp.where(jnp.isnan(gradient), inwards, jnp.sign(gradient))
        if self.norm == "linf":
            return x + size * sign
        finite = jnp.isfinite(gradient)
        peak = jnp.where(finite, jnp.abs(gradient), 0).max(tuple(range(1, x.ndim)), keepdims=True)
        # Divided by its peak, the gradient neither underflows nor overflows when it is squared.
        direction = jnp.where(finite, gradient / jnp.where(peak > 0, peak, 1), sign)
        return x + size * direction / jnp.maximum(_norm(direction), 1)

    def distance(self, x: jax.Array, center: jax.Array) -> jax.Array:
        """That of each example from its center in this norm, `[B]`."""
        away = (x - center).reshape(len(x), -1)
        return jnp.abs(away).max(1) if self.norm == "linf" else jnp.linalg.norm(away, axis=1)


def _column(x: jax.Array) -> tuple[int, ...]:
    return (len(x),) + (1,) * (x.ndim - 1)


def _norm(x: jax.Array) -> jax.Array:
    """Of each example, `[B, 1, ...]`."""
    return jnp.linalg.norm(x.reshape(len(x), -1), axis=1).reshape(_column(x))
