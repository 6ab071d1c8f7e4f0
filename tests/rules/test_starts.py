"""How workers start: weights loaded after `init`, a seed for each worker, replicated parameters."""

import functools
import warnings

import chex
import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest
from jax.sharding import PartitionSpec as P

from jaxdist import attacks, rules
from jaxdist.rules import agreement
from tests.rules import cases
from tests.rules.cases import CASES, W

on_workers = functools.partial(jax.vmap, axis_name="w")


def fresh(x):
    """The states of all cases, initialised from the stacked parameters `x`."""
    return {name: jax.vmap(cases.make(name).init)(x) for name in CASES}


@functools.cache
def loaded_after_init():
    """`cases.calls` from states that were initialised with other parameters."""
    xs, states = (
        dict.fromkeys(CASES, cases.start()),
        fresh(jax.tree.map(jnp.zeros_like, cases.start())),
    )
    for t in range(cases.STEPS):
        xs, states = cases.step_all(t, xs, states, *cases.healthy_inputs(t))
    return jax.tree.map(np.asarray, (xs, states))


@pytest.mark.slow
def test_weights_can_be_loaded_after_init():
    for name in CASES:
        cases.check(name)
    chex.assert_trees_all_equal(loaded_after_init(), cases.calls())


def eight_steps(tx, state, x, first=None, **extra):
    """One parameter for each worker after eight steps with zero gradients."""

    def worker(x, state):
        def step(carry, t):
            x, state = carry
            given = {} if first is None else {"step": first + t}
            updates, state = tx.update(0 * x, state, x, **given, **extra)
            return (x + updates, state), None

        return jax.lax.scan(step, (x, state), jnp.arange(8))[0][0]

    return on_workers(worker)(x, state).tolist()


def diloco():
    return rules.compose(optax.sgd(0.1), "diloco", "w", period=4)


LOOPS = {
    "own count": (diloco, None),
    "weights restored at step 1001": (diloco, 1001),
    "masked": (lambda: optax.masked(diloco(), True), None),
    "injected": (
        lambda: optax.inject_hyperparams(rules.easgd, ("axis", "period"))("w", alpha=0.1),
        None,
    ),
    "attack": (lambda: attacks.sign_flip("w", 4, workers=1), 1001),
}


@pytest.mark.parametrize("loop", LOOPS)
def test_loaded_weights_stay_under_zero_gradients(loop):
    make, first = LOOPS[loop]
    state = jax.vmap(make().init)(jnp.zeros(W))
    assert eight_steps(make(), state, jnp.ones(W), first) == [1.0] * W


def test_keep_copies_leaves_a_centre_that_was_set_on_purpose():
    tx = rules.easgd("w", period=8, alpha=0.25)
    state = jax.vmap(tx.init)(jnp.zeros(W))
    assert eight_steps(tx, state, jnp.ones(W), keep_copies=True) == [0.75] * W


def test_a_sync_without_local_steps_keeps_the_anchor_of_init():
    """As in loops that take their local steps elsewhere: the anchor 0 moves halfway to 1."""
    tx = rules.diloco("w", period=1, outer=optax.sgd(0.5))
    sync = lambda x: rules.communicate(tx, tx.init(0 * x), x, step=0)[0]
    assert on_workers(sync)(jnp.ones(W)).tolist() == [0.5] * W


def test_only_fresh_rows_take_copies_and_vmap_keeps_the_branch():
    tx, x = rules.diloco("w", period=4), jnp.ones(2)
    state = jax.vmap(tx.init)(0 * x)._replace(count=jnp.array([0, 1]))
    update = on_workers(lambda x, state: tx.update(0 * x, state, x, step=0)[1].anchor)
    assert update(x, state).tolist() == [1, 0]
    assert "cond" in [e.primitive.name for e in jax.make_jaxpr(update)(x, state).eqns]


def warns(state):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        rules.metrics(state)
    return any("must start from the same parameters" in str(w.message) for w in caught)


