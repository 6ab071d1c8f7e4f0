"""GRAWA on workers with different data: the collapse is reported, and temperature prevents it."""

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

from jaxdist import rules
from jaxdist.rules import diagnostics

TARGET = np.arange(1.0, 9.0, dtype=np.float32)
NOISE = np.tile(np.float32([0.01, -0.01]), 400)  # as with mini-batches, no gradient is exactly 0


def fit(rule, **hyper):
    """Worker i sees only coordinate i of a linear model. Returns the mean model and the state."""
    tx = rules.compose(optax.sgd(0.3), rule, "w", period=4, **hyper)

    def worker(mask):
        def step(carry, noise):
            x, state = carry
            grad = mask * (x - TARGET + noise)
            updates, state = tx.update(grad, state, x, grad=grad)
            return (x + updates, state), None

        return jax.lax.scan(step, (jnp.zeros(8), tx.init(jnp.zeros(8))), NOISE)[0]

    x, state = jax.vmap(worker, axis_name="w")(jnp.eye(8))
    return np.asarray(x.mean(0)), state


@pytest.mark.parametrize("rule", ["mgrawa", "lgrawa"])
def test_collapse_is_reported_and_temperature_prevents_it(rule):
    model, state = fit(rule)
    assert np.abs(model - TARGET).max() > 5
    with pytest.warns(UserWarning, match="concentrated on a few workers.*temperature=4"):
        rules.metrics(state)
    rules.metrics(jax.tree.map(lambda x: x[0], state))  # one worker's state shows nothing
    model, state = fit(rule, temperature=4.0, strength=1.0)
    np.testing.assert_allclose(model, TARGET, atol=0.01)
    rules.metrics(state)


@pytest.mark.parametrize(
    ("weights", "reported"),
    [
        ([0.25, 0.25, 0.25, 0.25], False),
        ([0.33, 0.33, 0.33, 0.01], False),  # one bad worker is what the rule is for
        ([0.85, 0.05, 0.05, 0.05], True),
        ([1.0, 0.0, 0.0, 0.0], False),  # the others are not finite, which has its own warning
        ([0.0, 0.0, 0.0, 0.0], False),  # before the first sync
        ([1.0], False),
    ],
)
def test_which_weights_count_as_concentrated(weights, reported):
    metrics = {"weight": weights, "gradient_norm": weights}
    assert bool(diagnostics.problems(metrics)) == reported
    assert not diagnostics.problems({"weight": weights})  # the push-sum weight of another rule


def test_one_concentrated_layer_among_many_is_not_reported():
    weights = np.array([[0.97, 0.25, 0.25], *[[0.01, 0.25, 0.25]] * 3])
    assert not diagnostics.problems({"weight/a": weights, "gradient_norm/a": weights})


def test_temperature_below_one_is_refused():
    with pytest.raises(ValueError, match=r"temperature=0\.5"):
        rules.mgrawa("w", temperature=0.5)
