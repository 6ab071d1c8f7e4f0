"""Equinox modules in trees: their leaves that are not arrays pass through unchanged.

A module's activation functions, dropout rates and flags are pytree leaves, which Equinox treats as
static by convention. This module never imports Equinox: a program that has a module already has.
"""

import dataclasses
import functools
import sys
from collections.abc import Callable
from typing import Any

import jax

Tree = Any


@jax.tree_util.register_static
@dataclasses.dataclass(frozen=True)
class _Static:
    value: Any
    kind: type  # True, 1 and 1.0 are equal, but must not share a compiled program


def hide(tree: Tree) -> Tree:
    """Moves the non-array leaves of Equinox modules into the tree's structure."""
    if "equinox" not in sys.modules:
        return tree
    leaf = lambda x: x if hasattr(x, "shape") and hasattr(x, "dtype") else _Static(x, type(x))
    node = lambda x: jax.tree.map(leaf, x) if _is_module(x) else x
    return jax.tree.map(node, tree, is_leaf=_is_module)


def show(tree: Tree) -> Tree:
    """The inverse of `hide`."""
    if "equinox" not in sys.modules:
        return tree
    return jax.tree.map(lambda x: x.value if _is_static(x) else x, tree, is_leaf=_is_static)


def arrays(tree: Tree) -> Tree:
    """The tree with None for the non-array leaves of Equinox modules, as `equinox.filter` gives."""
    return jax.tree.map(lambda x: None if _is_static(x) else x, hide(tree), is_leaf=_is_static)


def with_arrays(tree: Tree, new: Tree) -> Tree:
    """`tree` with its arrays replaced by those of `new`, which is structured as `arrays(tree)`."""
    choose = lambda old, x: old.value if _is_static(old) else x
    return jax.tree.map(choose, hide(tree), new, is_leaf=_is_static)


def in_module(tree: Tree) -> list[bool]:
    """For each leaf, whether an Equinox module holds it."""
    nodes = jax.tree.leaves(tree, is_leaf=_is_module)
    return [_is_module(node) for node in nodes for _ in jax.tree.leaves(node)]


def filtered(fn: Callable) -> Callable:
    """Lets a function of trees of arrays take and return Equinox modules."""

    @functools.wraps(fn)
    def call(*args, **kwargs):
        args, kwargs = hide((args, kwargs))
        return show(fn(*args, **kwargs))

    return call


def _is_module(x: Any) -> bool:
    return isinstance(x, getattr(sys.modules.get("equinox"), "Module", ()))


def _is_static(x: Any) -> bool:
    return isinstance(x, _Static)
