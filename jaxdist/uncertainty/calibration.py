"""Whether a model is right as often as it says."""

from collections.abc import Iterable
from typing import Any, Literal, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
from jax import lax

from jaxdist.checks import check_choice, check_integer, check_unused
from jaxdist.losses.logits import is_correct, widened
from jaxdist.losses.output_regularized import check_labels, check_range
from jaxdist.uncertainty.ensembles import check_probs


class Bins(NamedTuple):
    """Sums over the examples whose confidence is in each bin, `[bins]`; those of parts add up.

    Attributes:
        examples: how many.
        right: how many of them were right.
        confidence: the sum of their confidences.
    """

    examples: jax.Array
    right: jax.Array
    confidence: jax.Array


def reliability(
    probs: jax.Array,
    labels: jax.Array,
    *,
    bins: int = 15,
    edges: jax.Array | None = None,
    mask: jax.Array | None = None,
) -> Bins:
    """Counts, by how sure a model was, how often it was right.

    The confidence is the largest probability. Bins are (low, high], and 0 is in the first. The
    sums are in float32 or wider, whatever the type of `probs`; `sum_bins` adds those of batches.

    Args:
        probs: `[..., K]`.
        labels: `[...]`.
        bins: equally wide ones.
        edges: where bins end, `[bins - 1]` in increasing order, in place of them; see
            `equal_mass_edges`.
        mask: which examples count, `[...]`; None for all.

    Raises:
        ValueError: if probabilities do not sum to 1, a label is no class, `bins` is below 1, or
            it is given beside `edges`.

    Example:
        >>> probs = jnp.array([[0.9, 0.1], [0.2, 0.8], [0.7, 0.3]])
        >>> found = reliability(probs, jnp.array([0, 1, 1]), bins=2)
        >>> found.examples.tolist(), found.right.tolist()
        ([0.0, 3.0], [0.0, 2.0])
    """
    check_integer("bins", bins, 1)
    check_probs(probs)
    check_labels(probs, labels)
    check_range(probs, labels)
    probs = widened(probs)
    if edges is None:
        edges = jnp.asarray(np.arange(1, bins) / bins, probs.dtype)
    else:
        check_unused(reliability, "edges", bins=bins)
    confidence = probs.max(-1)
    weight = jnp.ones_like(confidence) if mask is None else mask.astype(probs.dtype)
    inside = jax.nn.one_hot(jnp.searchsorted(edges, confidence), len(edges) + 1, dtype=bool)
    counted = inside & (weight != 0)[..., None]
    right = is_correct(probs, labels).astype(probs.dtype)
    axes = tuple(range(confidence.ndim))
    total = lambda each: jnp.where(counted, (weight * each)[..., None], 0).sum(axes)
    return Bins(*map(total, (jnp.ones_like(right), right, confidence)))


def sum_bins(parts: Iterable[Bins]) -> Bins:
    """Adds the bins of many batches on the host, in NumPy float64.

    A running sum in float32 loses examples once a bin holds more than 2**24 of them.

    Args:
        parts: results of `reliability` with the same bins; a generator will do.

    Raises:
        ValueError: if there is no part.

    Example:
        >>> many, one = (Bins(*jnp.full((3, 1), n)) for n in (2.0**24, 1.0))
        >>> sum_bins([many, one]).examples.tolist()
        [16777217.0]
    """
    total: Any = sum(np.asarray(part, np.float64) for part in parts)
    if not np.ndim(total):
        raise ValueError("parts is empty; expected the bins of at least one batch")
    return Bins(*total)


def calibration_error(bins: Bins, *, norm: Literal["l1", "max"] = "l1") -> jax.Array:
    """How far the accuracy is from the confidence: on average (ECE), or at most (MCE).

        ECE = sum_b n_b / n |accuracy_b - confidence_b|,  MCE = max_b |accuracy_b - confidence_b|

    Args:
        bins: of `reliability`, or the sum of several.
        norm: "l1" for ECE, "max" for MCE.

    Returns:
        The error; NaN if the bins are empty or a confidence was NaN.

    Raises:
        ValueError: if the norm is unknown.

    Example:
        >>> calibration_error(Bins(*map(jnp.array, ([2.0, 2.0], [1.0, 2.0], [1.0, 1.5])))).item()
        0.125

    Reference: Guo et al. 2017 (arXiv 1706.04599), from memory.
    """
    check_choice("norm", norm, ("l1", "max"))
    examples, right, confidence = map(widened, bins)
    apart = jnp.abs(right - confidence)
    if norm == "l1":
        return apart.sum() / examples.sum()
    largest = (apart / jnp.where(examples > 0, examples, 1)).max()
    return jnp.where(examples.sum() > 0, largest, jnp.nan)


