"""What several answers to one question say of their certainty."""

from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np

from jaxdist.checks import check_integer
from jaxdist.losses.logits import widened
from jaxdist.models import Model


class Uncertainty(NamedTuple):
    """Entropies of predictions, each `[...]`.

    Attributes:
        total: of the mean prediction.
        aleatoric: the members' own, on average: what none of them can know.
        epistemic: the rest, by which they differ; it is the mutual information.
    """

    total: jax.Array
    aleatoric: jax.Array
    epistemic: jax.Array


def entropy(probs: jax.Array) -> jax.Array:
    """How uncertain a prediction is, in nats.

        H = -sum_k p_k ln p_k,  0 ln 0 = 0

    Args:
        probs: p, `[..., K]`.

    Returns:
        `[...]`, in float32 or wider; NaN where a probability is NaN or negative, as logits may be.

    Example:
        >>> [round(float(h), 4) for h in entropy(jnp.array([[0.5, 0.3, 0.2], [1.0, 0.0, 0.0]]))]
        [1.0297, 0.0]
    """
    probs = widened(probs)
    return (probs * -jnp.log(jnp.where(probs == 0, 1, probs))).sum(-1)


def decompose(probs: jax.Array, *, normalize: bool = True) -> Uncertainty:
    """Splits the uncertainty of an ensemble into noise and what its members disagree on.

        total = H(mean_m p_m),  aleatoric = mean_m H(p_m),  epistemic = total - aleatoric

    Args:
        probs: of M members, `[M, ..., K]`.
        normalize: whether to divide by ln K, so that all are in [0, 1]; else they are in nats.

    Raises:
        ValueError: if concrete probabilities do not sum to 1.

    Example:
        >>> found = decompose(jnp.array([[0.9, 0.1], [0.1, 0.9]]))
        >>> [round(float(part), 4) for part in found]
        [1.0, 0.469, 0.531]

    Reference: as read in the code of EMENet (arXiv 2108.04228).
    """
    check_probs(probs)
    probs = widened(probs)
    scale = np.log(probs.shape[-1]) if normalize else 1.0
    total, own = entropy(probs.mean(0)) / scale, entropy(probs).mean(0) / scale
    return Uncertainty(total, own, jnp.maximum(total - own, 0))


def mc_dropout(
    model: Model, params: Any, state: Any, x: jax.Array, key: jax.Array, *, samples: int = 10
) -> jax.Array:
    """The answers of a network with dropout, as if each draw of it were a member of an ensemble.

    Args:
        model: with dropout, and without BatchNorm, whose statistics would be those of the batch.
        params: its parameters.
        state: its state, which is {}.
        x: inputs `[B, ...]`, as the model takes them.
        key: a PRNG key.
        samples: M.

    Returns:
        Probabilities `[M, B, K]`.

    Raises:
        ValueError: if the model has a state or no dropout, or `samples` is below 1.

    Example:
        >>> from jaxdist.models import mlp
        >>> model = mlp((4,), 3, widths=(8,), dropout=0.5)
        >>> params, state = model.init(jax.random.key(0))
        >>> mc_dropout(model, params, state, jnp.ones((2, 4)), jax.random.key(1)).shape
        (10, 2, 3)

    Reference: Gal, Ghahramani 2016 (arXiv 1506.02142), from memory.
    """
    check_integer("samples", samples, 1)
    if jax.tree.leaves(state):
        raise ValueError(
            "the model has a state: allowed are models without; BatchNorm in training mode would "
            "see the batch"
        )
    one = lambda key: model.apply(params, state, x, True, key)[0]
    logits = jax.lax.map(one, jax.random.split(key, samples))
    if samples > 1 and not isinstance(logits, jax.core.Tracer) and (logits == logits[:1]).all():
        raise ValueError(
            "all answers are the same: allowed are models with dropout, as mlp(dropout=0.5)"
        )
    return jax.nn.softmax(widened(logits))


def check_probs(probs: Any) -> None:
    """Raises a ValueError unless concrete probabilities `[..., K]` are such; traced ones pass."""
    if isinstance(probs, jax.core.Tracer):
        return
    values = np.atleast_1d(probs)
    rounding = jnp.finfo(values.dtype).eps if jnp.issubdtype(values.dtype, jnp.floating) else 0
    values = values.astype(np.promote_types(values.dtype, np.float32), copy=False)
    sums = values.sum(-1)
    if (values < 0).any():
        raise ValueError(f"probs hold {values.min():.4g}: allowed are numbers from 0 that sum to 1")
    if not (np.abs(sums - 1) <= max(1e-3, 2 * float(rounding))).all():
        farthest = sums.flat[np.abs(sums - 1).argmax()]
        raise ValueError(f"probs sum to {farthest:.4g}: allowed are numbers from 0 that sum to 1")
