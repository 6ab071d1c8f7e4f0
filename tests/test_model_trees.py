"""`stacked`, `Workers` and `communicate` with the parameter trees of model libraries."""

import dataclasses
from typing import Any, NamedTuple

import equinox as eqx
import flax
import flax.linen as nn
import jax
import numpy as np
import optax
import pytest
from flax import nnx

from jaxdist import Workers, rules, stacked

P = jax.sharding.PartitionSpec


class Pair(NamedTuple):
    first: Any
    second: Any


@jax.tree_util.register_dataclass
@dataclasses.dataclass
class Record:
    kernel: Any


class Net(eqx.Module):
    kernel: Any
    bias: Any = None
    activation: Any = jax.nn.relu
    dropout: Any = dataclasses.field(default_factory=lambda: eqx.nn.Dropout(0.5, inference=True))

    def __call__(self, x):
        return self.dropout(self.activation(x * self.kernel))


def tree(value):
    """Every kind of container, each around one array of this value."""
    x = np.asarray(value, np.float32)
    return [
        Net(x),
        nnx.State({"layers": {0: nnx.Param(x)}}),
        flax.core.freeze({"kernel": nn.Partitioned(x, ())}),
        Pair((x,), None),
        {(1, 2): Record(x)},
    ]


def check(found, value):
    assert jax.tree.structure(found) == jax.tree.structure(tree(value))
    for a, b in zip(jax.tree.leaves(found), jax.tree.leaves(tree(value)), strict=True):
        if isinstance(b, np.ndarray):
            np.testing.assert_array_equal(np.asarray(a), b, strict=True)
        else:
            assert (type(a), a) == (type(b), b)


def test_stacked_keeps_the_containers_and_what_is_not_an_array():
    both = stacked.stack([tree(1), tree(3)])
    check(both, [1, 3])
    check(stacked.replicate(tree(1), 2), [1, 1])
    check(stacked.unstack(both)[1], 3)
    check(stacked.worker(both, 0), 1)
    check(stacked.mean(both), 2)
    check(stacked.typical(both), 2)
    check(stacked.resize(both, 3), [1, 3, 2])
    check(stacked.resize(both, 3, tree(7)), [1, 3, 7])
    assert stacked.num_workers(both) == 2
    assert stacked.finite(both).tolist() == [True, True]
    assert stacked.consensus_distance(both) == pytest.approx(5**0.5)


@pytest.mark.parametrize("devices", [1, 2])
def test_workers_place_and_sync_whole_models(devices):
    workers = Workers.create(2, devices=jax.devices()[:devices])
    tx = rules.compose(optax.sgd(0.1), "local_sgd", workers.axis, period=1)

    both = workers.put(tree([-1, 5]))
    assert both[0].kernel.sharding == workers.shardings(both)[0].kernel == workers.sharding
    check(workers.put_shared(tree(9)), 9)
    arrays, static = eqx.partition(both, eqx.is_array)

    def sync(shared, arrays):
        model = eqx.combine(arrays, static)
        synced, _ = rules.communicate(tx, tx.init(arrays), model, step=0)
        return shared, (eqx.filter(synced, eqx.is_array), model[0](2.0))

    _, (synced, outputs) = workers.spmd(sync)(0, arrays)
    check(eqx.combine(synced, static), [2, 2])
    assert outputs.tolist() == [0, 10]
    with pytest.raises(ValueError, match=r"kernel of shape \[3\]"):
        workers.put(tree([1, 2, 3]))


KERNEL, SPEC = np.zeros((1, 2, 8)), P("tensor", None)  # by default the longer axis is sharded
BOXED = {"kernel": nn.Partitioned(KERNEL, ("tensor", None))}
STATE = nnx.State({"kernel": nnx.Param(KERNEL)})


@pytest.mark.parametrize(
    ("params", "specs"),
    [
        (BOXED, nn.get_partition_spec(BOXED)),
        (BOXED, lambda path: SPEC if path.endswith("kernel") else None),
        (STATE, {"kernel": SPEC}),
        (STATE, jax.tree.map(lambda _: SPEC, STATE)),
        ({"kernel": KERNEL}, jax.tree.map(lambda _: SPEC, STATE)),
        (Net(KERNEL), jax.tree.map(lambda _: SPEC, eqx.filter(Net(KERNEL), eqx.is_array))),
        ({3: [Record(KERNEL)]}, {3: [Record(SPEC)]}),
    ],
)
def test_specs_reach_parameters_and_their_momentum(params, specs):
    workers = Workers.create(1, devices=jax.devices()[:2], inner={"tensor": 2}, specs=specs)
    found = jax.tree.leaves(workers.shardings((params, optax.TraceState(params))))
    assert [sharding.spec for sharding in found] == [P("worker", *SPEC)] * 2
