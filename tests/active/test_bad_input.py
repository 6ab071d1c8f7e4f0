"""Another model in the same folder, NaN, low precision and invalid labels."""

import dataclasses
import shutil

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

from jaxdist import active
from jaxdist.active import gaussians, greedy, loop
from jaxdist.data import TreeSource
from jaxdist.models import mlp
from jaxdist.tasks import classification
from jaxdist.training import metrics
from tests.active.test_rounds import LEARNER, POOL, SETTINGS
from tests.active.views import K, N, each, views

X, Y = POOL.dataset.train[np.arange(90)]
ENTROPY = active.entropy()
VIEW = next(each(views()))
FREE = np.flatnonzero(VIEW.allowed)


def run(folder, pool=POOL, learner=LEARNER, strategy=ENTROPY, **options):
    return active.run(pool, learner, strategy, folder, **SETTINGS | options)


def pool_with(x=X, y=Y, labels=Y, **fields):
    dataset = dataclasses.replace(POOL.dataset, train=TreeSource((x, y), y), **fields)
    return active.Pool(dataset, labels)


def changed(array, index, value):
    array = array.copy()
    array[index] = value
    return array


@pytest.fixture(scope="module")
def done(tmp_path_factory):
    folder = tmp_path_factory.mktemp("done") / "new" / "folder"
    return folder, run(str(folder))


@pytest.mark.slow
def test_another_model_optimizer_or_input_is_refused(done):
    folder, lines = done
    before = (folder / loop.LEDGER).read_bytes()
    model = mlp((4,), 3, widths=())
    cooler = model._replace(apply=lambda *given: (model.apply(*given)[0] / 2, {}))
    others = {
        "model;|model\\)": {"task": classification(cooler, POOL.dataset)},
        "optimizer": {"tx": optax.adam(0.051)},
    }
    for words, fields in others.items():
        with pytest.raises(ValueError, match=f"belongs to another run .*another ({words})"):
            run(folder, learner=dataclasses.replace(LEARNER, **fields))
    other = pool_with(changed(X, (88, 2), X[88, 2] + 0.1))
    with pytest.raises(ValueError, match=r"another run \(another data set\)"):
        run(folder, other)
    assert run(folder, other, check_ledger=False) == lines
    assert run(folder, pool_with(np.nextafter(X, np.float32(9)))) == lines  # only rounding
    assert (folder / loop.LEDGER).read_bytes() == before


@pytest.mark.slow
def test_a_ledger_without_an_identity_is_checked_by_repeating_a_round(done, tmp_path):
    folder, lines = done
    metrics.write_lines(tmp_path / loop.LEDGER, lines[:2])
    shutil.copy(folder / loop.SECONDS, tmp_path)
    assert run(tmp_path) == lines
    with pytest.warns(UserWarning, match="may belong to another model, optimizer or data set"):
        run(tmp_path, pool_with(-X))
    metrics.write_lines(tmp_path / loop.LEDGER, [lines[0], lines[1] | {"loss": [None, 1.0]}])
    with pytest.warns(UserWarning, match=r"not finite in rounds \[1\]"):
        run(tmp_path, rounds=1, check_ledger=False)


@pytest.mark.slow
def test_divergence_stops_the_run_and_keeps_the_earlier_rounds(done, tmp_path):
    first = done[1][0]["picked"]
    later = np.setdiff1d(np.arange(90), first)
    with pytest.raises(ValueError, match=r"training diverged in round 1 for seeds \[0, 5\]"):
        run(tmp_path, pool_with(changed(X, later, np.nan)), strategy=active.random())
    (line,) = metrics.read(tmp_path / loop.LEDGER)
    assert line["accuracy"] == done[1][0]["accuracy"]
    x, y = POOL.dataset.test[np.arange(len(POOL.dataset.test))]
    with pytest.raises(ValueError, match="the test loss is not finite in round 0"):
        run(tmp_path / "b", pool_with(test=TreeSource((changed(x, 3, np.nan), y), y)))
    with pytest.warns(UserWarning, match=f"not finite for 1 examples .* example {later[0]}"):
        lines = run(tmp_path / "c", pool_with(changed(X, later[0], np.nan)))
    assert later[0] not in np.concatenate([line["picked"] for line in lines], 1)


@pytest.mark.parametrize(
    ("pool", "words"),
    [
        (pool_with(labels=changed(Y, 5, active.UNLABELLED)), "-2 for example 5.*active.choose"),
        (pool_with(labels=changed(Y.astype(float), 5, np.nan)), "first nan for example 5"),
        (pool_with(y=changed(Y, 5, active.UNLABELLED)), "dataset.train has 1 invalid labels"),
        (pool_with(y=changed(Y, 5, 3)), "first 3 for example 5: expected a class from 0 to 2"),
        (pool_with(labels=Y[:80]), "pool.labels has 80 labels: expected one for each of the 90"),
        (pool_with(test=POOL.dataset.train), "dataset.test has 22 invalid labels"),
    ],
)
def test_invalid_labels_are_not_trained_on(pool, words, tmp_path):
    with pytest.raises(ValueError, match=words):
        run(tmp_path, pool)
    assert not list(tmp_path.iterdir())


