"""Entropy-SGD and its chain."""

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

from jaxdist import flatness
from tests.flatness.problems import KEY, THETA, H, quadratic


def test_entropy_sgd_is_its_loop_in_numpy():
    hyper = {"inner_lr": 0.05, "inner_momentum": 0.8, "gamma": 0.6, "scoping": 0.1, "decay": 0.7}
    tx = flatness.entropy_sgd(optax.sgd(0.4), num_steps=4, noise_std=0.0, **hyper)
    params, x = jnp.asarray(THETA, jnp.float32), THETA.copy()
    weights = jnp.arange(1.0, 5.0)  # a batch for each of the chain's steps
    grad_fn = lambda p, i: weights[i] * jax.grad(quadratic)(p, None, None)
    state = tx.init(params)
    for t in range(3):
        updates, state = tx.update(params, state, params, grad_fn=grad_fn)
        params = optax.apply_updates(params, updates)
        y, z, m, g = x.copy(), x.copy(), 0, 0.6 * 1.1**t
        for i in range(4):
            d = (i + 1) * H @ y + g * (y - x)
            m = 0.8 * m + d
            y = y - 0.05 * (d + 0.8 * m)
            z = 0.7 * z + 0.3 * y
        x = x - 0.4 * g * (x - z)
    np.testing.assert_allclose(params, x, rtol=1e-4)
    assert int(state.count) == 3


def test_a_long_chain_finds_the_gradient_of_the_local_entropy():
    # Of the Gaussian local entropy of a quadratic: gamma H (H + gamma I)^-1 theta.
    tx = flatness.entropy_sgd(optax.sgd(1.0), num_steps=400, noise_std=0.0, gamma=0.5)
    params = jnp.asarray(THETA, jnp.float32)
    grad_fn = lambda p, i: jax.grad(quadratic)(p, None, None)
    updates, _ = tx.update(params, tx.init(params), params, grad_fn=grad_fn)
    expected = 0.5 * H @ np.linalg.solve(H + 0.5 * np.eye(3), THETA)
    np.testing.assert_allclose(-updates, expected, rtol=1e-4)
    oracle = flatness.entropy_value_and_grad(quadratic, num_steps=400, noise_std=0.0)
    value, grads = oracle(params, None, key=KEY)
    np.testing.assert_allclose([value, *grads], [THETA @ H @ THETA / 2, *expected], rtol=1e-4)


def test_the_noise_of_the_chain_has_its_temperature():
    hyper = {"inner_lr": 0.25, "noise_std": 0.3, "gamma": 1.0, "scoping": 0.0, "decay": 0.0}
    flat = lambda p, i: jnp.zeros_like(p)

    def one(key):
        tx = flatness.entropy_sgd(optax.sgd(1.0), num_steps=1, seed=key, **hyper)
        params = jnp.ones(2)
        return tx.update(params, tx.init(params), params, grad_fn=flat)[0]

    kicks = np.asarray(jax.jit(jax.vmap(one))(jax.random.split(KEY, 5000)))
    std = 0.5 * 0.3
    assert np.all(np.abs(kicks.mean(0)) < 4 * std / np.sqrt(5000))
    assert np.all(np.abs(kicks.std(0) / std - 1) < 4 / np.sqrt(2 * 5000))


def test_the_scoping_of_entropy_sgd_ends_at_its_largest_value():
    """The chain goes nowhere, so the update is -gamma_t (x - z) = gamma_t step."""
    hyper = {"inner_momentum": 0.0, "noise_std": 0.0, "decay": 0.0, "inner_lr": 0.1}
    tx, params = flatness.entropy_sgd(optax.sgd(1.0), num_steps=1, **hyper), jnp.ones(1)
    at = jax.jit(
        lambda t: tx.update(params, tx.init(params), params, step=t, grad_fn=lambda p, i: p)[0]
    )
    steps = [0, 15_602, 15_603, 15_604, 100_000, 2**31 - 1]
    want = [min(2.38, 0.5 * 1.0001**t) for t in steps[:4]] + [2.38, 2.38]
    np.testing.assert_allclose([-10 * at(t)[0] for t in steps], want, rtol=3e-4)


@pytest.mark.parametrize("name", ["lpf", "sam", "asam", "smooth_out", "entropy_sgd"])
def test_a_quadratic_stays_solved_for_a_hundred_thousand_steps(name):
    """With the defaults, and the noise of the filter rising by its schedule."""
    schedule = flatness.cosine_increase_schedule(5e-4, 15, 50_000)
    options = {"lpf": {"gamma": schedule}, "asam": {"rho": 0.05}}.get(name, {})
    if name == "entropy_sgd":
        tx, oracle = flatness.entropy_sgd(optax.sgd(0.5)), None
    else:
        tx, loss = optax.sgd(0.1), lambda p, batch, key: 0.5 * jnp.square(p).sum()
        oracle = flatness.ORACLES[name](loss, **options)

    def step(t, carry):
        params, state = carry
        grads = (
            oracle(params, None, key=jax.random.fold_in(KEY, t), step=t)[1] if oracle else params
        )
        updates, state = tx.update(grads, state, params, grad_fn=lambda p, i: p)
        return optax.apply_updates(params, updates), state

    params = jnp.ones(1)
    run = jax.jit(lambda c: jax.lax.fori_loop(0, 100_000, step, c))
    params, _ = run((params, tx.init(params)))
    assert abs(float(params[0])) < 0.1
