"""Parameters in the containers of model libraries measure like the same arrays in a dictionary."""

from collections.abc import Callable
from typing import Any, NamedTuple

import equinox as eqx
import jax.numpy as jnp
import numpy as np
import pytest
from flax import linen as nn
from flax import nnx
from flax.core import FrozenDict

from jaxdist import sharpness
from tests.sharpness.problems import KEY, H, X, data_of

KERNEL, BIAS = X[:4].reshape(2, 2).astype(np.float32), X[4:].astype(np.float32)
DATA = data_of(H)


class Pair(NamedTuple):
    kernel: Any
    bias: Any


class Layer(eqx.Module):
    kernel: Any
    bias: Any
    count: Any
    activation: Callable = jnp.positive
    rate: float = 0.5
    inference: bool = True
    absent: None = None

    def __call__(self, x):  # a callable tree must not be mistaken for a function
        return x @ self.kernel + self.bias


def of_module(layer):
    assert layer.inference is True
    return layer.activation(layer.kernel) * layer.count * layer.rate, layer.bias


TREES = {
    "list": (lambda k, b: [k, None, b, 3], lambda p: (p[0], p[2])),
    "named tuple": (Pair, tuple),
    "partitioned": (
        lambda k, b: FrozenDict(k=nn.Partitioned(k, ("x", None)), b=nn.Partitioned(b, (None,))),
        lambda p: (p["k"].value, p["b"].value),
    ),
    "nnx": (
        lambda k, b: nnx.State({"k": nnx.Param(k), "b": nnx.Param(b), "key": nnx.RngKey(KEY)}),
        lambda p: (p["k"][...], p["b"][...]),
    ),
    "equinox": (lambda k, b: Layer(k, b, np.int32(2)), of_module),
}


def loss_of(read):
    def loss(params, batch):
        flat = jnp.concatenate([leaf.ravel() for leaf in read(params)])
        return 0.5 * flat @ batch[0] @ flat

    return loss


@pytest.mark.parametrize("name", TREES)
def test_balanced_curvature_and_tree_arguments(name):
    make, read = TREES[name]
    params, zero, loss = make(KERNEL, BIAS), make(0 * KERNEL, 0 * BIAS), loss_of(read)
    scales = np.tile(np.linalg.norm(KERNEL, axis=0) + np.abs(BIAS), 3)
    found = sharpness.gradient_norm(loss, params, data=DATA, balanced=True)
    np.testing.assert_allclose(found.value, np.linalg.norm(scales * (H @ X)), rtol=1e-5)
    way = sharpness.barrier(loss, params, zero, data=DATA, num=3)
    np.testing.assert_allclose(way.losses, X @ H @ X * np.array([1 / 2, 1 / 8, 0]), rtol=1e-5)
    hat, restore = sharpness.balance(params)
    np.testing.assert_allclose(read(restore(hat))[0], KERNEL, rtol=1e-5)


@pytest.mark.slow
def test_an_equinox_module_has_the_dense_hessian_and_slices():
    params, loss = Layer(KERNEL, BIAS, np.int32(2)), loss_of(of_module)
    found = sharpness.largest_eigenvalue(loss, params, key=KEY, data=DATA)
    np.testing.assert_allclose(found.value, np.linalg.eigvalsh(H)[-1], rtol=1e-4)
    line = sharpness.loss_slice(loss, params, data=DATA, directions=(params,), num=3)
    np.testing.assert_allclose(line.losses, X @ H @ X * np.array([0, 1 / 2, 2]), rtol=1e-5)


def test_extra_may_hold_the_static_half_of_a_module():
    params, rest = eqx.partition(Layer(KERNEL, BIAS, np.int32(2)), eqx.is_inexact_array)
    predict = lambda params, batch, rest: loss_of(of_module)(eqx.combine(params, rest), batch)
    problem = sharpness.Problem(predict, lambda value, batch: value, (rest,), whole=True)
    found = sharpness.fisher_rao(problem, params, data=DATA)
    np.testing.assert_allclose(found.value, X @ H @ X, rtol=1e-5)


def test_complex_leaves_are_reported():
    with pytest.raises(ValueError, match="leaf '1' complex64"):
        sharpness.gradient_norm(loss_of(tuple), [KERNEL, BIAS.astype(np.complex64)], data=DATA)
