"""Which parameters are matrices, embeddings or the head, judged by their paths.

Shapes alone cannot tell: in a scanned model a bias has two axes and a kernel has three.
"""

import re
from collections.abc import Sequence
from typing import Any

import jax
import jax.numpy as jnp

from jaxdist.trees import path_name

_VECTOR = re.compile(r"(.*_)?(bias|scale)|b|beta|gamma|offset")
_NORM = re.compile(r".*norm_?\d*|ln(_?\d+|_f)?")
_EMBEDDING = re.compile(r".*embed.*|positions|types|wte|wpe")
_HEAD = re.compile(r"(lm_)?head|heads|classifier|tagger|span")


def names(path: Sequence[Any]) -> list[str]:
    """The names along a leaf's path in lower case, without the `value` of Flax's boxes."""
    found = [path_name((key,)).lower() for key in path]
    return found[:-1] if path and path[-1] == jax.tree_util.GetAttrKey("value") else found


def layer_axes(path: Sequence[Any]) -> int:
    """The number of leading axes along which the leaf stacks the layers of a scanned model."""
    return names(path).count("stacked")


def is_matrix(path: Sequence[Any], x: Any) -> bool:
    """Whether the leaf is a kernel or an embedding table, and not a bias or part of a norm."""
    *_, layer, name = "", "", *names(path)
    vector = _VECTOR.fullmatch(name) or _NORM.fullmatch(name) or _NORM.fullmatch(layer)
    return jnp.ndim(x) - layer_axes(path) >= 2 and not vector


def is_hidden_matrix(path: Sequence[Any], x: Any) -> bool:
    """Whether the leaf is a matrix that belongs to neither an embedding nor the head."""
    outer = (_EMBEDDING.fullmatch(name) or _HEAD.fullmatch(name) for name in names(path))
    return is_matrix(path, x) and not any(outer)


def matrices(params: Any) -> Any:
    """A mask for weight decay: True for kernels and embeddings, False for norms and biases.

    A leaf is a matrix if it has at least two axes per layer, its name is not that of a bias or a
    scale, and its layer is not named as a norm (`norm1`, `LayerNorm_0`, `ln_f`).

    Example:
        >>> import jax.numpy as jnp
        >>> scanned = {"up": {"kernel": jnp.ones((2, 4, 8)), "bias": jnp.ones((2, 8))}}
        >>> matrices(scanned)
        {'up': {'bias': False, 'kernel': True}}
    """
    return jax.tree_util.tree_map_with_path(is_matrix, params)
