"""Losses and measures of ranked lists: the documents of a query, each with a score and a grade.

Lists are padded to one length; `where` says which documents there are. Everything is for each list,
`[...]` of lists `[..., D]`, so a mean over lists is exact however they are divided.
"""

import jax
import jax.numpy as jnp

from jaxdist.checks import check_integer


def pairwise_logistic(scores: jax.Array, grades: jax.Array, where: jax.Array) -> jax.Array:
    """The cross-entropy of which document of a pair is the better one, the mean over the pairs.

        l = mean_{y_i > y_j} ln(1 + exp(-(s_i - s_j)))

    Args:
        scores: s, `[..., D]`.
        grades: y, `[..., D]`.
        where: which documents there are, `[..., D]` bool.

    Returns:
        `[...]`; 0 of a list without a pair of different grades.

    Raises:
        ValueError: if the shapes differ.

    Example:
        >>> s, y = jnp.array([2.0, 1.0, 0.0]), jnp.array([0, 2, 1])
        >>> round(float(pairwise_logistic(s, y, jnp.ones(3, bool))), 4)
        1.2512

    Reference: Burges et al. 2005 (RankNet), from memory.
    """
    _check(scores, grades, where)
    better = grades[..., :, None] > grades[..., None, :]
    better &= where[..., :, None] & where[..., None, :]
    scores = jnp.where(where, scores, 0)
    losses = jax.nn.softplus(scores[..., None, :] - scores[..., :, None])
    return (losses * better).sum((-2, -1)) / jnp.maximum(better.sum((-2, -1)), 1)


def softmax_list(scores: jax.Array, grades: jax.Array, where: jax.Array) -> jax.Array:
    """The cross-entropy of a list's softmax with its grades, as shares of their sum.

        l = -sum_i (y_i / sum_j y_j) ln softmax(s)_i

    Args:
        scores: s, `[..., D]`.
        grades: y, `[..., D]`, from 0.
        where: which documents there are, `[..., D]` bool.

    Returns:
        `[...]`; 0 of a list whose grades are all 0.

    Raises:
        ValueError: if the shapes differ.

    Example:
        >>> s, y = jnp.array([2.0, 1.0, 0.0]), jnp.array([0, 2, 1])
        >>> round(float(softmax_list(s, y, jnp.ones(3, bool))), 4)
        1.7409

    Reference: Cao et al. 2007 (ListNet), in the form of Bruch et al. 2019, from memory.
    """
    _check(scores, grades, where)
    low = jnp.finfo(scores.dtype).min
    log_p = jax.nn.log_softmax(jnp.where(where, scores, low))
    grades = jnp.where(where, grades, 0)
    share = grades / jnp.maximum(grades.sum(-1, keepdims=True), 1)
    return -(share * jnp.where(where, log_p, 0)).sum(-1)


def dcg(scores: jax.Array, grades: jax.Array, where: jax.Array, *, k: int) -> jax.Array:
    """The discounted cumulative gain of the k documents with the highest scores.

        DCG_k = sum_{r=1}^k (2^y_r - 1) / log2(r + 1)

    Documents with equal scores share their mean gain, as in scikit-learn. That is the expected DCG
    when ties are broken at random, so the order of the documents never matters.

    Args:
        scores: `[..., D]`.
        grades: y, `[..., D]`.
        where: which documents there are, `[..., D]` bool.
        k: how many count.

    Returns:
        `[...]`; NaN for a list in which a document's score is NaN.

    Raises:
        ValueError: if the shapes differ, or k is below 1.

    Example:
        >>> s, y = jnp.array([5.0, 4.0, 3.0, 2.0, 1.0]), jnp.array([3, 0, 2, 1, 0])
        >>> round(float(dcg(s, y, jnp.ones(5, bool), k=4)), 4)
        8.9307

    Reference: Jarvelin and Kekalainen 2002, with the gain of Burges et al. 2005, from memory.
    """
    _check(scores, grades, where)
    check_integer("k", k, 1)
    scores = jnp.where(where, scores, -jnp.inf)
    gains = jnp.where(where, 2.0 ** jnp.where(where, grades, 0).astype(float) - 1, 0)
    top = jax.lax.top_k(scores, min(k, scores.shape[-1]))[0]
    tied = (top[..., :, None] == scores[..., None, :]) & where[..., None, :]
    shared = jnp.where(tied, gains[..., None, :], 0).sum(-1) / jnp.maximum(tied.sum(-1), 1)
    ranks = jnp.broadcast_to(jnp.arange(top.shape[-1], dtype=gains.dtype), top.shape)
    filled = ranks < where.sum(-1, keepdims=True)
    total = jnp.where(filled, shared / jnp.log2(ranks + 2), 0).sum(-1)
    return jnp.where(jnp.isnan(scores).any(-1), jnp.nan, total)


def ndcg(scores: jax.Array, grades: jax.Array, where: jax.Array, *, k: int) -> jax.Array:
    """The discounted cumulative gain over that of the best order, see `dcg`.

    Returns:
        `[...]` in [0, 1]; 0 of a list without a grade above 0, and NaN if a score is NaN.

    Example:
        >>> s, y = jnp.array([5.0, 4.0, 3.0, 2.0, 1.0]), jnp.array([3, 0, 2, 1, 0])
        >>> round(float(ndcg(s, y, jnp.ones(5, bool), k=4)), 4)
        0.9508
    """
    best = dcg(grades.astype(float), grades, where, k=k)
    return dcg(scores, grades, where, k=k) / jnp.where(best > 0, best, 1)


def _check(scores: jax.Array, grades: jax.Array, where: jax.Array) -> None:
    if not scores.shape == grades.shape == where.shape or not scores.ndim:
        raise ValueError(
            f"scores, grades and where of shapes {list(scores.shape)}, {list(grades.shape)} and "
            f"{list(where.shape)}: allowed are [..., D] for all"
        )
