"""Which leaves of a model's tree are measured, and how the others pass through compiled code."""

import dataclasses
import functools
from typing import Any

import jax
import jax.numpy as jnp

from jaxdist import _equinox
from jaxdist.trees import Tree


@functools.partial(
    jax.tree_util.register_dataclass, data_fields=["arrays"], meta_fields=["static", "structure"]
)
@dataclasses.dataclass(frozen=True)
class Fixed:
    """The leaves of a tree that are not measured, as an argument of compiled code.

    Attributes:
        arrays: for each leaf, the leaf if it is fixed and can be traced, else None.
        static: for each leaf, the leaf if it is part of the program, else None.
        structure: the tree's structure.
    """

    arrays: tuple[Any, ...]
    static: tuple[Any, ...]
    structure: Any

    def merge(self, params: Tree = None) -> Tree:
        """The whole tree, with the measured leaves taken from `params`."""
        given = iter(jax.tree.leaves(params))
        fixed = (b if a is None else a for a, b in zip(self.arrays, self.static, strict=True))
        return self.structure.unflatten([next(given) if x is None else x for x in fixed])


def split(tree: Tree) -> tuple[Tree, Fixed]:
    """The tree with None in place of all but its floating-point parameters, and the other leaves.

    A Python float is a parameter, except in an Equinox module, where it is a setting such as a
    dropout rate. Complex leaves count as parameters, so that they are reported and not ignored.

    Example:
        >>> params, fixed = split({"w": jnp.ones(1), "layers": 2})
        >>> params["layers"], fixed.merge(params)["layers"]
        (None, 2)
    """
    leaves, structure = jax.tree.flatten(tree)
    params, arrays, static = [], [], []
    for leaf, setting in zip(leaves, _equinox.in_module(tree), strict=True):
        x = jnp.asarray(leaf) if isinstance(leaf, float | complex) and not setting else leaf
        varies = _is_array(x) and jnp.issubdtype(x.dtype, jnp.inexact)
        params.append(x if varies else None)
        arrays.append(x if _is_array(x) and not varies else None)
        static.append(None if _is_array(x) else x)
    return structure.unflatten(params), Fixed(tuple(arrays), tuple(static), structure)


def measured(tree: Tree) -> Tree:
    """The tree with None in place of all but its floating-point parameters."""
    return split(tree)[0]


def hold(tree: Tree) -> Fixed:
    """A whole tree as fixed leaves. Python numbers are traced, except in an Equinox module."""
    leaves, structure = jax.tree.flatten(tree)
    pairs = [
        (x, None) if _is_array(x) or (isinstance(x, int | float | complex) and not setting)
        else (None, x)
        for x, setting in zip(leaves, _equinox.in_module(tree), strict=True)
    ]  # fmt: skip
    return Fixed(tuple(a for a, _ in pairs), tuple(b for _, b in pairs), structure)


def unboxed_paths(tree: Tree) -> list[tuple[Any, ...]]:
    """The path of each leaf, without the `.value` that `nnx.Param` and `nn.Partitioned` add."""

    def is_box(node: Any) -> bool:
        if not hasattr(type(node), "unbox") and not hasattr(type(node), "get_metadata"):
            return False
        return len(jax.tree.leaves(node)) == 1

    return [path for path, _ in jax.tree.leaves_with_path(tree, is_leaf=is_box)]


def _is_array(x: Any) -> bool:
    return hasattr(x, "dtype") and hasattr(x, "shape") and not isinstance(x, type)
