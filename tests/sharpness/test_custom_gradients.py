"""Models with `jax.custom_vjp` layers measure like the same models without the custom rule."""

import functools

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from jax import lax

from jaxdist import sharpness
from jaxdist.sharpness import Problem, derivatives
from jaxdist.sharpness.whole import Whole
from tests.sharpness.problems import KEY

RNG = np.random.default_rng(0)
W, V = RNG.normal(size=(2, 3)).astype(np.float32)
X, Y = RNG.normal(size=(2, 4, 3)).astype(np.float32)
ONE, TWO = ((X.reshape(n, -1, 3), Y.reshape(n, -1, 3)) for n in (1, 2))


def slope(y, cotangent):
    return cotangent * (1 - y * y)


def opaque_slope(y, cotangent):
    return jax.pure_callback(slope, y, y, cotangent, vmap_method="sequential")


def custom_tanh(*, calls_itself=True, backward=slope):
    tanh = jax.custom_vjp(lambda x: jnp.tanh(x))
    forward = lambda x: ((tanh if calls_itself else jnp.tanh)(x),) * 2
    tanh.defvjp(forward, lambda y, cotangent: (backward(y, cotangent),))
    return tanh


TANH, OPAQUE = custom_tanh(), custom_tanh(backward=opaque_slope)


def nested(x):
    """The custom rule inside remat, cond, jit and scan."""
    branch = jax.jit(lambda x: lax.cond(x.sum() < 1e9, jax.checkpoint(TANH), jnp.sin, x))
    return lax.scan(lambda x, _: (branch(x), None), x, length=1)[0]


def problem(layer):
    """The layer is in both the model and the loss, which Gauss-Newton differentiates separately."""
    return Problem(lambda w, x: layer(x * w[None]), lambda z, y: jnp.mean((layer(z) - y) ** 2))


@functools.cache
def dense(curvature):
    """The plain model's matrix, which is diagonal, derived by hand in float64."""
    z = np.tanh(X.astype(np.float64) * W)
    t = np.tanh(z)
    dz, dt = X * (1 - z**2), 1 - t**2
    diagonal = (2 * dt**2 - 4 * (t - Y) * t * dt) * dz**2
    if curvature == "hessian":
        diagonal += 2 * (t - Y) * dt * (-2 * z * X * dz)
    return np.diag(diagonal.sum(0) / X.size)


def product(loss, data, curvature="hessian"):
    return jax.jit(lambda w: Whole(loss, w, data).product(curvature)(V))(W)


@pytest.mark.parametrize(
    ("layer", "data", "curvature"),
    [(TANH, ONE, "hessian"), (nested, TWO, "hessian"), (TANH, TWO, "ggn")],
)
def test_products_match_the_dense_matrix(layer, data, curvature):
    found = product(problem(layer), data, curvature)
    np.testing.assert_allclose(found, dense(curvature) @ V, rtol=1e-4)


@pytest.mark.slow
def test_largest_eigenvalue_of_stacked_workers():
    measure = lambda w: sharpness.largest_eigenvalue(problem(TANH), w, key=KEY, data=TWO).value
    found = jax.vmap(measure)(np.stack([W, W]))
    np.testing.assert_allclose(found, dense("hessian").max(), rtol=1e-4)


@pytest.mark.slow
def test_pac_bayes_has_the_same_value_and_error():
    options = {"key": KEY, "data": ONE, "num_samples": 2, "epsilon": 0.01}
    found, wanted = (sharpness.pac_bayes_sigma(problem(f), W, **options) for f in (TANH, jnp.tanh))
    assert np.isfinite(wanted).all()
    np.testing.assert_allclose(found, wanted, rtol=1e-3)


def test_opaque_rules_use_finite_differences_and_warn():
    with pytest.warns(UserWarning, match="Pure callbacks.*finite differences"):
        found = product(problem(OPAQUE), TWO)
    np.testing.assert_allclose(found, dense("hessian") @ V, rtol=2e-3)
    half = lambda x: OPAQUE(x.astype(jnp.bfloat16)).astype(x.dtype)
    with pytest.raises(ValueError, match="too inaccurate in bfloat16"):
        product(problem(half), ONE)


def test_an_error_in_a_backward_rule_is_not_hidden():
    def broken(y, cotangent):
        raise TypeError("the user's mistake")

    with pytest.raises(TypeError, match=r"^the user's mistake"):
        product(problem(custom_tanh(backward=broken)), TWO)


@pytest.mark.parametrize("reused", [False, True])
@pytest.mark.parametrize("kind", ["plain", "rule", "unused value"])
def test_forward_mode_is_kept_and_traces_once(kind, reused):
    last = jax.custom_vjp(lambda x: jnp.tanh(x))
    last.defvjp(lambda x: (last(x), x), lambda x, cotangent: (slope(jnp.tanh(x), cotangent),))
    layer = {"plain": jnp.tanh, "rule": custom_tanh(calls_itself=False), "unused value": last}[kind]
    traces = []

    def loss(w):
        traces.append(None)
        return layer(w).sum()

    def twice(w):
        apply = derivatives.jacobian_product(jax.grad(loss), w, symmetric=True, reused=reused)
        return apply(V) + jax.vmap(apply)(V[None])[0]

    wanted = -4 * np.tanh(W) * (1 - np.tanh(W) ** 2) * V
    np.testing.assert_allclose(jax.jit(twice)(W), wanted, rtol=1e-4)
    assert len(traces) == 1
