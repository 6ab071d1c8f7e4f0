"""The extra argument `step` may be a float, as loops that count in float32 pass it."""

import jax
import jax.numpy as jnp
import pytest

from jaxdist import rules
from tests.rules import cases


@pytest.mark.parametrize("name", ["sgp", "one_peer_exponential", "noloco"])
def test_a_float_step_acts_as_the_integer(name):
    rule = cases.make(name)

    def update(x, step):
        return rule.update(0 * x, rule.init(x), x, step=step)[0]

    both = jax.vmap(
        lambda x, t: (update(x, t), update(x, t + 0.0), update(x, 3.0)), (0, None), axis_name="w"
    )
    whole, traced, known = jax.jit(both)(jnp.array([0.0, 1.0, 4.0, 9.0]), 3)
    assert whole.any()
    assert whole.tolist() == traced.tolist() == known.tolist()


@pytest.mark.parametrize(("step", "cause"), [(2.5, "whole number"), (jnp.bfloat16(2), "bfloat16")])
def test_a_step_that_cannot_count_is_refused(step, cause):
    rule, x = rules.local_sgd("w"), jnp.ones(2)
    with pytest.raises(ValueError, match=cause):
        rule.update(x, rule.init(x), x, step=step)
