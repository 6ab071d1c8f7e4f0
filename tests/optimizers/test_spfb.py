"""SPFB as transformations: batches, labels, types, workers, arguments."""

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

from jaxdist.optimizers import batch_majorization, lspfb, partition_bound, spfb
from tests.layouts import LAYOUTS
from tests.oracles.log_linear import (
    best,
    bound,
    classification,
    loss,
    objective,
    of_matrix,
    train,
)


def test_the_whole_batch_is_batch_majorisation():
    x, labels = map(jnp.asarray, classification())
    path, _ = train(spfb(damping=0.1), x, labels, 0.1, 5)  # 60 samples are more than 12 parameters
    want, _ = batch_majorization(jnp.zeros((4, 3)), x, labels, damping=0.1, steps=5)
    np.testing.assert_allclose(path[-1], want, atol=1e-6)


@pytest.mark.slow
@pytest.mark.parametrize("make", [spfb, lspfb])
def test_small_batches_lead_to_the_optimum_of_lbfgs(make):
    x, labels = classification()
    want = best(of_matrix(x, 3), labels, 0.1).reshape(4, 3)
    tx = make(lambda t: 1 / (1 + t / 20), damping=0.1, **({"rank": 4} if make is lspfb else {}))
    path, _ = train(tx, jnp.asarray(x), jnp.asarray(labels), 0.1, 1500, batch=8)
    optimum = objective(want.ravel(), of_matrix(x, 3), labels, 0.1)[0]
    found = np.asarray(path[-1], np.float64)
    assert objective(found.ravel(), of_matrix(x, 3), labels, 0.1)[0] - optimum < 1e-3
    np.testing.assert_allclose(found, want, atol=0.1)


def test_small_batches_average_the_curvature_over_all_steps():
    x, labels = classification()
    tx = spfb(0.1, damping=0.1)
    path, (state, _) = train(tx, jnp.asarray(x), jnp.asarray(labels), 0.1, 4, batch=8)
    rng = np.random.default_rng(0)
    points = [np.zeros((4, 3)), *np.asarray(path[:-1], np.float64)]
    sigmas = []
    for w in points:
        features = of_matrix(x[rng.integers(60, size=8)], 3)
        sigmas.append(bound(features @ w.ravel(), features)[2].mean(0))
    np.testing.assert_allclose(state.curvature, np.mean(sigmas, axis=0), atol=1e-5)


@pytest.mark.slow
def test_averaging_at_a_constant_rate_starts_from_the_first_batch():
    x, labels = classification()
    ours = lambda steps, **more: (
        train(
            spfb(0.0, damping=0.1, **more), jnp.asarray(x), jnp.asarray(labels), 0.1, steps, batch=8
        )[1][0].curvature
    )
    first, second = ours(1, averaging=1.0), ours(2, averaging=1.0)
    np.testing.assert_allclose(ours(1, averaging=0.25), first, rtol=1e-6)
    np.testing.assert_allclose(
        ours(2, averaging=lambda t: 0.25), 0.75 * first + 0.25 * second, atol=1e-6
    )


@pytest.mark.slow
@pytest.mark.parametrize("make", [spfb, lspfb])
def test_with_a_curvature_that_is_a_multiple_of_one_it_is_sgd(make):
    x, labels = map(jnp.asarray, classification())
    options = {"rank": 3} if make is lspfb else {}
    path, _ = train(make(0.1 * 1e7, damping=1e7, **options), x, labels, 0.0, 10)
    w = jnp.zeros((4, 3))
    for _ in range(10):
        w = w - 0.1 * jax.grad(loss)(w, x, labels, 0.0)
    np.testing.assert_allclose(path[-1], w, rtol=1e-4)


BOTH = {"spfb": spfb(damping=0.1), "lspfb": lspfb(damping=0.1, rank=3, block=3)}


@pytest.mark.parametrize("name", BOTH)
def test_types_stay_and_nothing_is_compiled_twice(name):
    tx = BOTH[name]
    x, w = jnp.ones((4, 5)), {"bias": jnp.zeros(3, jnp.bfloat16), "kernel": jnp.zeros((5, 3))}
    first = state = tx.init(w)
    update = jax.jit(tx.update)
    for _ in range(3):
        grads = jax.tree.map(jnp.ones_like, w)
        updates, state = update(grads, state, w, features=x)
    assert update._cache_size() == 1
    assert [u.dtype for u in jax.tree.leaves(updates)] == [jnp.bfloat16, jnp.float32]
    kinds = lambda tree: [(a.shape, a.dtype) for a in jax.tree.leaves(tree)]
    assert kinds(first) == kinds(state)


