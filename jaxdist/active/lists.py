"""Which queries to label, all documents of each: what a committee of rankers disagrees about."""

from typing import Literal

import jax
import jax.numpy as jnp
from jax.scipy.special import entr

from jaxdist.active import greedy
from jaxdist.active.strategies import Strategy, scaled
from jaxdist.checks import check_choice, check_least
from jaxdist.trees import wide

Entropy = Literal["disagreement", "total", "votes", "top1"]


def ranking_entropy(rankings: jax.Array, *, kind: Entropy = "disagreement") -> jax.Array:
    """How uncertain a committee is of the order of a query's documents, in nats.

    With the scores s^m of member m, p_ij^m = sigmoid(s_i^m - s_j^m), h(p) the entropy of a coin,
    and means over the pairs i < j of documents and over the members,

        "total":        mean_ij h(mean_m p_ij^m)
        "disagreement": mean_ij (h(mean_m p_ij^m) - mean_m h(p_ij^m))
        "votes":        mean_ij h(share of members with s_i^m > s_j^m)
        "top1":         H(mean_m softmax(s^m))

    Args:
        rankings: s, `[M, Q, D]`; -inf where there is no document.
        kind: which of the four.

    Returns:
        `[Q]`; 0 of a query with fewer than two documents.

    Raises:
        ValueError: for an unknown kind, or if one model alone is to disagree or to vote.

    Example:
        >>> rankings = jnp.array([[[2.0, 0.0]], [[0.0, 2.0]]])
        >>> [round(float(ranking_entropy(rankings, kind=k)[0]), 4) for k in ("total", "top1")]
        [0.6931, 0.6931]

    Reference: RECONSTRUCTED. Active learning to rank by ranking entropy and prediction variance
    (arXiv 2205.10137) names it in its abstract; its formula was not found, and none of these four
    is known to be it.
    """
    check_choice("kind", kind, ("disagreement", "total", "votes", "top1"))
    if kind in ("disagreement", "votes") and len(rankings) < 2:
        raise ValueError(
            f"{kind=} of the rankings of one model: allowed are two or more, as of "
            f"Learner(checkpoints=2)"
        )
    rankings = wide(jnp.asarray(rankings))
    there = ~jnp.isneginf(rankings[0])  # NaN is no padding: it must reach the result
    if kind == "top1":
        some = there.any(-1)[None, :, None]
        probs = jax.nn.softmax(jnp.where(some, rankings, 0)).mean(0)
        return jnp.where(there.sum(-1) > 1, entr(probs).sum(-1), 0)
    scores = jnp.where(there[None], rankings, 0)
    apart = scores[..., :, None] - scores[..., None, :]
    coin = lambda p: entr(p) + entr(1 - p)
    p = (jnp.sign(apart) + 1) / 2 if kind == "votes" else jax.nn.sigmoid(apart)
    found = coin(p.mean(0))
    if kind == "disagreement":
        found = jnp.maximum(found - coin(p).mean(0), 0)
    pairs = jnp.triu(there[:, :, None] & there[:, None], 1)
    return (found * pairs).sum((1, 2)) / jnp.maximum(pairs.sum((1, 2)), 1)


def prediction_variance(rankings: jax.Array) -> jax.Array:
    """The variance of the committee's mean scores over the documents of each query.

        PV = var_i mean_m s_i^m

    Args:
        rankings: s, `[M, Q, D]`; -inf where there is no document.

    Returns:
        `[Q]`; 0 of a query with fewer than two documents.

    Example:
        >>> prediction_variance(jnp.array([[[2.0, 0.0]], [[4.0, 0.0]]])).tolist()
        [2.25]

    Reference: READ in the abstract of arXiv 2205.10137.
    """
    rankings = wide(jnp.asarray(rankings))
    there = ~jnp.isneginf(rankings[0])
    count = jnp.maximum(there.sum(-1, keepdims=True), 1)
    mean = jnp.where(there, rankings.mean(0), 0)
    apart = jnp.where(there, mean - mean.sum(-1, keepdims=True) / count, 0)
    return jnp.square(apart).sum(-1) / count[:, 0]


def ranking(*, re: Entropy | None = "disagreement", alpha: float = 1.0) -> Strategy:
    """Queries of whose order a committee is uncertain, or whose documents differ most: RE + a PV.

    Both are scaled to 0 to 1 over the allowed queries. The committee is the last checkpoints of one
    training, see `Learner.checkpoints`: two or more for "disagreement" and "votes".

    Args:
        re: the kind of `ranking_entropy`; None for the variance alone.
        alpha: the weight of `prediction_variance`, from 0.

    Raises:
        ValueError: for an unknown kind, a negative weight, or neither of the two.

    Reference: arXiv 2205.10137: the sum was READ in a third party's text, the scaling is ours, and
    the entropy is RECONSTRUCTED.
    """
    check_least("alpha", alpha)
    if re is None and alpha == 0:
        raise ValueError("re=None with alpha=0: allowed is one of the two, or both")
    if re is not None:
        check_choice("re", re, ("disagreement", "total", "votes", "top1"))

    def select(view, k):
        parts = [] if re is None else [ranking_entropy(view.rankings, kind=re)]
        parts += [prediction_variance(view.rankings)] if alpha else []
        aims = scaled(jnp.stack(parts, -1), view.allowed)
        score = aims[:, 0] + (alpha * aims[:, 1] if len(parts) > 1 else 0)
        return greedy.top(score, k, view.allowed)

    name = f"ranking({re=}, {alpha=})"
    return Strategy(name, {"rankings": {}}, jax.jit(select, static_argnums=1))
