"""Comparisons of maps, `[B, ...]`, example by example."""

import math

import jax
import jax.numpy as jnp

from jaxdist.checks import check_fraction
from jaxdist.losses.logits import widened


def standardize(maps: jax.Array) -> jax.Array:
    """The maps with mean 0 and variance 1: (m - mean) / sqrt(variance + 1e-5).

    Example:
        >>> standardize(jnp.array([[1.0, 3.0]])).round(2).tolist()
        [[-1.0, 1.0]]

    Reference: read in the code of Noppel, Peter, Wressnegger 2023.
    """
    flat = _flat(maps)
    centred = flat - flat.mean(1, keepdims=True)
    return (centred / jnp.sqrt(flat.var(1, keepdims=True) + 1e-5)).reshape(maps.shape)


def unit(maps: jax.Array) -> jax.Array:
    """The maps in [0, 1]: (m - min) / (max - min), and 0 where all is equal.

    Example:
        >>> unit(jnp.array([[1.0, 2.0, 3.0], [5.0, 5.0, 5.0]])).tolist()
        [[0.0, 0.5, 1.0], [0.0, 0.0, 0.0]]
    """
    flat = _flat(maps)
    above = flat - flat.min(1, keepdims=True)
    largest = above.max(1, keepdims=True)
    return (above / jnp.where(largest > 0, largest, 1)).reshape(maps.shape)


def pearson(a: jax.Array, b: jax.Array) -> jax.Array:
    """The correlation of two maps over their pixels, `[B]`; 0 if one has the same value everywhere.

    Example:
        >>> a, b = jnp.array([[1.0, 2, 3, 5]]), jnp.array([[2.0, 1, 4, 4]])
        >>> round(pearson(a, b).item(), 4)
        0.7482
    """
    a, b = (_normal(maps) for maps in (a, b))
    return (a * b).sum(1)


def top_overlap(a: jax.Array, b: jax.Array, fraction: float) -> jax.Array:
    """The share of pixels that two maps have in common among their largest, `[B]`.

        |top(a) and top(b)| / max(|top(a)|, |top(b)|)

    top is the round(fraction pixels) largest pixels, the first of equals. Unless that is all of
    them, pixels at the map's minimum are left out: blank maps overlap by 0, and sparse maps do not
    agree through their zeros. A map that is not finite gives NaN.

    Args:
        a: maps.
        b: maps of the same shape.
        fraction: of the pixels, in (0, 1].

    Raises:
        ValueError: if the fraction is out of range, or less than half a pixel.

    Example:
        >>> top_overlap(jnp.array([[1.0, 2, 3, 5]]), jnp.array([[2.0, 1, 4, 3]]), 0.5).item()
        1.0
    """
    of_a, of_b = _top(a, fraction), _top(b, fraction)
    most = jnp.maximum(jnp.maximum(of_a.sum(1), of_b.sum(1)), 1)
    return jnp.where(_finite(a) & _finite(b), (of_a & of_b).sum(1) / most, jnp.nan)


def top_mass(maps: jax.Array, of: jax.Array, fraction: float) -> jax.Array:
    """The share of a map's sum that lies on the largest pixels of another, `[B]`.

    Args:
        maps: of which nothing is negative; 0 is the share of one without any value.
        of: maps of the same shape.
        fraction: as of `top_overlap`.

    Example:
        >>> maps, of = jnp.array([[1.0, 2, 3, 4]]), jnp.array([[9.0, 8, 0, 0]])
        >>> round(top_mass(maps, of, 0.5).item(), 4)
        0.3
    """
    flat = _flat(maps)
    total = flat.sum(1)
    inside = jnp.where(_top(of, fraction), flat, 0).sum(1)
    return jnp.where(_finite(maps) & _finite(of), inside / jnp.where(total > 0, total, 1), jnp.nan)


def _flat(maps: jax.Array) -> jax.Array:
    """The maps as `[B, pixels]`, in float32 or wider."""
    return widened(maps).reshape(len(maps), math.prod(maps.shape[1:]))


def _finite(maps: jax.Array) -> jax.Array:
    return jnp.isfinite(_flat(maps)).all(1)


def _normal(maps: jax.Array) -> jax.Array:
    """Flat maps with mean 0 and norm 1, or 0 where all is equal."""
    flat = _flat(maps)
    flat = flat - flat[:, :1]  # exactly 0 for a constant map, whose mean may be rounded
    centred = flat - flat.mean(1, keepdims=True)
    peak = jax.lax.stop_gradient(jnp.abs(centred).max(1, keepdims=True))
    varies = peak > 0  # divided by the peak first, tiny maps lose nothing when they are squared
    centred = centred / jnp.where(varies, peak, 1)
    squares = jnp.square(centred).sum(1, keepdims=True)
    return centred / jnp.sqrt(jnp.where(varies, squares, 1))


def _number(maps: jax.Array, fraction: float) -> int:
    check_fraction("fraction", fraction)
    pixels = math.prod(maps.shape[1:])
    if (number := round(fraction * pixels)) < 1:
        raise ValueError(f"fraction={fraction}: allowed is at least one of {pixels} pixels")
    return number


def _top(maps: jax.Array, fraction: float) -> jax.Array:
    """Which pixels are the largest, `[B, pixels]`."""
    flat = _flat(maps)
    number = _number(maps, fraction)
    _, places = jax.lax.top_k(flat, number)
    top = jnp.zeros(flat.shape, bool).at[jnp.arange(len(flat))[:, None], places].set(True)
    return top if number == flat.shape[1] else top & (flat > flat.min(1, keepdims=True))
