"""Reads runs of jaxdist 0.1.0 (format 1) in today's terms, in memory only.

Where 0.2.0 changed what a default computes, an option selects the earlier behaviour, and `pinned`
adds that option to the run's configuration. The configuration is saved with every later
checkpoint, so the run keeps its behaviour for good. Where only the layout of a rule's state
changed, `stored_state` describes the old layout and `current_state` converts it.
"""

import itertools
import math
import re
from collections.abc import Mapping
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import optax
from jax.sharding import NamedSharding, PartitionSpec

from jaxdist.rules.choco import ChocoState
from jaxdist.rules.fragments import cumulative_cuts
from jaxdist.rules.outer import OuterState
from jaxdist.rules.streaming import StreamingState
from jaxdist.training.state import TrainState

PINNED = {
    ("rule", "ad_psgd"): {"pairing": "circle"},
    ("rule", "noloco"): {"pairing": "circle"},
    ("rule", "streaming_diloco"): {"split": "cumulative"},
    ("model", "transformer"): {"qkv_layout": "concatenated"},
}
"""For each component and factory, the options that select what 0.1.0 computed."""

_PAIRS = re.compile(r"\brandom_pairs\b(?:\s*\(([^()]*)\))?")


def pinned(config: Mapping[str, Any]) -> dict[str, Any]:
    """A run's description with the options that select what 0.1.0 computed.

    Example:
        >>> pinned({"rule": {"factory": "dpsgd", "topology": "random_pairs(seed=1)"}})
        {'rule': {'factory': 'dpsgd', 'topology': "random_pairs(pairing='circle', seed=1)"}}
    """
    result = dict(config)
    for slot in ("rule", "model"):
        if isinstance(part := config.get(slot), Mapping):
            result[slot] = {**part, **PINNED.get((slot, str(part.get("factory"))), {})}
            if isinstance(topology := part.get("topology"), str):
                result[slot]["topology"] = _PAIRS.sub(_with_circle, topology)
    return result


def _with_circle(call: re.Match[str]) -> str:
    options = (call[1] or "").strip()
    if "pairing" in options:
        return call[0]
    return f"random_pairs(pairing='circle'{', ' * bool(options)}{options})"


def options_to_pass(rule: str, params: Any) -> list[str]:
    """What a run that is assembled in Python must pass to continue as 0.1.0 would have."""
    factories = [("rule", rule)]
    if "qkv_by_head" in str(jax.tree.structure(params)):
        factories.append(("model", "transformer"))
    return [
        f"{key[1]}({name}={value!r})"
        for key in factories
        for name, value in PINNED.get(key, {}).items()
    ]


class _StreamingByFragment(NamedTuple):
    """`StreamingState` of format 1, in which a fragment is a list of leaves, not a masked tree."""

    count: Any
    anchor: list[list[Any]]
    gradient: list[list[Any]]
    outer: list[Any]
    metrics: dict[str, Any]
    memory: list[Any]


def stored_state(template: TrainState) -> TrainState:
    """The shapes, types and shardings with which format 1 stored a state like `template`."""

    def one(state: Any) -> Any:
        if isinstance(state, OuterState):
            metrics = state.metrics | {"outer_step": state.metrics["anchor_distance"]}
            return state._replace(metrics=metrics)
        if isinstance(state, StreamingState):
            return _by_fragment(state)
        if _has_neighbour_copies(state, template.params):
            known, mixed, memory = (jax.tree.map(_stacked, *each) for each in _copies(state))
            return state._replace(known=known, mixed=mixed, memory=memory)
        return state

    return template._replace(opt_state=jax.tree.map(one, template.opt_state, is_leaf=_changed))


def current_state(stored: TrainState, template: TrainState) -> TrainState:
    """Converts a state that was restored as `stored_state(template)` to the form of `template`."""

    def one(like: Any, old: Any) -> Any:
        if isinstance(like, OuterState):
            return old._replace(metrics={name: old.metrics[name] for name in like.metrics})
        if isinstance(like, StreamingState):
            merged = [jnp.ones(x.shape, bool) for x in like.merged]  # 0.1.0 skipped no turn
            return jax.tree.structure(like).unflatten(jax.tree.leaves((old, merged)))
        if _has_neighbour_copies(like, template.params):
            slot = lambda tree, i: jax.tree.map(lambda x: x[:, i], tree)
            slots = range(len(like.known))
            known, mixed, memory = ([slot(each, i) for i in slots] for each in _copies(old))
            return old._replace(known=known, mixed=mixed, memory=memory)
        return old

    like = template.opt_state
    if not any(map(_changed, jax.tree.leaves(like, is_leaf=_changed))):
        return stored
    convert = lambda old: jax.tree.map(one, like, old, is_leaf=_changed)
    places = jax.tree.map(lambda x: x.sharding, like)
    return stored._replace(opt_state=jax.jit(convert, out_shardings=places)(stored.opt_state))


def _changed(node: Any) -> bool:
    return isinstance(node, OuterState | StreamingState | ChocoState)


def _by_fragment(state: StreamingState) -> _StreamingByFragment:
    sizes = [math.prod(x.shape[1:]) for x in jax.tree.leaves(state.anchor)]
    cuts = cumulative_cuts(sizes, len(state.merged))
    cut = lambda tree: [jax.tree.leaves(tree)[a:b] for a, b in itertools.pairwise(cuts)]
    structure = lambda tree: jax.tree.structure(tree, lambda x: isinstance(x, optax.MaskedNode))
    is_part = lambda node: structure(node) == structure(state.anchor)
    as_list = lambda node: jax.tree.leaves(node) if is_part(node) else node
    outer, memory = jax.tree.map(as_list, (state.outer, state.memory), is_leaf=is_part)
    anchor, gradient = cut(state.anchor), cut(state.gradient)
    return _StreamingByFragment(state.count, anchor, gradient, outer, state.metrics, memory)


def _has_neighbour_copies(state: Any, params: Any) -> bool:
    """Whether it is the state of `choco(copies="neighbour")`: a list of trees like `params`."""
    return isinstance(state, ChocoState) and (
        jax.tree.structure(state.known) != jax.tree.structure(params)
    )


def _copies(state: ChocoState) -> tuple[Any, Any, Any]:
    return state.known, state.mixed, state.memory


def _stacked(*copies: jax.ShapeDtypeStruct) -> jax.ShapeDtypeStruct:
    """The copies `[W, ...]` of one leaf as the single array `[W, C, ...]` of format 1."""
    first = copies[0]
    workers, *rest = first.sharding.spec or (None,)
    place = NamedSharding(first.sharding.mesh, PartitionSpec(workers, None, *rest))
    shape = (first.shape[0], len(copies), *first.shape[1:])
    return jax.ShapeDtypeStruct(shape, first.dtype, sharding=place)
