"""Types: 64 bits on, parameters and updates of different types; over the whole table of cases."""

import functools

import chex
import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

from jaxdist import rules
from tests.layouts import LAYOUTS
from tests.pairwise import each_once
from tests.rules.cases import (
    CASES,
    PERIOD,
    PLAIN,
    W,
    extra,
    make,
    rule_of,
    start,
)

# The types of parameters and of updates, and whether 64 bits are enabled.
TYPES = {
    "float32": (jnp.float32, jnp.float32, False),
    "bfloat16 parameters": (jnp.bfloat16, jnp.float32, False),
    "bfloat16 updates": (jnp.float32, jnp.bfloat16, False),
    "float32 with x64": (jnp.float32, jnp.float32, True),
    "float64": (jnp.float64, jnp.float64, True),
}
OPTIONS = [name for name in CASES if name not in PLAIN]


def types(tree):
    return jax.tree.map(lambda x: (x.shape, x.dtype, x.weak_type), jax.tree.map(jax.typeof, tree))


def check_types(name, dtypes, lay, given=False):
    """Traces a scan over steps, in which parameters and state must keep their types.

    The state is made inside the program, or `given` to it.
    """
    params, updates, x64 = TYPES[dtypes]
    tx, seen = make(name, lay.axis), []

    def one(t, x, state, update, value):
        def body(carry, t):
            x, state = carry
            moved, state = tx.update(update, state, x, step=t, **extra(update, value))
            seen.append({m.dtype for m in jax.tree.leaves(moved)})
            return (optax.apply_updates(x, moved), state), None

        first = x, state if given else tx.init(x)
        last = jax.lax.scan(body, first, t + jnp.arange(2, dtype=t.dtype))[0]
        assert types(last) == types(first)
        return t, last

    with jax.enable_x64(x64):
        x, losses = start(dtype=params), np.ones(W)  # with x64 the losses have 64 bits
        state = jax.eval_shape(jax.vmap(tx.init), x) if given else ()
        jax.eval_shape(lay.spmd(one), jnp.int32(0), x, state, start(dtype=updates), losses)
        if rule_of(name) != "average_gradients" or params == updates:
            assert seen[-1] == {jnp.promote_types(params, updates)}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "dtypes"),
    # Every option meets one mix with bfloat16 and one with 64 bits.
    each_once(OPTIONS, ["bfloat16 parameters", "bfloat16 updates"])
    + each_once(OPTIONS, ["float64", "float32 with x64"]),
)
def test_options_of_rules_keep_the_types(name, dtypes):
    """The rules themselves meet every type and layout in test_layouts.py."""
    check_types(name, dtypes, LAYOUTS["own vmap"](W))


def mean_after_a_sync(dtype, updates, name, **hyper):
    x = jnp.array([1.0, 0.1], dtype)
    rule = rules.RULES[name]("w", **hyper)

    def one(x):
        zero = jnp.zeros((), updates)
        moved, _ = rule.update(zero, rule.init(x), x, step=0, value=1.0, grad=x)
        return optax.apply_updates(x, moved)

    return np.asarray(jax.vmap(one, axis_name="w")(x))


@pytest.mark.parametrize(("dtype", "error"), [(jnp.float32, 1e-7), (jnp.float64, 1e-15)])
@pytest.mark.parametrize("updates", [jnp.bfloat16, jnp.float16, jnp.float32])
def test_a_sync_has_the_precision_of_the_parameters(dtype, error, updates):
    with jax.enable_x64(dtype == jnp.float64):
        mean = mean_after_a_sync(dtype, updates, "local_sgd", period=1)
    np.testing.assert_allclose(mean, [0.55, 0.55], rtol=0, atol=error)


@functools.cache
def after_a_sync(params, updates):
    """The parameters of every rule after a sync without local updates, and the updates' types."""
    names = [name for name in PLAIN if name != "average_gradients"]

    def one(xs):
        found = {}
        for name in names:
            tx = make(name)
            state = tx.init(xs)
            for step in (2 * PERIOD - 1, 2 * PERIOD):  # what is late comes a step later
                zero = jax.tree.map(lambda x: jnp.zeros(x.shape, updates), xs)
                moved, state = tx.update(zero, state, xs, step=step, **extra(xs, 1.0))
                found[name] = optax.apply_updates(xs, moved), moved
        return found

    rng = np.random.default_rng(0)
    xs = {"a": jnp.asarray(rng.normal(size=(W, 3)), params), "b": jnp.ones(W, params)}
    return jax.jit(jax.vmap(one, axis_name="w"))(xs)


@pytest.mark.slow
@pytest.mark.parametrize("name", [name for name in PLAIN if name != "average_gradients"])
def test_bfloat16_updates_on_float32_parameters_change_nothing_of_a_sync(name):
    got, moved = after_a_sync(jnp.float32, jnp.bfloat16)[name]
    want, _ = after_a_sync(jnp.float32, jnp.float32)[name]
    assert {m.dtype for m in jax.tree.leaves(moved)} == {jnp.dtype(jnp.float32)}
    chex.assert_trees_all_close(got, want, rtol=0, atol=1e-6)


def test_a_rule_made_within_a_trace_takes_concrete_numbers():
    """Their bounds are checked there, and do not become a part of the program."""
    alpha, wrong = jnp.float32(0.1), jnp.float32(-0.1)
    made = jax.jit(lambda x: rules.easgd("w", alpha=alpha).init(x).center)
    np.testing.assert_array_equal(made(jnp.ones(2)), np.ones(2))
    with pytest.raises(ValueError, match="alpha="):
        jax.jit(lambda x: rules.easgd("w", alpha=wrong).init(x).center)(jnp.ones(2))
