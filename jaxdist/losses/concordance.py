"""How well numbers agree with others, and numbers as distributions over bins."""

import jax
import jax.numpy as jnp

from jaxdist.checks import check_integer
from jaxdist.losses.logits import widened


def concordance(a: jax.Array, b: jax.Array, mask: jax.Array | None = None) -> jax.Array:
    """The concordance correlation coefficient (CCC): 1 if a = b, less for another mean or scale.

        CCC = 2 cov(a, b) / (var a + var b + (mean a - mean b)^2 + 1e-8)

    Args:
        a: `[N]`.
        b: `[N]`.
        mask: which of them count, `[N]`; None for all.

    Raises:
        ValueError: if the shapes differ.

    Example:
        >>> a, b = jnp.array([0.1, 0.4, -0.3, 0.8]), jnp.array([0.0, 0.5, -0.2, 0.6])
        >>> round(concordance(a, b).item(), 6)
        0.936364

    Reference: Lin 1989, from memory; as a loss as read in the code of EMENet (arXiv 2108.04228).
    """
    mask = jnp.ones(a.shape) if mask is None else mask
    if not a.shape == b.shape == mask.shape:
        shapes = ", ".join(str(list(each.shape)) for each in (a, b, mask))
        raise ValueError(f"a, b and mask of shapes {shapes}: allowed is one for all")
    a, b = widened(a), widened(b)
    mean = lambda values: masked_mean(values, mask)
    apart, from_a, from_b = mean(a) - mean(b), a - mean(a), b - mean(b)
    spread = mean(jnp.square(from_a)) + mean(jnp.square(from_b)) + jnp.square(apart)
    return 2 * mean(from_a * from_b) / (spread + 1e-8)


def masked_mean(values: jax.Array, mask: jax.Array) -> jax.Array:
    """The mean of the values that count, 0 if none does.

    Example:
        >>> masked_mean(jnp.array([1.0, 2.0, 9.0]), jnp.array([True, True, False])).item()
        1.5
    """
    return jnp.where(mask, widened(values), 0).sum() / jnp.maximum(widened(mask).sum(), 1)


def expectation(logits: jax.Array, low: float = -1.0, high: float = 1.0) -> jax.Array:
    """The mean of n equally spaced numbers, from `low` to `high`, under a softmax.

    Args:
        logits: `[..., n]`.
        low: the first number.
        high: the last one.

    Returns:
        `[...]`.

    Example:
        >>> round(expectation(jnp.zeros(20).at[14].set(3.0)).item(), 6)
        0.231301
    """
    logits = widened(logits)
    return jax.nn.softmax(logits) @ jnp.linspace(low, high, logits.shape[-1], dtype=logits.dtype)


def nearest_bin(values: jax.Array, n: int, low: float = -1.0, high: float = 1.0) -> jax.Array:
    """Which of n equally spaced numbers, from `low` to `high`, is the nearest, int32.

    Args:
        values: `[...]`; those outside get the first or the last.
        n: at least 2.
        low: the first number.
        high: the last one.

    Raises:
        ValueError: if n is below 2.

    Example:
        >>> nearest_bin(jnp.array([0.31, -2.0]), 20).tolist()
        [12, 0]
    """
    check_integer("n", n, 2)
    places = jnp.rint((widened(values) - low) / (high - low) * (n - 1))
    return jnp.clip(places, 0, n - 1).astype(jnp.int32)
