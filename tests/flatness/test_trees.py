"""The methods on the parameter trees of model libraries, and with optax's tree utilities."""

from typing import Any, NamedTuple

import flax.linen as nn
import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest
from flax import nnx
from flax.core import FrozenDict

from jaxdist import flatness
from tests.flatness.problems import KEY, WRAPPERS

eqx = pytest.importorskip("equinox")

W, COUNTS = np.array([[1.0, -2.0], [0.5, 3.0]], np.float32), np.array([3, 5], np.int32)


class Pair(NamedTuple):
    w: Any
    counts: Any


class Module(eqx.Module):
    w: Any
    counts: Any
    bias: Any = None
    activation: Any = jnp.sin


# By name: the tree, and a function that finds the weights and the integer counts in it.
TREES = {
    "plain": ({"w": W}, lambda t: (t["w"], COUNTS)),
    "FrozenDict": (FrozenDict(w=W), lambda t: (t["w"], COUNTS)),
    "Partitioned": ({"w": nn.Partitioned(W, (None, "x"))}, lambda t: (t["w"].value, COUNTS)),
    "nnx.State": (
        nnx.State({"w": nnx.Param(W), "counts": nnx.Variable(COUNTS)}),
        lambda t: (t["w"].get_value(), t["counts"].get_value()),
    ),
    "NamedTuple": (Pair(W, COUNTS), lambda t: t),
    "Equinox": (Module(W, COUNTS), lambda t: (t.w, t.counts)),
}


def loss_of(name):
    def loss(params, batch=None, key=None):
        w, counts = TREES[name][1](params)
        assert counts.dtype == jnp.int32
        return (jnp.sin(w).sum(0) * counts).sum()

    return loss


def weights(name, tree):
    return TREES[name][1](tree)[0]


def assert_all_like_plain(run):
    found = jax.jit(lambda: {name: run(name, tree) for name, (tree, _) in TREES.items()})()
    assert np.abs(found["plain"]).min() > 1e-3
    for name, value in found.items():
        np.testing.assert_allclose(value, found["plain"], rtol=1e-5, err_msg=name)


@pytest.mark.slow
@pytest.mark.parametrize("method", flatness.ORACLES)
def test_an_oracle_gives_the_gradient_of_a_plain_dictionary(method):
    options = {"num_steps": 1} if method == "entropy" else {}

    def run(name, tree):
        grads = flatness.ORACLES[method](loss_of(name), **options)(tree, None, key=KEY)[1]
        assert type(grads) is type(tree)
        return weights(name, grads)

    assert_all_like_plain(run)


def test_leaves_without_a_gradient():
    params = Module(W, COUNTS, bias=KEY)
    loss = lambda m, batch, key: (m.activation(m.w).sum(0) * m.counts).sum()
    grads = flatness.sam_value_and_grad(loss, rho=0.0)(params, None, key=KEY)[1]
    np.testing.assert_allclose(grads.w, np.cos(W) * COUNTS[None], rtol=1e-5)
    assert (grads.counts.tolist(), grads.bias, grads.activation) == ([0, 0], None, None)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["sam", "lpf", "entropy_sgd"])
def test_a_wrapper_gives_the_update_of_a_plain_dictionary(method):
    """The gradients have None for integers and functions, as Equinox makes them."""
    options = {"sam": {}, "lpf": {"num_samples": 1}, "entropy_sgd": {"num_steps": 1}}[method]
    tx = WRAPPERS[method](optax.sgd(1.0, momentum=0.9), **options)

    def run(name, tree):
        grad_fn = lambda params, i: eqx.filter_grad(loss_of(name))(params)
        state = tx.init(eqx.filter(tree, eqx.is_inexact_array))
        return weights(name, tx.update(grad_fn(tree, 0), state, tree, grad_fn=grad_fn)[0])

    assert_all_like_plain(run)


@pytest.mark.parametrize("method", ["sam", "lpf", "entropy_sgd"])
def test_integers_and_frozen_arrays_are_not_perturbed(method):
    params = {"w": W, "counts": COUNTS, "frozen": W}

    def grad_fn(at, i):
        assert at["counts"] is COUNTS
        assert at["frozen"] is W
        return {"w": at["w"], "counts": np.zeros_like(COUNTS), "frozen": None}

    tx, grads = WRAPPERS[method](optax.identity()), grad_fn(params, 0)
    found = jax.eval_shape(lambda: tx.update(grads, tx.init(params), params, grad_fn=grad_fn)[0])
    assert jax.tree.map(lambda x: x.dtype, found) == jax.tree.map(lambda x: x.dtype, grads)


@pytest.mark.parametrize("box", [nnx.Param, lambda x: nn.Partitioned(x, (None,) * x.ndim)])
def test_flax_filters_are_found_inside_boxes(box):
    params = {"embed": {"embedding": np.ones((5, 3))}, "value": {"kernel": np.ones((4, 2, 3))}}
    find = lambda tree: flatness.deviation(tree, gamma=1.0, filter_axis="flax")
    found = jax.eval_shape(find, jax.tree.map(box, params))
    assert [x.shape for x in jax.tree.leaves(found)] == [(5, 1), (1, 2, 3)]


@pytest.mark.parametrize("method", ["sam", "lpf", "entropy_sgd"])
@pytest.mark.parametrize("name", TREES)
def test_the_tree_utilities_of_optax_reach_the_wrapped_optimizer(method, name):
    params = eqx.filter(TREES[name][0], eqx.is_inexact_array)
    tx = WRAPPERS[method](optax.inject_hyperparams(optax.sgd, hyperparam_dtype=float)(0.5, 0.9))
    state = optax.tree_utils.tree_map_params(tx, lambda m, p: p, tx.init(params), params)
    np.testing.assert_array_equal(weights(name, optax.tree_utils.tree_get(state, "trace")), W)
    changed = optax.tree_utils.tree_set(state, learning_rate=0.25)
    assert optax.tree_utils.tree_get(state, "learning_rate") == 0.5
    assert optax.tree_utils.tree_get(changed, "learning_rate") == 0.25
    assert jax.tree.structure(changed) == jax.tree.structure(state)