def descend(x, steps, noise=0.0):
    """All cases on the loss |x|^2 / 2: parameters, states, and the cases that ever warned."""
    xs, states, warned = dict.fromkeys(CASES, x), fresh(x), set()
    values = dict.fromkeys(CASES, np.arange(1, W + 1, dtype=np.float32))
    for t in range(steps):
        shift = cases.tree(t, W)
        grads = {n: jax.tree.map(lambda x, s: np.asarray(x) + noise * s, xs[n], shift) for n in xs}
        updates = jax.tree.map(lambda g: -0.05 * g, grads)
        xs, states = cases.stepper()(jnp.int32(t), xs, states, updates, values, grads)
        if t % 25 == 0 or t == steps - 1:
            warned |= {name for name in CASES if warns(states[name])}
    return xs, states, warned


def spread(x):
    return max(np.ptp(np.asarray(leaf), axis=0).max() for leaf in jax.tree.leaves(x))


@pytest.mark.slow
def test_workers_with_different_starts_agree_or_are_warned():
    xs, states, warned = descend(jax.tree.map(jnp.asarray, cases.tree(1, W)), 200)
    apart = {name for name in CASES if spread(xs[name]) > 0.1}
    # Its state holds nothing of the parameters, and data parallelism has the same requirement.
    apart -= {name for name in CASES if cases.rule_of(name) == "average_gradients"}
    apart -= {"dppf"}  # pushes workers apart on purpose, from any start
    assert {"diloco", "easgd", "choco", "choco, neighbour", "local_sgd, int8"} <= apart
    assert warned == apart
    assert all(warns(states[name]) for name in apart)
    assert spread(states["easgd, shares"].center) == 0


@pytest.mark.slow
def test_the_fix_that_the_warning_names_works():
    scope = {"jax": jax, "params": jax.tree.map(jnp.asarray, cases.tree(1, W))}
    exec(agreement.DIFFERENT_STARTS.rpartition("tx.init: ")[2], scope)
    assert not descend(scope["params"], 51, noise=3.0)[2]


@pytest.mark.slow
@pytest.mark.parametrize("at", [0, 3])
def test_a_worker_that_is_not_finite_is_no_different_start(at):
    xs, states = dict.fromkeys(CASES, cases.start()), cases.begin()
    for t in range(cases.STEPS):
        if t == at:
            xs = jax.tree.map(lambda x: x.at[1].set(jnp.nan), xs)
        xs, states = cases.step_all(t, xs, states, *cases.healthy_inputs(t))
    assert not [name for name in CASES if warns(states[name])]


@pytest.mark.parametrize("dtype", [jnp.float32, jnp.bfloat16])
def test_one_small_layer_of_a_large_model_is_noticed_on_the_devices(dtype):
    mesh = jax.make_mesh((W,), ("w",), devices=jax.devices()[:W])
    body = np.ones((W, agreement.SMALL), dtype)
    for head, expected in [(np.ones((W, 3), dtype), False), (np.eye(W, 3, dtype=dtype), True)]:
        state = jax.vmap(rules.diloco("w").init)({"body": body, "head": head})
        assert warns(jax.device_put(state, jax.NamedSharding(mesh, P("w")))) == expected


def traced_on_devices(rule="local_sgd", cast=False, devices=W, **options):
    """Traces a step of an ordinary data-parallel loop, whose parameters are replicated."""
    tx = rules.compose(optax.sgd(0.1), rule, "w")

    def step(x, batch):
        x = jax.lax.pcast(x, "w", to="varying") if cast else x
        grad = jax.grad(lambda x: (x * batch).sum())(x)
        return tx.update(grad, tx.init(x), x)[0][None]

    mesh = jax.sharding.Mesh(jax.devices()[:devices], ("w",))
    mapped = jax.shard_map(step, mesh=mesh, in_specs=(P(), P("w")), out_specs=P("w"), **options)
    jax.eval_shape(mapped, 1.0, np.ones(W, np.float32))


@pytest.mark.parametrize("rule", ["local_sgd", "diloco", "dpsgd"])
def test_replicated_parameters_in_shard_map_are_reported(rule):
    with pytest.warns(UserWarning, match=r"sums their gradients.*P\('w'\) instead of P\(\)"):
        traced_on_devices(rule)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize(
    "options", [{"cast": True}, {"check_vma": False}, {"devices": 1}, {"rule": "average_gradients"}]
)
def test_parameters_whose_gradients_are_not_summed_are_not_reported(options):
    traced_on_devices(**options)