def equal_mass_edges(confidence: jax.Array, bins: int) -> jax.Array:
    """Where bins must end to hold equally many examples, `[bins - 1]`.

    Args:
        confidence: of the examples, `[N]`.
        bins: how many.

    Example:
        >>> equal_mass_edges(jnp.array([0.9, 0.5, 0.6, 0.8]), 2).tolist()
        [0.6000000238418579]
    """
    check_integer("bins", bins, 1)
    if not len(confidence):
        raise ValueError("confidence is empty; expected at least one example")
    last = np.ceil(np.arange(1, bins) * len(confidence) / bins).astype(int) - 1
    return jnp.sort(confidence)[np.maximum(last, 0)]


def brier(probs: jax.Array, labels: jax.Array) -> jax.Array:
    """The mean squared distance of the probabilities from the truth, in [0, 2].

        mean_i sum_k (p_ik - [y_i = k])^2

    Args:
        probs: `[N, K]`.
        labels: `[N]`.

    Example:
        >>> round(brier(jnp.array([[0.9, 0.1], [0.2, 0.8]]), jnp.array([0, 0])).item(), 4)
        0.65
    """
    check_probs(probs)
    check_labels(probs, labels)
    check_range(probs, labels)
    probs = widened(probs)
    truth = jax.nn.one_hot(labels, probs.shape[-1], dtype=probs.dtype)
    return jnp.square(probs - truth).sum(-1).mean()


def nll(probs: jax.Array, labels: jax.Array) -> jax.Array:
    """The mean of -ln p_y in nats; probabilities below 1e-12 count as that.

    Args:
        probs: `[N, K]`.
        labels: `[N]`.

    Example:
        >>> round(nll(jnp.array([[0.5, 0.5], [1.0, 0.0]]), jnp.array([0, 0])).item(), 4)
        0.3466
    """
    check_probs(probs)
    check_labels(probs, labels)
    check_range(probs, labels)
    of_label = jnp.take_along_axis(widened(probs), jnp.asarray(labels)[..., None], -1)
    return -jnp.log(jnp.maximum(of_label, 1e-12)).mean()


def fit_temperature(logits: Any, labels: Any) -> jax.Array:
    """The temperature T at which softmax(z / T) is best calibrated: that of the least NLL.

    The NLL is convex in 1 / T; its derivative is bisected, for T in [0.01, 100].

    Args:
        logits: z, `[N, K]`, of examples that the model was not trained on; minus infinity masks a
            class.
        labels: `[N]`.

    Returns:
        T; NaN if there is no example, or the NLL is not finite.

    Raises:
        ValueError: if the shapes do not fit or a label is no class.

    Example:
        >>> logits = jnp.array([[2.0, 0.0]] * 4)  # 3 of 4 right: 2 / ln 3
        >>> round(fit_temperature(logits, jnp.array([0, 0, 0, 1])).item(), 4)
        1.8205

    Reference: Guo et al. 2017 (arXiv 1706.04599), from memory.
    """
    z = widened(logits)
    check_labels(z, labels)
    check_range(z, labels)
    right = jnp.take_along_axis(z, jnp.asarray(labels)[..., None], -1)[..., 0]
    unmasked = jnp.where(z == -jnp.inf, 0, z)

    def halve(_, ends):
        low, high = ends
        middle = (low + high) / 2
        slope = ((jax.nn.softmax(jnp.exp(middle) * z) * unmasked).sum(-1) - right).mean()
        return jnp.where(slope < 0, middle, low), jnp.where(slope < 0, high, middle)

    ends = tuple(jnp.asarray(np.log(end), z.dtype) for end in (0.01, 100.0))
    low, high = lax.fori_loop(0, 60, halve, ends)
    defined = jnp.isfinite((jax.nn.logsumexp(z, -1) - right).mean())
    return jnp.where(defined, jnp.exp(-(low + high) / 2), jnp.nan)
