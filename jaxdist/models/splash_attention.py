"""Causal attention for TPUs, by JAX's splash kernel, which never holds the T x T weights."""

import jax
import jax.numpy as jnp

from jaxdist.trees import wide

_BLOCKS = (512, 256, 128)  # the kernel's blocks are multiples of 128


def attend(
    q: jax.Array, k: jax.Array, v: jax.Array, segments: jax.Array | None, *, interpret: bool = False
) -> jax.Array:
    """`attention.causal_attention` on one device; `interpret` runs the kernel on any platform."""
    from jax.experimental.pallas.ops.tpu import splash_attention as splash  # slow to import

    _, length, heads, size = q.shape
    extra = -length % _BLOCKS[-1]  # no real query sees the padding at the end
    padded = lambda x: jnp.pad(x, [(0, 0), (0, extra), *[(0, 0)] * (x.ndim - 2)])
    whole = length + extra
    block = next(each for each in _BLOCKS if whole % each == 0)
    kernel = splash.make_splash_mha_single_device(
        splash.MultiHeadMask([splash.CausalMask((whole, whole))] * heads),
        block_sizes=splash.BlockSizes(
            block_q=block,
            block_kv=block,
            block_q_dkv=block,
            block_kv_dkv=block,
            block_q_dq=block,
            block_kv_dq=block,
        ),
        interpret=interpret,
    )
    q = (wide(q) * size**-0.5).astype(q.dtype)
    ids = None if segments is None else splash.SegmentIds(*[padded(segments)] * 2)
    out = jax.vmap(kernel)(*(padded(x).swapaxes(1, 2) for x in (q, k, v)), ids)
    return out.swapaxes(1, 2)[:, :length]
