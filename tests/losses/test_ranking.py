"""Losses and measures of ranked lists against their definitions, and against rax."""

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from sklearn.metrics import dcg_score, ndcg_score

from jaxdist.losses import dcg, ndcg, pairwise_logistic, softmax_list

RNG = np.random.default_rng(0)
GRADES = RNG.integers(0, 5, (7, 6))
SCORES = RNG.normal(size=(7, 6)).astype(np.float32)
THERE = RNG.random((7, 6)) < 0.8
THERE[5], GRADES[6] = False, 0  # a list without documents, and one in which none is better


def best_first(s, y, k):
    return sum((2.0 ** y[i] - 1) / np.log2(r + 2) for r, i in enumerate(np.argsort(-s)[:k]))


def normalized(s, y, k):
    ideal = best_first(y, y, k)
    return best_first(s, y, k) / ideal if ideal else 0.0


def of_pairs(s, y):
    worse = [s[j] - s[i] for i in range(len(s)) for j in range(len(s)) if y[i] > y[j]]
    return np.log1p(np.exp(worse)).mean() if worse else 0.0


def of_softmax(s, y):
    log_p = s - np.log(np.exp(s).sum())
    return -(y * log_p).sum() / y.sum() if y.sum() else 0.0


MEASURES = {
    "dcg": (lambda *args: dcg(*args, k=4), lambda s, y: best_first(s, y, 4)),
    "ndcg": (lambda *args: ndcg(*args, k=4), lambda s, y: normalized(s, y, 4)),
    "pairwise_logistic": (pairwise_logistic, of_pairs),
    "softmax_list": (softmax_list, of_softmax),
}


@pytest.mark.parametrize("name", MEASURES)
def test_definitions(name):
    """Places without a document change nothing, whatever stands there."""
    of, wanted = MEASURES[name]
    value_and_slope = jax.jit(jax.value_and_grad(lambda *args: of(*args).sum()))
    lists = [(s[t].astype(float), y[t]) for s, y, t in zip(SCORES, GRADES, THERE, strict=True)]
    for instead in (0.0, np.inf, np.nan):
        scores = np.where(THERE, SCORES, np.float32(instead))
        total, slope = value_and_slope(scores, np.where(THERE, GRADES, -1), THERE)
        assert total == pytest.approx(sum(wanted(s, y) for s, y in lists if len(s)), rel=1e-5)
        assert np.isfinite(slope).all()
        assert (np.asarray(slope)[~THERE] == 0).all()


@pytest.mark.slow
def test_golden():
    whole = jnp.ones(5, bool)
    s, y = jnp.arange(5.0)[::-1], jnp.array([3, 0, 2, 1, 0])
    assert dcg(s, y, whole, k=4) == pytest.approx(8.930677)
    assert dcg(y.astype(float), y, whole, k=4) == pytest.approx(9.392789)
    s, y = jnp.array([2.0, 1.0, 0.0]), jnp.array([0, 2, 1])
    assert pairwise_logistic(s, y, whole[:3]) == pytest.approx(1.251150, abs=1e-6)
    assert softmax_list(s, y, whole[:3]) == pytest.approx(1.740939, abs=1e-6)


@pytest.mark.parametrize("k", [2, 9])
def test_ties_are_averaged_as_in_scikit_learn(k):
    scores = np.round(SCORES)
    scores[0], scores[1, :3], scores[2, :3] = 0, np.inf, -np.inf
    found = jax.jit(lambda *args: (dcg(*args, k=k), ndcg(*args, k=k)))(scores, GRADES, THERE)
    for ours, theirs in zip(found, (dcg_score, ndcg_score), strict=True):
        for value, s, y, there in zip(ours.tolist(), scores, GRADES, THERE, strict=True):
            gains, s = [2.0 ** y[there] - 1], [s[there].clip(-99, 99)]
            assert value == pytest.approx(theirs(gains, s, k=k) if there.any() else 0, rel=1e-5)


def test_a_nan_score_makes_its_list_nan():
    scores = np.array([[np.nan] * 3, [3, 2, np.nan], [3, 2, np.nan]], np.float32)
    grades, there = np.tile([2, 1, 0], (3, 1)), np.arange(9).reshape(3, 3) < 8
    found = jax.jit(lambda *args: (dcg(*args, k=1), ndcg(*args, k=1)))(scores, grades, there)
    np.testing.assert_allclose(found, [[np.nan, np.nan, 3], [np.nan, np.nan, 1]], rtol=1e-6)


def test_other_shapes_are_refused():
    with pytest.raises(ValueError, match=r"of shapes \[3\], \[2\] and \[3\]: allowed are"):
        pairwise_logistic(jnp.zeros(3), jnp.zeros(2), jnp.ones(3, bool))


@pytest.mark.slow
def test_rax():
    """Which has the mean over all pairs of a batch, and does not normalise labels: list by list."""
    rax = pytest.importorskip("rax")
    for s, y, there in zip(SCORES, GRADES.astype(np.float32), THERE, strict=True):
        better = (y[:, None] > y) & there[:, None] & there
        theirs = {
            "dcg": rax.dcg_metric(s, y, where=there, topn=4),
            "ndcg": rax.ndcg_metric(s, y, where=there, topn=4),
            "softmax_list": rax.softmax_loss(s, y, where=there) / max((y * there).sum(), 1),
        }
        if better.any():
            theirs["pairwise_logistic"] = rax.pairwise_logistic_loss(s, y, where=there)
        for name, value in theirs.items():
            assert MEASURES[name][0](s, y, there) == pytest.approx(float(value), abs=1e-5), name
