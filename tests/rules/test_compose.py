"""`compose` passes its input to the rule as the gradient."""

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

from jaxdist import rules
from tests.rules import cases

GRAWA = [name for name in cases.CASES if cases.rule_of(name) in ("mgrawa", "lgrawa")]
X, GRADS = jnp.array([0.0, 4.0]), jnp.array([1.0, 3.0])
FULL_PULL = {"period": 1, "strength": 1.0, "prox": 0.0}


def stepped(tx, **extra):
    def step(g, x):
        return x + tx.update(g, tx.init(x), x, **extra)[0]

    return jax.jit(jax.vmap(step, axis_name="w"))(GRADS, X)


@pytest.mark.slow
@pytest.mark.parametrize("name", GRAWA)
def test_the_program_is_the_same_as_with_the_gradient_passed_by_hand(name):
    optimizer = optax.chain(optax.clip(0.1), optax.sgd(0.1))

    def program(tx, *names):
        def step(g, x):
            return tx.update(g, tx.init(x), x, **dict.fromkeys(("probe_grad", *names), g))

        return str(jax.make_jaxpr(jax.vmap(step, axis_name="w"))(cases.start(), cases.start()))

    by_hand = program(optax.chain(optimizer, cases.make(name)), "grad")
    assert program(cases.compose(name, optimizer)) == by_hand


@pytest.mark.parametrize(
    ("extra", "expected"), [({}, 0.0), ({"grad": None}, 0.0), ({"grad": jnp.array(5.0)}, 1.0)]
)
def test_the_weights_come_from_the_unclipped_gradient_unless_one_is_given(extra, expected):
    tx = rules.compose(optax.chain(optax.clip(1.0), optax.sgd(1.0)), "mgrawa", "w", **FULL_PULL)
    # The workers step to -1 and 3. Their weights are 3/4 and 1/4, or equal.
    np.testing.assert_allclose(stepped(tx, **extra), [expected] * 2, atol=1e-6)


def test_an_optimizer_that_rejects_unknown_arguments_does_not_receive_the_gradient():
    def update(updates, state, params):
        return -updates, state

    strict = optax.GradientTransformationExtraArgs(optax.identity().init, update)
    tx = rules.compose(strict, "mgrawa", "w", **FULL_PULL)
    np.testing.assert_allclose(stepped(tx), [-0.5, -0.5], atol=1e-6)


def test_finished_steps_may_pass_through_identity_unless_the_rule_needs_the_gradient():
    assert stepped(rules.compose(optax.identity(), "local_sgd", "w", period=1)).tolist() == [4, 4]
    with pytest.raises(ValueError, match="gradient itself"):
        stepped(rules.compose(optax.identity(), "mgrawa", "w"))


def test_the_zeros_of_communicate_are_not_taken_for_a_gradient():
    tx = rules.compose(optax.identity(), "mgrawa", "w", norm_source="training", **FULL_PULL)

    def step_then_sync(g, x):
        _, state = tx.update(0 * g, tx.init(x), x, grad=g, only=("local",))
        return rules.communicate(tx, state, x, step=0)[0]

    synced = jax.jit(jax.vmap(step_then_sync, axis_name="w"))(GRADS, X)
    np.testing.assert_allclose(synced, [1.0, 1.0], atol=1e-6)


def test_a_plain_chain_without_the_gradient_points_to_compose():
    with pytest.raises(ValueError, match=r"rules\.compose"):
        stepped(optax.chain(optax.sgd(0.1), rules.mgrawa("w")))
