"""Workers that are split over devices: what is sent is a device's part, and nothing is gathered."""

import functools

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest
from jax.sharding import PartitionSpec as P

from jaxdist import Workers, stacked, traffic
from jaxdist.compression import TopK
from jaxdist.steps import at_step
from jaxdist.traffic import Traffic
from tests.pairwise import each_once
from tests.rules.cases import PERIOD, W, extra, make
from tests.rules.families import FAMILY_CASES

SHAPES = {"kernel": (64, 32), "bias": (64,), "scale": (3,)}
PARTS = {"kernel": (64, 16), "bias": (32,), "scale": (3,)}
SPECS = {"kernel": P(None, "inner"), "bias": None, "scale": P()}  # one the user's, one our choice
STEP = 2 * PERIOD - 1
NUMBERS = 128
"""Bytes of what is a number a worker or a device: weights, norms, whether all is finite."""
THIN = 2 * 4 * (64 + 32)
"""Bytes of the thin factors of the kernel, of rank 1, which pass between a worker's devices."""
is_shape = lambda s: isinstance(s, tuple)


def split(devices=8, specs=None):
    return Workers.create(W, devices=jax.devices()[:devices], inner={"inner": 2}, specs=specs)


def collectives_of(hlo):
    """Each collective of a program, and whether it leaves a worker, of two devices each."""
    header, found = hlo.split("\n", 1)[0], []
    for line in hlo.splitlines():
        for collective in traffic.compiled(f"{header}\n{line}"):
            groups = traffic.groups_of(line, 2 * W)
            found.append((collective, any(len({i // 2 for i in group}) > 1 for group in groups)))
    return found


@pytest.mark.slow
@pytest.mark.parametrize("name", FAMILY_CASES)
def test_a_device_sends_its_part_and_gathers_nothing(name):
    workers = split(specs=SPECS)
    tx = make(name, workers.axis)
    stack = lambda s: jax.ShapeDtypeStruct((W, *s), jnp.float32)
    params = jax.tree.map(stack, SHAPES, is_leaf=is_shape)
    place = lambda tree: jax.tree.map(
        lambda x, at: jax.ShapeDtypeStruct(x.shape, x.dtype, sharding=at),
        tree,
        workers.shardings(tree),
    )
    params, state = place(params), place(jax.eval_shape(jax.vmap(tx.init), params))

    def one(t, x, state, u):
        with at_step(STEP):
            moved, state = tx.update(u, state, x, step=t, **extra(u))
        return t, (optax.apply_updates(x, moved), state)

    program = workers.spmd(one).lower(STEP, params, state, params).compile()
    found = collectives_of(program.as_text())
    between = sum(c.sent for c, leaves in found if leaves)
    within = [c.bytes for c, leaves in found if not leaves]
    thin = "power_sgd" in name
    part = {k: jnp.zeros(s) for k, s in (SHAPES if thin else PARTS).items()}
    least = sum(c.sent for c in Traffic.of(tx, part, W).at(STEP))
    assert between <= (least / 2 if thin else least) + NUMBERS
    assert max(within, default=0) <= (THIN if thin else NUMBERS)


# What these send is a part's, and together the same as if a worker had one device.
SAME = (
    "hierarchical_sgd",
    "lsgd, groups and prox",
    "diloco",
    "dpsgd",
    "noloco",
    "local_sgd, sign",
    "local_sgd, power_sgd",
    "local_sgd, median",
    "local_sgd, geometric_median",
    "local_sgd, krum",
)
TREE = {"a": (3,), "b": {"kernel": (8, 6), "bias": (8,)}}
TENSOR = {"a": P(), "b": {"kernel": P(None, "inner"), "bias": P("inner")}}
LAYOUTS = {
    "whole": lambda: Workers.create(W, devices=jax.devices()[:W]),
    "split": split,
    "split as the user says": lambda: split(specs=TENSOR),
    "split, two on each device": lambda: split(4),
}
COMPARED = each_once([layout for layout in LAYOUTS if layout != "whole"], SAME)


def draw(seed, *lead):
    rng = np.random.default_rng(seed)
    one = lambda s: rng.normal(size=(*lead, *s)).astype(np.float32)
    return jax.tree.map(one, TREE, is_leaf=is_shape)


@functools.cache
def trained(layout):
    """The parameters after some steps of each rule, in one program."""
    workers = LAYOUTS[layout]()
    names = SAME if layout == "whole" else [name for at, name in COMPARED if at == layout]

    def one(t, x, updates):
        found = {}
        for name in names:
            tx = make(name, workers.axis)

            def body(carry, u, tx=tx):
                t, x, state = carry
                moved, state = tx.update(u, state, x, step=t, **extra(u, u["a"].sum()))
                return (t + 1, optax.apply_updates(x, moved), state), None

            (_, found[name], _), _ = jax.lax.scan(body, (t, x, tx.init(x)), updates)
        return t, found

    x = workers.put(jax.tree.map(lambda a: np.stack([a] * W), draw(0)))
    updates = jax.tree.map(lambda *u: np.stack(u, 1), *[draw(1 + t, W) for t in range(2 * PERIOD)])
    return jax.tree.map(np.asarray, workers.spmd(one)(jnp.int32(0), x, updates)[1])


@pytest.mark.slow
@pytest.mark.parametrize(("layout", "name"), COMPARED)
def test_a_split_worker_trains_as_a_whole_one(layout, name):
    for found, want in zip(
        *(jax.tree.leaves(trained(at)[name]) for at in (layout, "whole")), strict=True
    ):
        np.testing.assert_allclose(found, want, rtol=1e-5, atol=2e-5)


@pytest.mark.slow
@pytest.mark.parametrize("k", [2, 3])
def test_top_k_of_a_split_worker_is_that_of_the_parts(k):
    """Of half as many entries of each, rounded up; of what is not split, of the whole."""
    compressor, workers = TopK(k=k), split()
    there = lambda x: compressor.decode(compressor.encode(x, (), 0)[0], x, 0)
    x = jax.tree.map(lambda a: np.stack([a] * W), draw(5)["b"] | {"odd": draw(6)["a"]})
    found = stacked.worker(workers.spmd(lambda t, x: (t, there(x)))(0, workers.put(x))[1], 0)
    half = TopK(k=-(-k // 2))
    halves = {name: np.split(x[name][0], 2) for name in ("kernel", "bias")}
    want = half.decode(half.encode(halves, (), 0)[0], halves, 0)
    for name in halves:
        np.testing.assert_array_equal(found[name], np.concatenate(want[name]))
    assert np.count_nonzero(found["odd"]) == k


def test_momenta_lie_as_their_parameters():
    workers = split(specs=TENSOR)
    params = jax.tree.map(lambda a: np.stack([a] * W), draw(0))
    state = jax.eval_shape(jax.vmap(optax.adam(0.1).init), params)
    spec = lambda tree: jax.tree.map(lambda s: s.spec, workers.shardings(tree))
    assert spec(state)[0].mu == spec(state)[0].nu == spec(params)
    assert spec(params)["b"]["kernel"] == P("worker", None, "inner")


def test_a_function_of_the_path():
    workers = split(specs=lambda path: P(None, "inner") if path.endswith("kernel") else None)
    spec = lambda tree: jax.tree.map(lambda s: s.spec, workers.shardings(tree))
    params = jax.tree.map(lambda a: np.stack([a] * W), draw(0))
    assert spec(params)["b"]["kernel"] == P("worker", None, "inner")
    assert spec(params)["b"]["bias"] == P("worker", ("inner",))
    assert spec({"kernel": np.ones(W)})["kernel"] == P("worker")  # for more axes than there are


@pytest.mark.parametrize("name", ["tensor", "worker"])
def test_a_spec_with_an_axis_that_is_not_there_is_refused(name):
    wrong = {"b": {"kernel": P(None, name)}}
    with pytest.raises(ValueError, match=rf"specs\['b/kernel'\].*{name}.*allowed.*inner"):
        split(specs=wrong)
    workers = split(specs=lambda path: P(name))
    with pytest.raises(ValueError, match=rf"specs\['b/kernel'\].*{name}.*allowed.*inner"):
        workers.put({"b": {"kernel": np.ones((W, 4, 4))}})


def test_a_spec_with_an_axis_twice_is_refused():
    with pytest.raises(ValueError, match=r"specs\['kernel'\]=.*allowed is each axis once"):
        split(specs={"kernel": P("inner", "inner")})


def test_what_is_no_spec_is_refused():
    with pytest.raises(ValueError, match=r"specs\['kernel'\]='inner'.*PartitionSpec"):
        split(specs={"kernel": "inner"})


def test_a_spec_that_does_not_divide_is_refused():
    with pytest.raises(ValueError, match=r"specs\['a'\].*\[3\].*2 does not divide 3"):
        split(specs={"a": P("inner")}).put({"a": np.ones((W, 3))})
