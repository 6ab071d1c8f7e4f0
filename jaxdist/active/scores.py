"""How much there is to learn from an example, by what a model says of it: more is asked first."""

from typing import Any

import jax
import jax.numpy as jnp

from jaxdist import uncertainty
from jaxdist.trees import wide


def entropy(probs: jax.Array) -> jax.Array:
    """The entropy of each example's classes, in nats.

        H = -sum_c p_c ln p_c,  0 ln 0 = 0

    Args:
        probs: p, `[..., N, C]`, C >= 2.

    Returns:
        `[..., N]`.

    Raises:
        ValueError: if there are fewer than two classes.

    Example:
        >>> [round(float(h), 4) for h in entropy(jnp.array([[0.5, 0.3, 0.2], [1.0, 0.0, 0.0]]))]
        [1.0297, 0.0]

    Reference: Shannon 1948; as a strategy Settles 2009, from memory.
    """
    return uncertainty.entropy(_checked(probs))


def least_confidence(probs: jax.Array) -> jax.Array:
    """What the likeliest class lacks to be certain.

        1 - max_c p_c

    Args:
        probs: p, `[..., N, C]`, C >= 2.

    Returns:
        `[..., N]`.

    Raises:
        ValueError: if there are fewer than two classes.

    Example:
        >>> least_confidence(jnp.array([[0.5, 0.3, 0.2]])).tolist()
        [0.5]

    Reference: Lewis and Gale 1994, from memory.
    """
    return 1 - _checked(probs).max(-1)


def margin(probs: jax.Array) -> jax.Array:
    """How close the second class comes to the first; 0 where they are as likely.

        -(p_(1) - p_(2)),  p_(1) >= p_(2) >= ...

    Args:
        probs: p, `[..., N, C]`, C >= 2.

    Returns:
        `[..., N]`, at most 0.

    Raises:
        ValueError: if there are fewer than two classes.

    Example:
        >>> margin(jnp.array([[0.5, 0.25, 0.25]])).tolist()
        [-0.25]

    Reference: Scheffer, Decomain and Wrobel 2001, from memory.
    """
    largest = jax.lax.top_k(_checked(probs), 2)[0]
    return largest[..., 1] - largest[..., 0]


def _checked(probs: Any) -> jax.Array:
    if probs.ndim < 2 or probs.shape[-1] < 2:
        raise ValueError(f"probs of shape {list(probs.shape)}: allowed are [..., N, C] with C >= 2")
    return wide(jnp.asarray(probs))
