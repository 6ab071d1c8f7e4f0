"""Causal attention: the choice of a kernel for the device, and its place in a worker's mesh."""

import functools
import math
from collections.abc import Callable
from typing import Any, Literal, NamedTuple

import jax
import jax.numpy as jnp
from jax.sharding import PartitionSpec

from jaxdist.axes import inside
from jaxdist.models import blocked_attention, splash_attention
from jaxdist.models import kernel as kernels
from jaxdist.trees import vary

Implementation = Literal["cudnn", "splash", "blocked", "xla"]

SCOPE = "causal_attention"
"""The name of its operations in compiled programs."""

_MARKS = {"__cudnn$fmha": "cuDNN", "splash_mha": "splash", f"{SCOPE}_blocked": "blocked"}
_LARGEST = 128  # numbers of a head that the kernels take on every GPU


def causal_attention(
    q: jax.Array, k: jax.Array, v: jax.Array, segments: jax.Array | None = None
) -> jax.Array:
    """softmax(q k^T / sqrt(D) + mask) v, where a position sees itself and those before it.

    The softmax is in float32 or wider. `implementation` chooses a kernel for the value and the
    gradient. Forward mode and higher derivatives always work: they use XLA's attention, which
    holds the T x T weights.

    Where a worker has several devices, each runs the kernel on its share of the examples and,
    along the axis "tensor", of the heads. If those do not divide, the devices repeat the work.

    Args:
        q: queries `[B, T, N, D]`.
        k: keys `[B, T, K, D]`, where K divides N. Query head h uses key head h // (N / K).
        v: values, shaped like the keys.
        segments: integers `[B, T]`; a position sees only those with its own number.

    Returns:
        `[B, T, N, D]`.

    Raises:
        ValueError: if the shapes do not match.

    Example:
        >>> x = jnp.arange(3.0).reshape(1, 3, 1, 1)
        >>> causal_attention(0 * x, 0 * x, x).ravel().tolist()  # means of what was there before
        [0.0, 0.5, 1.0]
        >>> causal_attention(0 * x, 0 * x, x, jnp.array([[0, 1, 1]])).ravel().tolist()
        [0.0, 1.0, 1.5]
    """
    _check(q, k, v, segments)
    segments = None if segments is None else jnp.asarray(segments).astype(jnp.int32)
    which = _chosen(q, k, segments)
    with jax.named_scope(f"{SCOPE}_{which}"):
        if which == "xla":
            return _plain(q, k, v, segments)
        return _by_kernel(_KERNELS[which], q, k, v, segments)


def implementation(
    device: Any, dtype: Any, head_size: int, length: int = 1, segments: bool = False
) -> Implementation:
    """What computes attention on a device.

    - "splash": TPUs, bfloat16 or float32, from 256 tokens, heads of up to 256.
    - "cudnn": NVIDIA GPUs from Ampere on, half precision, heads of up to 128 in multiples of 8, no
      segments.
    - "blocked": CPUs, from 128 tokens.
    - "xla": everything else. It holds the T x T weights.

    Args:
        device: a `jax.Device`, or a description of one with `platform` and `device_kind`.
        dtype: of queries, keys and values.
        head_size: D.
        length: T.
        segments: whether there are segments.

    Example:
        >>> [implementation(jax.devices("cpu")[0], jnp.bfloat16, 64, T) for T in (16, 1024)]
        ['xla', 'blocked']
    """
    dtype = jnp.dtype(dtype)
    if device.platform == "cpu":
        return "blocked" if length >= blocked_attention.BLOCK else "xla"
    if device.platform == "tpu":
        fits = length >= 256 and head_size <= 256 and dtype in (jnp.bfloat16, jnp.float32)
        return "splash" if fits else "xla"
    is_cuda = device.platform in ("gpu", "cuda") and "NVIDIA" in device.device_kind
    is_old = float(getattr(device, "compute_capability", None) or 9) < 8
    is_half = dtype in (jnp.bfloat16, jnp.float16)
    fits = head_size <= _LARGEST and head_size % 8 == 0 and not segments
    return "cudnn" if is_cuda and is_half and fits and not is_old else "xla"


def used(hlo: str) -> str | None:
    """A compiled program's attention: "splash", "cuDNN", "blocked" or "XLA"; None without any.

    Args:
        hlo: its text.
    """
    return next((name for mark, name in (_MARKS | {SCOPE: "XLA"}).items() if mark in hlo), None)


def _chosen(q: jax.Array, k: jax.Array, segments: jax.Array | None) -> Implementation:
    """The `implementation` for the devices of the current trace, if JAX can partition it."""
    mesh = jax.sharding.get_abstract_mesh()
    which = implementation(kernels.device(), q.dtype, q.shape[3], q.shape[1], segments is not None)
    if q.dtype != k.dtype:
        return "xla"
    if mesh.manual_axes:
        return which
    # Outside `shard_map`, the compiler may partition the program, which it cannot do to a kernel.
    devices = jax.device_count() if which == "splash" and mesh.empty else mesh.size
    return which if devices <= 1 else "xla"


