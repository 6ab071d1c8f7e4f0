"""Causal attention, by cuDNN's fused kernels where the device has them."""

import functools
import math
from collections.abc import Callable, Sequence
from typing import Any, Literal

import jax
import jax.numpy as jnp
from jax.sharding import PartitionSpec

from jaxdist.axes import inside

SCOPE = "causal_attention"
"""The name of its operations in compiled programs."""

_FUSED = "__cudnn$fmha"
_LARGEST = 128  # numbers of a head that the kernels take on every GPU


def causal_attention(
    q: jax.Array, k: jax.Array, v: jax.Array, segments: jax.Array | None = None
) -> jax.Array:
    """softmax(q k^T / sqrt(D) + mask) v, where a place sees itself and those before it.

    The softmax is in float32. On CUDA devices, in bfloat16 or float16, cuDNN computes it without
    holding the T x T weights; elsewhere XLA does, with them. Where a worker lies on several
    devices, cuDNN has a part of the examples on each, along an axis "tensor" of the heads: they
    must divide into so many, and there must be one worker a device.

    Args:
        q: queries `[B, T, heads, D]`.
        k: keys `[B, T, K, D]`, where K divides the heads.
        v: values, shaped like the keys.
        segments: integers `[B, T]`; a position attends only to its own segment.

    Returns:
        `[B, T, heads, D]`.

    Example:
        >>> x = jnp.arange(3.0).reshape(1, 3, 1, 1)
        >>> causal_attention(0 * x, 0 * x, x).ravel().tolist()  # means of what was there before
        [0.0, 0.5, 1.0]
    """
    mesh = jax.sharding.get_abstract_mesh()
    split = math.prod(n for name, n in mesh.shape.items() if name not in mesh.manual_axes)
    names, device = tuple(inside()), getattr(mesh, "abstract_device", None)
    heads = mesh.shape.get("tensor", 1) if "tensor" in names else 1
    which = implementation(device or jax.local_devices()[0], q.dtype, q.shape[-1])
    if split > 1 and (not names or len(q) % (split // heads) or q.shape[2] % heads):
        which = "xla"  # JAX cannot partition the kernels over axes that are not manual

    mask = None
    if segments is not None:
        which, mask = "xla", segments[:, None, :, None] == segments[:, None, None, :]

    def attend(q, k, v):
        return jax.nn.dot_product_attention(
            q, k, v, mask=mask, is_causal=True, implementation=which
        )

    with jax.named_scope(SCOPE):
        return attend(q, k, v) if which == "xla" or split == 1 else _split(attend, names)(q, k, v)


def implementation(device: Any, dtype: Any, head_size: int) -> Literal["cudnn", "xla"]:
    """What computes attention on a device.

    Args:
        device: a `jax.Device`, or a description of one with `platform` and `device_kind`.
        dtype: of queries, keys and values.
        head_size: D.

    Example:
        >>> implementation(jax.devices("cpu")[0], jnp.bfloat16, 64)
        'xla'
    """
    is_cuda = device.platform in ("gpu", "cuda") and "NVIDIA" in device.device_kind
    is_old = float(getattr(device, "compute_capability", None) or 9) < 8
    is_half = jnp.dtype(dtype) in (jnp.bfloat16, jnp.float16)
    fits = head_size <= _LARGEST and head_size % 8 == 0
    return "cudnn" if is_cuda and is_half and fits and not is_old else "xla"


def _split(attend: Callable[..., jax.Array], names: Sequence[str]) -> Callable[..., jax.Array]:
    """`attend` of each device's own examples and heads, along axes of the mesh inside a worker.

    The gradient calls it again: JAX 0.10 cannot hand what is kept for it from one such part of a
    program to another.
    """
    examples = tuple(name for name in names if name != "tensor")
    spec = PartitionSpec(examples or None, None, "tensor" if "tensor" in names else None)
    on_each = functools.partial(jax.shard_map, in_specs=spec, out_specs=spec, axis_names={*names})

    @jax.custom_vjp
    def each(q, k, v):
        return on_each(attend)(q, k, v)

    def backward(inputs, cotangent):
        pull = lambda q, k, v, cotangent: jax.vjp(attend, q, k, v)[1](cotangent)
        return on_each(pull)(*inputs, cotangent)

    each.defvjp(lambda *inputs: (each(*inputs), inputs), backward)
    return each


def used(hlo: str) -> str | None:
    """What computes the attention of a compiled program, "cuDNN" or "XLA"; None without one.

    Args:
        hlo: its text.
    """
    if _FUSED in hlo:
        return "cuDNN"
    return "XLA" if SCOPE in hlo else None
