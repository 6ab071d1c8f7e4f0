"""What the rules in an optimizer state report and keep."""

import warnings
from collections.abc import Mapping
from typing import Any

import jax
import numpy as np
import optax

from jaxdist.rules import agreement, diagnostics
from jaxdist.rules.order import check_order, is_rule
from jaxdist.trees import path_name


def metrics(state: optax.OptState) -> dict[str, jax.Array]:
    """What the rules in an optimizer state report of their last sync.

    Args:
        state: the state of a chain, of one worker or stacked.

    Returns:
        Arrays by name, as "weight", "center_distance", "leader"; of a tree, one for each leaf, as
        "weight/dense/kernel". Zeros (or a leader of -1) before the first sync. What a second rule
        of the chain has under the same name is "weight (2)".

    Warns:
        UserWarning: if a transformation comes after a rule, or `optax.MultiSteps` is around one.
            For a stacked state outside `jit`, also if the GRAWA weights have concentrated on a few
            workers, if workers started from different parameters and the rule cannot bring them
            together, or if they add the same DP-SGD noise. These checks are skipped for states that
            span several hosts.
    """
    check_order(state)
    values = {}
    for tree in _fields(state, "metrics"):
        for path, value in jax.tree_util.tree_leaves_with_path(tree):
            name, number = path_name(path), 1
            while (unique := name if number == 1 else f"{name} ({number})") in values:
                number += 1
            values[unique] = value
    if _on_this_host(values) and _is_stacked(state):
        for problem in diagnostics.problems(values):
            warnings.warn(problem, stacklevel=2)
    stacked = [r for r in _rules(state) if _on_this_host(r) and np.ndim(r.count) == 1]
    if any(map(agreement.started_apart, stacked)):
        warnings.warn(agreement.DIFFERENT_STARTS, stacklevel=2)
    is_private = lambda x: isinstance(x, optax.contrib.DifferentiallyPrivateAggregateState)
    keys = [x.rng_key for x in jax.tree.leaves(state, is_leaf=is_private) if is_private(x)]
    if _on_this_host(keys) and any(map(diagnostics.shares_noise, keys)):
        warnings.warn(diagnostics.SAME_NOISE, stacklevel=2)
    return values


def center(state: optax.OptState) -> optax.Params | None:
    """The centre that a rule in an optimizer state keeps, or None.

    EASGD's has a memory; that of MGRAWA and LGRAWA is the weighted mean of the last sync, and kept
    only with prox > 0.
    """
    return next((c for c in _fields(state, "center") if jax.tree.leaves(c)), None)


def _on_this_host(tree: Any) -> bool:
    """Whether all values can be read here: none is traced, described or on another host."""
    return all(
        isinstance(x, np.ndarray | np.generic)
        or (
            isinstance(x, jax.Array)
            and not isinstance(x, jax.core.Tracer)
            and x.is_fully_addressable
        )
        for x in jax.tree.leaves(tree)
    )


def _is_stacked(state: Any) -> bool:
    return any(np.ndim(rule.count) == 1 for rule in _rules(state))


def _rules(state: Any) -> list[Any]:
    """The states of rules, but no parameter trees that happen to have fields of the same names."""
    found = filter(is_rule, jax.tree.leaves(state, is_leaf=is_rule))
    return [rule for rule in found if isinstance(rule.metrics, Mapping)]


def _fields(state: Any, name: str) -> list[Any]:
    return [getattr(rule, name) for rule in _rules(state) if name in rule._fields]
