"""Which published tensors make up each of our parameters, and how their axes are arranged."""

import re
from collections.abc import Mapping
from typing import Any, NamedTuple

import jax
import numpy as np

from jaxdist.pretrained.families import Family
from jaxdist.trees import path_name

ROOT = "params/"


class Link(NamedTuple):
    """One of our parameters as published tensors.

    Attributes:
        names: the tensors, without the family's prefix: one, or one per block of a scan.
        shape: the shape of each, as published.
        is_stacked: whether the parameter stacks them along a first axis.
        is_head: whether their names never have the prefix.
        is_transposed: whether they are stored [out, in].
        order: for a fused query-key-value layer whose columns differ from ours, the published order
            of its groups: (3, heads) or (heads, 3).
    """

    names: tuple[str, ...]
    shape: tuple[int, ...]
    is_stacked: bool
    is_head: bool
    is_transposed: bool
    order: tuple[int, int] | None

    def ours(self, tensor: np.ndarray) -> np.ndarray:
        """A published tensor in our arrangement."""
        tensor = tensor.T if self.is_transposed else tensor
        return tensor if self.order is None else _swapped(tensor, *self.order)

    def theirs(self, x: np.ndarray) -> np.ndarray:
        """The inverse of `ours`."""
        x = x if self.order is None else _swapped(x, *self.order[::-1])
        return x.T if self.is_transposed else x


def named(params: Any) -> dict[str, Any]:
    """The leaves of a parameter tree by their names, as "params/embed/embedding"."""
    return {ROOT + path_name(path): x for path, x in jax.tree.leaves_with_path(params)}


def links(family: Family, leaves: Mapping[str, Any], heads: int) -> dict[str, Link]:
    """The link of each parameter.

    Args:
        family: the published architecture.
        leaves: our parameters or their shapes, from `named`.
        heads: the number of attention heads.

    Raises:
        ValueError: if the architecture has no counterpart of one.
    """
    return {name: _link(family, name, tuple(x.shape), heads) for name, x in leaves.items()}


def _link(family: Family, name: str, shape: tuple[int, ...], heads: int) -> Link:
    parts = re.fullmatch(rf"{ROOT}(?:blocks/(stacked|\d+)/)?(\w+)/(\w+)", name)
    block, layer, leaf = parts.groups() if parts else (None, "", "")
    table = family.block if block else {**family.body, **family.heads}
    if layer not in table:
        raise ValueError(f"the architecture has no counterpart of the parameter {name}")
    tensor = f"{table[layer]}.{'bias' if leaf == 'bias' else 'weight'}"
    is_stacked = block == "stacked"
    blocks, shape = (range(shape[0]), shape[1:]) if is_stacked else ([block], shape)
    names = tuple(f"{family.blocks}.{i}.{tensor}" if block else tensor for i in blocks)
    is_transposed = leaf == "kernel" and (family.is_transposed or not block)
    order = {"qkv_by_head": (3, heads), "qkv": (heads, 3)}.get(layer)
    return Link(
        names,
        shape[::-1] if is_transposed else shape,
        is_stacked,
        not block and layer in family.heads,
        is_transposed,
        None if layer == family.fused else order,
    )


def _swapped(x: np.ndarray, outer: int, inner: int) -> np.ndarray:
    """Columns ordered [outer, inner, D] as [inner, outer, D]."""
    return x.reshape(*x.shape[:-1], outer, inner, -1).swapaxes(-3, -2).reshape(x.shape)


def canonical(family: Family, name: str) -> str:
    """A stored name without the prefix, and with today's names for a norm's parameters."""
    name = re.sub(r"(?<=LayerNorm\.)gamma$", "weight", name.removeprefix(family.prefix))
    return re.sub(r"(?<=LayerNorm\.)beta$", "bias", name)
