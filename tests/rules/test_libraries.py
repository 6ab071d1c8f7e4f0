"""Rules with the parameter trees of model libraries, and with tools for optimizer states."""

import dataclasses
from typing import Any, NamedTuple

import chex
import equinox as eqx
import flax
import jax
import jax.numpy as jnp
import optax
import orbax.checkpoint as ocp
import pytest
from flax import linen, nnx

from jaxdist import rules
from tests.rules import cases


class Fields(NamedTuple):
    metrics: Any
    center: Any


@jax.tree_util.register_dataclass
@dataclasses.dataclass
class Layer:
    kernel: Any
    bias: Any


TREES = {
    "nnx": lambda a, b: nnx.State({"a": nnx.Param(a), "b": nnx.Param(b)}),
    "frozen": lambda a, b: flax.core.freeze({"a": linen.Partitioned(a, ("x", None)), "b": b}),
    "equinox": lambda a, b: eqx.filter(eqx.nn.MLP(2, 2, 2, 0, key=jax.random.key(0)), eqx.is_array),
    "named tuple": Fields,
    "dataclass": Layer,
    "sequences": lambda a, b: [a, (b, None)],
    "other keys": lambda a, b: {1: a, 2: {(0, "b"): b}},
}


def params_of(kind):
    return TREES[kind](jnp.ones((2, 2)), jnp.ones(2))


def traced(tx, params, state):
    """The shapes of the updates and of the state after a step."""
    step = lambda _: tx.update(optax.tree.scale(2, params), state, params, **cases.extra(params))
    return jax.eval_shape(jax.vmap(step, axis_name="w"), jnp.zeros(cases.W))


@pytest.mark.parametrize("kind", TREES)
def test_labels_can_be_a_tree_like_the_parameters(kind):
    params = params_of(kind)
    labels = jax.tree.structure(params).unflatten([1, 0])
    tx = rules.streaming_diloco("w", fragments=2, labels=labels)
    updates, state = traced(tx, params, tx.init(params))
    assert jax.tree.structure(updates) == jax.tree.structure(params)
    assert [[x.shape[1:] for x in jax.tree.leaves(s)] for s in state.outer] == [[(2,)], [(2, 2)]]


def test_fields_of_parameters_are_not_taken_for_those_of_a_rule():
    state = rules.compose(optax.adam(0.1), "diloco", "w").init(params_of("named tuple"))
    assert list(rules.metrics(state)) == ["anchor_distance"]
    assert rules.center(state) is None


def test_optax_maps_the_parameters_of_cumulative_fragments():
    tx = rules.streaming_diloco("w", fragments=2, split="cumulative")
    state = optax.tree.map_params(tx, lambda x: x + 1, tx.init([jnp.ones(1), jnp.ones(1)]))
    assert [x.item() for x in state.anchor] == [2, 2]
    assert state.count == 0


@pytest.mark.parametrize(("rule", "reset"), [("sgp", False), ("diloco", True)])
def test_a_state_that_optax_cast_still_takes_steps(rule, reset):
    tx, params = rules.compose(optax.adam(0.1), rule, "w", reset_inner=reset), jnp.ones(2)
    state = optax.tree.cast(tx.init(params), jnp.float32)
    assert traced(tx, params, state)[0].shape == (cases.W, 2)


def test_a_count_cast_to_half_precision_is_reported():
    tx, params = rules.local_sgd("w"), jnp.ones(2)
    with pytest.warns(UserWarning, match="count was cast to bfloat16"):
        traced(tx, params, optax.tree.cast(tx.init(params), jnp.bfloat16))


@pytest.mark.slow
def test_states_survive_flax_equinox_and_orbax(tmp_path):
    names = ["streaming_diloco", "easgd, shares", "lgrawa, int8", "choco, neighbour"]
    states = jax.tree.map(jnp.asarray, [cases.calls()[1][name] for name in names])
    empty = [cases.begin()[name] for name in names]
    restored = flax.serialization.from_bytes(empty, flax.serialization.to_bytes(states))
    chex.assert_trees_all_equal(restored, states)
    eqx.tree_serialise_leaves(tmp_path / "states.eqx", states)
    chex.assert_trees_all_equal(eqx.tree_deserialise_leaves(tmp_path / "states.eqx", empty), states)
    with ocp.StandardCheckpointer() as checkpointer:
        checkpointer.save(tmp_path / "orbax", states)
        checkpointer.wait_until_finished()
        chex.assert_trees_all_equal(checkpointer.restore(tmp_path / "orbax", empty), states)