def test_negative_labels_do_not_count_from_the_last_class():
    pool = active.pool_of(pool_with(class_names=("a", "b", "c")).dataset, classes=(2, 0))
    assert pool.labels[:4].tolist() == [1, active.STRANGER, 0, active.STRANGER]
    assert pool.dataset.class_names == ("c", "a")
    with pytest.raises(ValueError, match="first -2 for example 5"):
        active.pool_of(pool_with(y=changed(Y, 5, active.UNLABELLED)).dataset, classes=(0, 1))


def test_features_are_taken_without_dropout():
    task = classification(mlp((4,), 3, widths=(8,), dropout=0.5), POOL.dataset)
    look = active.learner.make_look(task, active.core_set().needs)
    shapes = jax.eval_shape(task.init, jax.random.key(0))
    models = jax.tree.map(lambda x: np.ones((1, 1, *x.shape), x.dtype), shapes)
    seen = look((np.ones((6, 4), np.float32), Y[:6]), models, jax.random.key(0)[None])
    np.testing.assert_array_equal(seen["features"], np.full((1, 6, 8), 5.0))


@pytest.mark.parametrize("name", sorted({*active.STRATEGIES} - {"random"}))
@pytest.mark.parametrize("value", [np.nan, np.inf])
def test_outputs_that_are_not_finite_are_refused(name, value):
    strategy = active.STRATEGIES[name]()
    for need in {*strategy.needs} - {"known"}:
        at = (1, FREE[2], 0) if need in ("committee", "rankings") else (FREE[2], 0)
        view = VIEW._replace(**{need: changed(getattr(VIEW, need), at, value)})
        with pytest.raises(ValueError, match=f"view.{need} is NaN .* for example {FREE[2]}\\."):
            active.choose(strategy, view, K)


def test_only_probabilities_pass_as_probabilities():
    for need, strategy in (("probs", ENTROPY), ("committee", active.bald())):
        probs = getattr(VIEW, need)
        for wrong in (np.log(probs), 2 * probs, 2 * probs - 1 / 3):
            with pytest.raises(ValueError, match=f"view.{need} must hold probabilities"):
                active.choose(strategy, VIEW._replace(**{need: wrong}), K)
    first = active.Strategy("first", {"probs": {}}, lambda view, k: FREE[:k])
    half = jax.nn.softmax(np.random.default_rng(0).normal(0, 3, (N, 1000)).astype(jnp.bfloat16))
    for probs in (half, np.asarray(half, np.float32), changed(VIEW.probs, ~VIEW.allowed, np.nan)):
        assert active.choose(first, VIEW._replace(probs=probs), 1).tolist() == [FREE[0]]


@pytest.mark.parametrize(
    ("need", "value", "words"),
    [
        ("probs", np.full((N, 4), 0.25), "the same for all allowed examples"),
        ("probs", np.eye(N), "certain of every allowed example"),
        ("features", np.zeros((N, 2)), "the same for all allowed examples"),
        ("committee", np.stack([VIEW.probs] * 2), "the same for all members"),
    ],
)
def test_outputs_that_rank_nothing_cause_a_warning(need, value, words):
    first = active.Strategy("first", {need: {}}, lambda view, k: FREE[:k])
    with pytest.warns(UserWarning, match=words):
        active.choose(first, VIEW._replace(**{need: value}), K)


def test_float64_scores_keep_their_order():
    scores = np.array([1e-60, np.nan, 1e300, 2e-60, 2e300, -np.inf, 9e300])
    assert greedy.top(scores, 4, np.arange(7) < 6).tolist() == [4, 2, 3, 0]


@pytest.mark.slow
def test_a_broken_point_is_never_the_farthest():
    points, allowed = np.array([[9.0], [np.nan], [8.0], [7.0]]), np.arange(4) > 0
    found = jax.jit(greedy.k_center, static_argnums=1)(points, 3, allowed, ~allowed)
    assert found.tolist() == [3, 2, 1]
    draw = jax.jit(greedy.k_means_plus_plus, static_argnums=2)
    assert 1 not in draw(points, np.ones((4, 1)), 2, allowed, jax.random.key(0)).tolist()


def test_bfloat16_outputs_are_scored_in_float32():
    @jax.jit
    def scored(features, rankings):
        distance = gaussians.distance(gaussians.fit(features, VIEW.labels, 3), features)
        return distance, active.ranking_entropy(rankings), active.prediction_variance(rankings)

    half = [x.astype(jnp.bfloat16) for x in (VIEW.features, VIEW.rankings)]
    wanted = scored(*(x.astype(np.float32) for x in half))
    np.testing.assert_allclose(scored(*half), wanted, rtol=1e-5)
    broken = changed(VIEW.rankings, (0, 2, 0), np.nan)
    assert np.isnan(scored(VIEW.features, broken))[1:, 2].all()


def test_a_seed_without_a_result_is_no_loss():
    assert np.isnan(active.paired([0.9, np.nan], [0.5, 0.5])).all()
