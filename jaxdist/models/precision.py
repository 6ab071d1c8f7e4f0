"""Layers that compute in another type than that of their parameters."""

from typing import Any

import jax
import jax.numpy as jnp
from flax import nnx

from jaxdist.trees import is_real, wide

PRECISIONS = {"float32": None, "bf16": jnp.bfloat16}
"""What a run's layers may compute in, by name; None for the type of the parameters."""

_NORMS = (nnx.BatchNorm, nnx.LayerNorm, nnx.RMSNorm, nnx.GroupNorm, nnx.InstanceNorm)


def compute_in(module: nnx.Module, dtype: Any) -> None:
    """Lets the layers of a module compute in `dtype`, by NNX's own attribute of that name.

    Their parameters keep their type. Norms compute in float32, with their statistics, and give what
    comes of it in `dtype`.

    Raises:
        ValueError: if it has no layer with that attribute.
    """
    typed = [each for _, each in nnx.iter_modules(module) if hasattr(each, "dtype")]
    if not typed:
        raise ValueError(f"dtype={jnp.dtype(dtype).name}: allowed are models of NNX's layers")
    for layer in typed:
        layer.dtype = dtype
        if isinstance(layer, _NORMS):
            layer.promote_dtype = _promote


def widened(tree: Any) -> Any:
    """The tree with its real numbers in float32 or wider."""
    return jax.tree.map(lambda x: wide(jnp.asarray(x)) if is_real(x) else x, tree)


def _promote(arrays, /, *, dtype=None, inexact=True):
    """What a norm computes with, in float32 or wider; `dtype` is that of the result."""
    del dtype, inexact
    return tuple(None if x is None else wide(jnp.asarray(x)) for x in arrays)