@pytest.mark.slow
@pytest.mark.parametrize("layout", ["own vmap", "own shard_map", "4 devices x 2"])
def test_workers_step_as_one_alone(layout):
    lay, w = LAYOUTS[layout](8), np.random.default_rng(0).normal(size=(8, 4, 3))
    x, labels = classification(n=64)
    x, labels = x.reshape(8, 8, 4), labels.reshape(8, 8)

    def one(t, w, x, labels):
        grads = jax.grad(loss)(w, x, labels, 0.1)
        moves = [tx.update(grads, tx.init(w), w, features=x)[0] for tx in BOTH.values()]
        found, _ = batch_majorization(w, x, labels, damping=0.1, steps=1)
        return t, jnp.stack([*moves, found - w])

    data = [jnp.asarray(a, jnp.float32) for a in (w, x)] + [jnp.asarray(labels)]
    _, got = lay.spmd(one)(jnp.int32(0), *map(lay.put, data))
    alone = jax.jit(one)
    want = [alone(0, *(np.asarray(a)[i] for a in data))[1] for i in (0, 5)]
    np.testing.assert_allclose(np.asarray(got)[[0, 5]], want, atol=1e-5)


@pytest.mark.slow
def test_hyper_parameters_can_be_injected():
    w, x = jnp.ones((3, 2)), jnp.eye(3)
    for make, more in ((spfb, {}), (lspfb, {"rank": 2})):
        names = ("rank", "block", "averaging")[-3 if more else -1 :]
        tx = optax.inject_hyperparams(make, static_args=names)(0.5, damping=0.1, **more)
        plain = make(0.5, damping=0.1, **more)
        updates, _ = jax.jit(tx.update)(w, tx.init(w), w, features=x)
        np.testing.assert_allclose(updates, plain.update(w, plain.init(w), w, features=x)[0])


@pytest.mark.parametrize("make", [spfb, lspfb])
@pytest.mark.parametrize(
    ("hyper", "message"),
    [
        ({"damping": 0.0}, "damping=0.0: allowed are finite numbers above 0"),  # singular
        ({"damping": -1.0}, "damping=-1.0"),
        ({"damping": np.nan}, "damping=nan"),
        ({"averaging": 0.0}, "averaging=0.0"),
        ({"averaging": 1.5}, "averaging=1.5"),
    ],
)
def test_wrong_rates(make, hyper, message):
    with pytest.raises(ValueError, match=message):
        make(**{"damping": 0.1} | hyper)


def test_without_damping_the_bound_of_a_softmax_is_singular():
    sigma = bound(np.random.default_rng(0).normal(size=(1, 4)), np.eye(4)[None])[2][0]
    np.testing.assert_allclose(sigma @ np.ones(4), 0, atol=1e-12)


@pytest.mark.parametrize(("rank", "block"), [(0, 1), (2.5, 1), (2, 0), (2, None)])
def test_wrong_rank_and_block(rank, block):
    with pytest.raises(ValueError, match=r"rank=|block="):
        lspfb(damping=0.1, rank=rank, block=block)


def test_rank_above_the_number_of_parameters():
    with pytest.raises(ValueError, match="rank=7: allowed are integers to 6, the parameters"):
        lspfb(damping=0.1, rank=7).init(jnp.zeros((3, 2)))


@pytest.mark.parametrize(
    "params",
    [
        {"one": {"kernel": jnp.zeros((3, 2))}, "two": {"kernel": jnp.zeros((2, 2))}},  # a network
        {"kernel": jnp.zeros((3, 2)), "bias": jnp.zeros(3)},
        jnp.zeros((3, 3, 1, 2)),
        jnp.zeros(()),
    ],
)
@pytest.mark.parametrize("name", BOTH)
def test_other_models_are_refused(name, params):
    with pytest.raises(ValueError, match="this is for no other models"):
        BOTH[name].init(params)


@pytest.mark.parametrize("name", BOTH)
@pytest.mark.parametrize(
    ("params", "features", "message"),
    [
        (jnp.zeros((3, 2)), None, "features=None"),
        (None, jnp.zeros((5, 3)), "params=None"),
        ((), jnp.zeros((5, 3)), "this is for no other models"),
        (jnp.zeros((3, 2)), jnp.zeros((5, 4)), r"allowed .* is \[B, 3\]"),
        (jnp.zeros((3, 2)), jnp.zeros((5, 2, 3)), r"allowed .* is \[B, 3\]"),
        (jnp.zeros(6), jnp.zeros((5, 3)), r"allowed .* is \[B, K, 6\]"),
    ],
)
def test_features_that_do_not_fit(name, params, features, message):
    tx = BOTH[name]
    start = jnp.zeros((3, 2)) if params is None else params
    with pytest.raises(ValueError, match=message):
        tx.update(start, tx.init(start), params, features=features)


@pytest.mark.parametrize(
    ("labels", "steps", "message"),
    [
        ([0, 1, 2], 1, "labels are 0 to 2: allowed are 0 to 1"),
        ([0, -1, 1], 1, "labels are -1"),
        ([0, 1, 1], 0, "steps=0"),
    ],
)
def test_wrong_labels_and_steps(labels, steps, message):
    with pytest.raises(ValueError, match=message):
        batch_majorization(
            jnp.zeros((3, 2)), jnp.eye(3), jnp.array(labels), damping=0.1, steps=steps
        )


def test_a_bound_of_shapes_that_do_not_fit():
    with pytest.raises(ValueError, match=r"logits of shape \[3\], features of shape \[4, 2\]"):
        partition_bound(jnp.zeros(3), jnp.zeros((4, 2)))
