"""Where workers lie on devices of several slices or hosts, which CPU devices stand in for."""

import dataclasses
import itertools
import math

import jax
import numpy as np
import pytest

from jaxdist import Workers, collectives, recipes, rules, workers
from jaxdist.config import build
from jaxdist.config.config import from_plain
from jaxdist.training.state import abstract


@pytest.fixture
def homes(monkeypatch):
    """Makes so many devices a slice each; gives the slices of the devices of a mesh."""

    def of(size):
        monkeypatch.setattr(workers, "home", lambda device: device.id // size)
        return lambda mesh: np.vectorize(lambda device: device.id // size)(mesh.devices)

    return of


@pytest.mark.parametrize("inside", [1, 2, 4])
def test_a_worker_stays_in_a_slice(homes, inside):
    """In whatever order the devices are given."""
    slices = homes(4)
    shuffled = np.random.default_rng(0).permutation(np.array(jax.devices())).tolist()
    made = Workers.create(8 // inside, devices=shuffled, inner={"fsdp": inside})
    of_workers = slices(made.mesh)
    assert (of_workers == of_workers[:, :1]).all()
    assert len(set(made.mesh.devices.flat)) == 8
    changes = np.flatnonzero(np.diff(of_workers[:, 0]))
    assert len(changes) == 1  # one slice after the other


def test_a_worker_may_take_several_slices(homes):
    slices = homes(2)
    made = Workers.create(2, inner={"fsdp": 4})
    assert slices(made.mesh).tolist() == [[0, 0, 1, 1], [2, 2, 3, 3]]


def test_two_axes_inside(homes):
    slices = homes(4)
    made = Workers.create(2, inner={"fsdp": 2, "tensor": 2})
    assert made.mesh.shape == {"worker": 2, "fsdp": 2, "tensor": 2}
    assert [len(set(block.flat)) for block in slices(made.mesh)] == [1, 1]


@dataclasses.dataclass(frozen=True)
class Chip:
    """What JAX reads of a TPU chip to arrange it."""

    device_kind: str
    coords: tuple[int, ...]
    slice_index: int
    platform = "tpu"
    core_on_chip = 0


@pytest.mark.parametrize(
    ("kind", "shape", "slices"),
    [
        *((kind, (4, 4, 1), 2) for kind in ("TPU v5 lite", "TPU v6 lite")),
        ("TPU v6 lite", (2, 4, 1), 3),
        ("TPU v6 lite", (8, 16, 1), 1),
        ("TPU v5", (4, 4, 4), 2),
        ("TPU v5", (4, 4, 20), 1),
    ],
)
def test_every_divisor_of_a_slice_is_a_layout(kind, shape, slices):
    """Beyond 16 chips, which JAX lays out as rings, a worker's chips fill a cuboid."""
    chips = [Chip(kind, at, i) for i in range(slices) for at in np.ndindex(shape)]
    size = math.prod(shape)
    for inner in itertools.product([n for n in range(1, size + 1) if size % n == 0], repeat=2):
        if size % math.prod(inner):
            continue
        grid = workers._grid(chips, inner)
        assert grid.shape == (len(chips) // math.prod(inner), *inner)
        assert set(grid.flat) == set(chips)
        assert all(len({chip.slice_index for chip in own.flat}) == 1 for own in grid)
        sides = np.ptp([chip.coords for chip in grid[-1].flat], axis=0) + 1
        assert size <= 16 or sides.prod() == math.prod(inner)


@pytest.mark.parametrize("num", [1, 2])
def test_workers_may_be_split_over_all_devices(num):
    made = Workers.create(num, devices=jax.devices()[:2], inner={"fsdp": 2})
    x = np.arange(4.0 * num).reshape(num, 4)

    def one(_, x):
        total = collectives.max(x.sum(), made.axis)
        return total, collectives.mean(x, made.axis)[0] + collectives.index(made.axis)

    total, found = made.spmd(one)(0, made.put(x))
    assert total == x[-1].sum()
    np.testing.assert_array_equal(found, x.mean(0) + np.arange(num)[:, None])


def test_a_worker_on_two_slices_is_refused(homes):
    homes(3)
    with pytest.raises(ValueError, match=r"inner of 2 devices, with \[3\] on a slice or host"):
        Workers.create(3, devices=jax.devices()[:6], inner={"fsdp": 2})


@pytest.mark.parametrize("devices", [8, 4, 2])
def test_groups_are_the_workers_of_a_slice(homes, devices):
    homes(2)
    made = Workers.create(8, devices=jax.devices()[:devices])
    size = 16 // devices
    assert made.groups == [[*range(at, at + size)] for at in range(0, 8, size)]


def test_sums_over_groups_that_are_slices(homes):
    homes(4)
    made = Workers.create(8)
    sums = made.spmd(lambda t, x: (t, collectives.sum(x, made.axis, made.groups)))
    found = sums(0, made.put(np.arange(8, dtype=np.float32)))[1]
    assert np.asarray(found).tolist() == [6] * 4 + [22] * 4


def test_one_slice_is_one_group():
    assert Workers.create(8).groups == [[*range(8)]]


@pytest.mark.parametrize(
    ("rule", "options", "expected"),
    [
        ("lsgd", {}, {"groups": [[0, 1, 2, 3], [4, 5, 6, 7]]}),
        ("lsgd", {"groups": [[*range(8)]]}, {"groups": [[*range(8)]]}),
        ("hierarchical_sgd", {}, {"periods": {4: 4, 16: 8}}),
        ("hierarchical_sgd", {"periods": {2: 8}}, {"periods": {2: 8}}),
        ("local_sgd", {}, {}),
    ],
)
def test_hierarchical_rules_take_slices_for_their_groups(homes, rule, options, expected):
    homes(4)
    row = rules.row(rule)
    asked = row.options(**options)
    assert row.grouped(asked, Workers.create(8).groups) == asked | expected


@pytest.mark.parametrize(("size", "periods"), [(8, {16: 8}), (1, {16: 8})])
def test_one_slice_or_one_worker_on_each_is_no_hierarchy(homes, size, periods):
    homes(size)
    of = lambda rule: rules.row(rule).grouped(rules.row(rule).options(), Workers.create(8).groups)
    assert of("lsgd")["groups"] is None
    assert of("hierarchical_sgd")["periods"] == periods


@pytest.mark.parametrize("devices", [8, 1])
def test_a_run_records_the_groups_it_was_built_with(homes, devices):
    """So that it opens anywhere with a state of the same form."""
    homes(4)
    config = recipes.load("digits", "lsgd")
    built = build(config)
    groups = [[0, 1, 2, 3], [4, 5, 6, 7]]
    assert built.description["rule"]["groups"] == groups
    again = build(from_plain(built.description), jax.devices()[:devices])
    assert again.description["rule"] == built.description["rule"]
    form = lambda run: jax.tree.structure(abstract(run).opt_state)
    assert form(again) == form(built)


def test_compiler_options_reach_the_compiler():
    """As those with which TPUs sum beside the steps, which CPUs do not know."""
    workers = Workers.create(1, devices=jax.devices()[:1])
    program = workers.spmd(lambda t, x: (t, x), compiler_options={"xla_no_such_option": True})
    with pytest.raises(jax.errors.JaxRuntimeError, match="xla_no_such_option"):
        program.trace(0, np.ones(1, np.float32)).lower().compile()


def test_results_take_the_memory_of_what_is_not_used():
    """An average that is launched overwrites the last one, which its step does not look at."""
    pool = Workers.create(2, devices=jax.devices()[:2])
    launch = pool.spmd(lambda t, old, x: (t, x + 1), donate_argnums=1)
    stale = pool.put(np.zeros((2, 1000), np.float32))
    memory = launch.lower(0, stale, stale).compile().memory_analysis()
    assert memory.alias_size_in_bytes == 4 * 1000


@pytest.mark.parametrize("devices", [1, 2, 4])
def test_spmd_takes_python_numbers_and_no_per_worker_arguments(devices):
    made = Workers.create(4, devices=jax.devices()[:devices])
    shared, (constant, index) = made.spmd(lambda t: (2, (1.5, t + collectives.index(made.axis))))(
        10
    )
    assert (shared, constant.tolist(), index.tolist()) == (2, [1.5] * 4, [10, 11, 12, 13])
