"""Rules whose shared state is split over the workers."""

import collections
import dataclasses
import functools

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest
from jax.sharding import PartitionSpec as P

from jaxdist import Workers, recipes, rules, traffic
from jaxdist.config import build
from jaxdist.rules.sharded import share_axis
from jaxdist.steps import at_step
from jaxdist.training.evaluate import candidates
from tests.layouts import Layout

W, PERIOD, STEPS, LR, MOMENTUM, ALPHA = 4, 2, 6, 0.7, 0.5, 0.1
SHAPES = {"a": (3,), "b": {"kernel": (8, 10), "other": (9, 8)}, "c": (4,)}
SPLIT = 8 * 10 + 9 * 8
TENSOR = lambda path: P("tensor") if path.endswith("kernel") else P()
is_shape = lambda s: isinstance(s, tuple)


def on(devices, inner=None, specs=None):
    workers = Workers.create(W, devices=jax.devices()[:devices], inner=inner, specs=specs)
    return Layout(workers.axis, workers.spmd, workers.put)


def own_vmap():
    spmd = lambda fn: jax.jit(
        jax.vmap(fn, in_axes=(None, 0, 0, 0), out_axes=(None, 0), axis_name="w")
    )
    return Layout("w", spmd)


LAYOUTS = {
    "4 devices": lambda: on(4),
    "2 devices x 2": lambda: on(2),
    "1 device x 4": lambda: on(1),
    "4 x fsdp 2": lambda: on(8, {"fsdp": 2}),
    "4 x tensor 2, along the shares": lambda: on(8, {"tensor": 2}, TENSOR),
    "own vmap": own_vmap,
}
RULES = {
    "diloco": {"outer_lr": LR, "momentum": MOMENTUM},
    "slowmo": {"outer_lr": LR, "momentum": MOMENTUM},
    "easgd": {"alpha": ALPHA},
}


def draw(seed, *lead):
    rng = np.random.default_rng(seed)
    one = lambda s: rng.normal(size=(*lead, *s)).astype(np.float32)
    return jax.tree.map(one, SHAPES, is_leaf=is_shape)


def updates():
    return jax.tree.map(lambda *u: np.stack(u, 1), *[draw(1 + t, W) for t in range(STEPS)])


def make(name, axis):
    return getattr(rules, name)(axis, period=PERIOD, shard_state=W, **RULES[name])


def program(layout):
    """Some steps of all rules: (t, x, states, updates) -> (t, (x, states))."""

    def one(t, x, states, updates):
        found = {}
        for name in RULES:
            tx = make(name, layout.axis)

            def body(carry, u, tx=tx):
                t, x, state = carry
                moved, state = tx.update(u, state, x, step=t)
                return (t + 1, optax.apply_updates(x, moved), state), None

            (end, *found[name]), _ = jax.lax.scan(body, (t, x[name], states[name]), updates)
        return end, ({k: v[0] for k, v in found.items()}, {k: v[1] for k, v in found.items()})

    return layout.spmd(one)


def start(layout):
    x = jax.tree.map(lambda a: np.stack([a] * W), draw(0))
    states = {name: jax.vmap(make(name, layout.axis).init)(x) for name in RULES}
    return layout.put(dict.fromkeys(RULES, x)), layout.put(states)


@functools.cache
def trained(layout):
    layout = LAYOUTS[layout]()
    _, out = program(layout)(jnp.int32(0), *start(layout), layout.put(updates()))
    return jax.tree.map(np.asarray, out)


def oracle(name, key):
    """One leaf of one rule in numpy: of the workers [W, ...], and what they share."""
    leaf = lambda tree: (tree[key] if isinstance(key, str) else tree[key[0]][key[1]]).astype(float)
    theta, u = leaf(draw(0)), leaf(updates())
    x, m = np.stack([theta] * W), np.zeros_like(theta)
    for t in range(STEPS):
        x = x + u[:, t]
        if (t + 1) % PERIOD:
            continue
        if name == "easgd":
            x, theta = x - ALPHA * (x - theta), theta + ALPHA * (x - theta).sum(0)
            continue
        D = theta - x.mean(0)
        m = MOMENTUM * m + D
        theta = theta - LR * (D + MOMENTUM * m if name == "diloco" else m)
        x = np.stack([theta] * W)
    return x, theta