def _plain(
    q: jax.Array,
    k: jax.Array,
    v: jax.Array,
    segments: jax.Array | None,
    by: Literal["xla", "cudnn"] = "xla",
) -> jax.Array:
    mask = None if segments is None else segments[:, None, :, None] == segments[:, None, None, :]
    return jax.nn.dot_product_attention(q, k, v, mask=mask, is_causal=True, implementation=by)


class _Kernel(NamedTuple):
    """The passes of a kernel on one device, as `call_kernel` takes them.

    Attributes:
        forward: `forward(q, k, v, segments) -> (result, residuals)`.
        backward: `backward(residuals, cotangent)`.
        typed: whether it works under `shard_map`'s `check_vma`, which splash does not.
    """

    forward: Callable[..., tuple[jax.Array, Any]]
    backward: Callable[[Any, jax.Array], Any]
    typed: bool = True

    @classmethod
    def of(cls, attend: Callable[..., jax.Array], typed: bool = True) -> "_Kernel":
        """The kernel of a function that brings its own reverse-mode derivative."""
        forward = lambda q, k, v, segments: jax.vjp(lambda *x: attend(*x, segments), q, k, v)
        return cls(forward, lambda pull, cotangent: pull(cotangent), typed)


_KERNELS = {
    "blocked": _Kernel(blocked_attention.forward, blocked_attention.backward),
    "cudnn": _Kernel.of(functools.partial(_plain, by="cudnn")),
    "splash": _Kernel.of(splash_attention.attend, typed=False),
}


def _by_kernel(
    kernel: _Kernel, q: jax.Array, k: jax.Array, v: jax.Array, segments: jax.Array | None
) -> jax.Array:
    """Attention by a kernel, on each device's own examples and heads."""
    sizes, manual = inside(), jax.sharding.get_abstract_mesh().manual_axes
    q, k, v, segments = vary((q, k, v, segments), (q, k, v, segments))
    if sizes or (manual and not kernel.typed):
        heads = sizes.get("tensor", 1) if q.shape[2] % sizes.get("tensor", 1) == 0 else 1
        if (copies := heads // math.gcd(heads, k.shape[2])) > 1:  # so that the key heads divide too
            k, v = (jnp.repeat(x, copies, axis=2) for x in (k, v))
        examples: tuple[str, ...] = ()
        for name in sizes:
            devices = math.prod(sizes[each] for each in (*examples, name))
            if len(q) % devices == 0 and not (name == "tensor" and heads > 1):
                examples += (name,)
        kernel = _sharded(kernel, tuple(sizes), examples, heads > 1)
    return kernels.call_kernel(kernel.forward, kernel.backward, _plain, (q, k, v), segments)


@functools.cache
def _sharded(
    kernel: _Kernel, names: tuple[str, ...], examples: tuple[str, ...], by_head: bool
) -> _Kernel:
    """The kernel inside a `shard_map` over a worker's axes `names`, which may be none.

    JAX 0.10 cannot differentiate a nested `shard_map`, so each pass has its own. The residuals go
    from one to the other along a new first axis, with a row for each device.
    """
    rows, own = PartitionSpec(examples or None), PartitionSpec(names or None)
    spec = PartitionSpec(examples or None, None, "tensor" if by_head else None)
    on_each: Any = functools.partial(jax.shard_map, axis_names={*names}, check_vma=False)
    # Arguments keep the outer axes that they vary over, and results here have none: drop them.
    untyped = functools.partial(jax.tree.map, lambda x: x[None][0])

    def local_forward(*inputs: Any) -> tuple[jax.Array, Any]:
        result, residuals = kernel.forward(*untyped(inputs))
        return result, jax.tree.map(lambda x: jnp.asarray(x)[None], residuals)

    def local_backward(residuals: Any, cotangent: jax.Array) -> Any:
        return kernel.backward(jax.tree.map(lambda x: x[0], residuals), untyped(cotangent))

    def forward(*inputs: Any) -> tuple[jax.Array, Any]:
        mapped = on_each(local_forward, in_specs=(spec, spec, spec, rows), out_specs=(spec, own))
        result, residuals = mapped(*inputs)
        return vary(result, inputs), residuals

    def backward(residuals: Any, cotangent: jax.Array) -> Any:
        mapped = on_each(local_backward, in_specs=(own, spec), out_specs=spec)
        return vary(mapped(residuals, cotangent), cotangent)

    return _Kernel(forward, backward)


def _check(q: jax.Array, k: jax.Array, v: jax.Array, segments: jax.Array | None) -> None:
    same = lambda x: (*x.shape[:2], *x.shape[3:])
    if q.ndim != 4 or same(q) != same(k) or k.shape != v.shape or q.shape[2] % k.shape[2]:
        raise ValueError(
            f"q, k and v of shapes {list(q.shape)}, {list(k.shape)} and {list(v.shape)}: expected "
            f"[B, T, N, D] and twice [B, T, K, D], where K divides N"
        )
    if segments is not None and (segments.shape != q.shape[:2] or segments.dtype.kind not in "iu"):
        raise ValueError(
            f"segments of type {segments.dtype} and shape {list(segments.shape)}: expected "
            f"integers of shape {list(q.shape[:2])}"
        )
