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
    module = getattr(sys.modules.get("equinox"), "Module", None)
    if module is None:
        return tree
    leaf = lambda x: x if hasattr(x, "shape") and hasattr(x, "dtype") else _Static(x, type(x))
    is_module = lambda x: isinstance(x, module)
    node = lambda x: jax.tree.map(leaf, x) if is_module(x) else x
    return jax.tree.map(node, tree, is_leaf=is_module)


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


def filtered(fn: Callable) -> Callable:
    """Lets a function of trees of arrays take and return Equinox modules."""

    @functools.wraps(fn)
    def call(*args, **kwargs):
        args, kwargs = hide((args, kwargs))
        return show(fn(*args, **kwargs))

    return call


class Program:
    """A jitted function that can also be called with whole Equinox modules.

    Arguments that are all arrays go straight to the jitted function, whose attributes (`lower`,
    `trace`) are those of this object.

    Args:
        fn: the function to compile.
        compile: turns it into a jitted function.
    """

    def __init__(self, fn: Callable, compile: Callable[[Callable], Callable]):
        self._jitted = compile(fn)
        self._filtered = filtered(compile(lambda *args: hide(fn(*show(args)))))
        self._has_modules = False
        functools.update_wrapper(self, self._jitted, updated=())

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        if not self._has_modules:
            try:
                return self._jitted(*args, **kwargs)
            except (TypeError, ValueError):  # looking for modules first would slow every step
                if len(jax.tree.leaves(hide(args))) == len(jax.tree.leaves(args)):
                    raise
                self._has_modules = True
        return self._filtered(*args, **kwargs)

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_jitted"), name)


def _is_static(x: Any) -> bool:
    return isinstance(x, _Static)