@pytest.mark.slow
@pytest.mark.parametrize("name", RULES)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_it_is_the_same_sync_in_every_layout(layout, name):
    x, states = trained(layout)
    for key in ("a", "c", ("b", "kernel"), ("b", "other")):
        found = x[name][key] if isinstance(key, str) else x[name][key[0]][key[1]]
        np.testing.assert_allclose(found, oracle(name, key)[0], rtol=1e-5, atol=1e-5)
    shares = states[name].center if name == "easgd" else states[name].anchor
    kernels, others = shares["b"]["kernel"], shares["b"]["other"]
    assert (kernels.shape, others.shape) == ((W, 8 // W, 10), (W, 9, 8 // W))
    want = oracle(name, ("b", "kernel"))[1]
    for worker, share in enumerate(kernels):
        np.testing.assert_allclose(share, want[worker::W], rtol=1e-5, atol=1e-5)


@pytest.mark.slow
def test_a_run_goes_on_bit_for_bit():
    layout = LAYOUTS["4 devices"]()
    run, (x, states) = program(layout), start(layout)
    halves = [jax.tree.map(lambda u, at=at: u[:, at], updates()) for at in (slice(3), slice(3, 6))]
    _, (x, states) = run(jnp.int32(0), x, states, layout.put(halves[0]))
    x, states = layout.put(jax.device_get(x)), layout.put(jax.device_get(states))
    _, out = run(jnp.int32(3), x, states, layout.put(halves[1]))
    jax.tree.map(np.testing.assert_array_equal, jax.device_get(out), trained("4 devices"))


@pytest.mark.slow
@pytest.mark.parametrize("name", RULES)
def test_a_reduce_scatter_and_an_all_gather_send_the_bytes_of_the_all_reduce(name):
    workers = Workers.create(W, devices=jax.devices()[:W])
    tx = make(name, workers.axis)
    x = jax.tree.map(lambda a: np.stack([a] * W), draw(0))

    def one(t, x, state):
        with at_step(PERIOD - 1):
            return t, tx.update(x, state, x, step=t)

    text = workers.spmd(one).lower(0, x, jax.vmap(tx.init)(x)).compile().as_text()
    found = collections.Counter()
    for c in traffic.compiled(text):
        found[c.kind] += c.bytes
    shared = {"reduce-scatter": 4 * SPLIT, "all-gather": 4 * SPLIT}
    weight, checksum = (0, 3) if name == "easgd" else (1, 0)
    assert found == shared | {"all-reduce": 4 * (3 + 4 + weight + checksum)}
    sent = lambda tx: sum(c.sent for c in traffic.Traffic.of(tx, draw(0), W).at(PERIOD - 1))
    more = sent(tx) - sent(rules.RULES[name](workers.axis, period=PERIOD))
    assert more == 4 * checksum * 2 * (W - 1) / W


@pytest.mark.slow
def test_the_centre_is_put_together_where_models_are_evaluated():
    x, states = trained("4 devices")
    points = candidates(x["easgd"], states["easgd"])
    np.testing.assert_allclose(
        points["center"]["b"]["other"], oracle("easgd", ("b", "other"))[1], rtol=1e-5, atol=1e-5
    )


def test_which_axis_is_split():
    """Another one than the longest, along which a leaf lies on the devices of a worker."""
    shapes = [(8, 4), (8, 6), (4, 9), (3, 3, 8, 16), (8,), ()]
    assert [share_axis(s, 4) for s in shapes] == [1, None, 0, 2, None, None]


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"shard_state": 0}, "shard_state=0"),
        ({"shard_state": 4, "compress": "int8"}, "shard_state=4, compress='int8'"),
        ({"shard_state": 4, "aggregate": "median"}, "shard_state=4.*aggregate='median'"),
        ({"shard_state": 4, "outer": optax.adam(0.1)}, "outer=.*shard_state=4"),
    ],
)
def test_what_does_not_go_together_is_refused(options, message):
    with pytest.raises(ValueError, match=f"{message}.*allowed"):
        rules.diloco("w", **options)


def test_another_number_of_workers_is_refused():
    tx = rules.diloco("w", shard_state=3)
    step = lambda x: tx.update(x, tx.init(x), x)
    with pytest.raises(ValueError, match=r"shard_state=3: allowed is 4"):
        jax.eval_shape(jax.vmap(step, axis_name="w"), jnp.ones((4, 3)))


@pytest.mark.parametrize("other", ["base_workers", "revive_every"])
def test_runs_that_make_states_of_others_are_refused(other):
    config = recipes.load("digits", "diloco(shard_state=8)")

    with pytest.raises(ValueError, match=r"rule.shard_state=8.*allowed is None"):
        build(dataclasses.replace(config, **{other: 8}))
