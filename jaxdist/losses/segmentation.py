"""Losses of images whose pixels each have a class."""

from collections.abc import Sequence

import jax
import jax.numpy as jnp
import optax

from jaxdist.losses.logits import widened
from jaxdist.losses.output_regularized import check_labels, check_range

IGNORED = -1
"""The label of pixels that do not count."""


def pixel_cross_entropy(
    logits: jax.Array, labels: jax.Array, *, weights: Sequence[float] | None = None
) -> jax.Array:
    """The mean cross-entropy of the pixels in nats, by weights of their classes.

        sum w_y CE(z, y) / sum w_y, over pixels whose label is not -1; 0 if there is none

    Args:
        logits: z, `[B, H, W, K]`.
        labels: y, `[B, H, W]`.
        weights: of the K classes; None for 1.

    Raises:
        ValueError: if the shapes do not fit, or a label is neither a class nor -1.

    Example:
        >>> logits, labels = jnp.zeros((1, 1, 2, 4)), jnp.array([[[3, -1]]])
        >>> round(pixel_cross_entropy(logits, labels).item(), 4)  # ln 4
        1.3863
    """
    counts = _counted(logits, labels)
    labels = jnp.where(counts, labels, 0)
    each = jnp.ones(logits.shape[-1]) if weights is None else jnp.asarray(weights, jnp.float32)
    if each.shape != logits.shape[-1:]:
        raise ValueError(
            f"weights={weights}: allowed is one for each of {logits.shape[-1]} classes"
        )
    weight = jnp.where(counts, each[labels], 0)
    nats = optax.softmax_cross_entropy_with_integer_labels(widened(logits), labels)
    total = weight.sum()
    return (weight * nats).sum() / jnp.where(total > 0, total, 1)


def soft_dice(logits: jax.Array, labels: jax.Array, *, eps: float = 1e-6) -> jax.Array:
    """How little the probabilities p and the true classes overlap, the mean over the images.

        1 - 2 sum p y / (sum p^2 + sum y^2 + eps), sums over pixels and classes

    Args:
        logits: `[B, H, W, K]`.
        labels: `[B, H, W]`; pixels with -1 do not count.
        eps: above 0.

    Raises:
        ValueError: as `pixel_cross_entropy`.

    Example:
        >>> logits = jnp.array([[[[9.0, -9.0], [-9.0, 9.0]]]])
        >>> round(soft_dice(logits, jnp.array([[[0, 0]]])).item(), 3)  # half right
        0.5

    Reference: Milletari, Navab, Ahmadi 2016 (arXiv 1606.04797), in the form that was read in the
    code of MVRSS.
    """
    counts = _counted(logits, labels)[..., None]
    truth = jnp.where(counts, jax.nn.one_hot(labels, logits.shape[-1]), 0)
    p = jnp.where(counts, jax.nn.softmax(widened(logits)), 0)
    over = lambda a: a.reshape(len(a), -1).sum(1)
    both = over(jnp.square(p)) + over(jnp.square(truth))
    return (1 - 2 * over(p * truth) / (both + eps)).mean()


def heatmap_focal(
    logits: jax.Array, heat: jax.Array, *, alpha: float = 2.0, beta: float = 4.0
) -> jax.Array:
    """The focal loss of a map that is 1 at the centres of objects and falls off around them.

        heat = 1: -(1 - p)^alpha ln p;  else -(1 - heat)^beta p^alpha ln(1 - p)

    with p = sigmoid(logits): the sum over all pixels, divided by the number of centres or 1.

    Args:
        logits: of any shape.
        heat: in [0, 1], of the same.
        alpha: how little pixels count that are right.
        beta: how little those near a centre do.

    Raises:
        ValueError: if the shapes differ.

    Example:
        >>> logits, heat = jnp.array([0.0, 2.0, -1.0, -3.0]), jnp.array([0.6, 1.0, 0.6, 0.0])
        >>> round(heatmap_focal(logits, heat).item(), 6)
        0.006929

    Reference: Law, Deng 2018 (arXiv 1808.01244), from memory.
    """
    if logits.shape != heat.shape:
        raise ValueError(f"heat is {list(heat.shape)}: allowed is that of {list(logits.shape)}")
    logits, heat = widened(logits), widened(heat)
    p, is_center = jax.nn.sigmoid(logits), heat == 1
    there = -((1 - p) ** alpha) * jax.nn.log_sigmoid(logits)
    elsewhere = -((1 - heat) ** beta) * p**alpha * jax.nn.log_sigmoid(-logits)
    return jnp.where(is_center, there, elsewhere).sum() / jnp.maximum(is_center.sum(), 1)


def _counted(logits: jax.Array, labels: jax.Array) -> jax.Array:
    """Which pixels count."""
    check_labels(logits, labels)
    counts = labels != IGNORED
    check_range(logits, labels * counts)
    return counts
