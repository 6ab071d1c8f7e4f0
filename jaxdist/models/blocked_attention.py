"""Causal attention for CPUs: a block of queries meets only the keys that can precede it.

The sequence is cut into at most `SPANS` spans, each compiled with the keys up to its end. Up to
`SPANS * BLOCK` tokens, a span is one block, whose weights are kept for the backward pass. In longer
sequences a span is a loop over blocks, and the backward pass recomputes their weights, so memory
grows linearly with the length.

Inside, queries are `[B * K, T * G, D]`: the G query heads of a key head are consecutive rows.
"""

import functools
import math
from collections.abc import Callable, Iterator
from typing import Any

import jax
import jax.numpy as jnp
from jax import lax

from jaxdist.trees import once, wide

BLOCK = 128
SPANS = 8


def forward(
    q: jax.Array, k: jax.Array, v: jax.Array, segments: jax.Array | None
) -> tuple[jax.Array, Any]:
    """The result of `attention.causal_attention`, and the residuals for `backward`."""
    like, length = q, q.shape[1]
    heads, group, keep = k.shape[2], q.shape[2] // k.shape[2], length <= SPANS * BLOCK
    q, k, v = (_by_head(x, heads) for x in (wide(q) * q.shape[3] ** -0.5, k, v))
    segments = None if segments is None else jnp.repeat(_padded(segments), heads, 0)

    def block(end: int, _: None, start: Any, q: jax.Array) -> tuple[None, Any]:
        scores = _scores(q, k[:, :end], segments, start, group)
        top = scores.max(-1, keepdims=True)
        weights = jnp.exp(scores - top)
        total = weights.sum(-1, keepdims=True)
        return None, (weights @ v[:, :end] / total, total, weights if keep else top)

    found = [
        _blocks(functools.partial(block, end), None, start, end, q[:, start * group : end * group])[
            1
        ]
        for start, end in _spans(k.shape[1])
    ]
    out = jnp.concatenate([each[0] for each in found], 1)
    residuals = q, k, v, segments, out, [each[1:] for each in found]
    return _by_token(out, group, like), residuals


def backward(residuals: Any, cotangent: jax.Array) -> tuple[jax.Array, jax.Array, jax.Array]:
    """The cotangents of the queries, keys and values."""
    q, k, v, segments, out, kept = residuals
    group, keep = q.shape[1] // k.shape[1], cotangent.shape[1] <= SPANS * BLOCK
    d_out = _by_head(cotangent, len(k) // len(cotangent))

    def block(end: int, sums: Any, start: Any, *rows: jax.Array) -> tuple[Any, jax.Array]:
        q, out, d_out, total, saved = rows
        keys, values = k[:, :end], v[:, :end]
        weights = saved if keep else jnp.exp(_scores(q, keys, segments, start, group) - saved)
        d_out = d_out / total
        d_scores = weights * (d_out @ values.mT - (d_out * out).sum(-1, keepdims=True))
        # Transposed, so that the small operand is copied and not the large one.
        return (sums[0] + q.mT @ d_scores, sums[1] + d_out.mT @ weights), d_scores @ keys

    d_q, sums = [], (k.mT[..., :0], v.mT[..., :0])
    for (start, end), saved in zip(_spans(k.shape[1]), kept, strict=True):
        sums = tuple(jnp.pad(x, [(0, 0), (0, 0), (0, end - start)]) for x in sums)
        rows = (x[:, start * group : end * group] for x in (q, out, d_out))
        sums, part = _blocks(functools.partial(block, end), sums, start, end, *rows, *saved)
        d_q.append(part * q.shape[2] ** -0.5)

    def by_token(d_q: jax.Array, *sums: jax.Array) -> tuple[jax.Array, ...]:
        return _by_token(d_q, group, cotangent), *(_by_token(x.mT, 1, cotangent) for x in sums)

    # Fused with their users, the transposes would be repeated for each, and not vectorised.
    return once(by_token, jnp.concatenate(d_q, 1), *sums)


def _spans(length: int) -> Iterator[tuple[int, int]]:
    step = BLOCK * math.ceil(length / (BLOCK * SPANS))
    return ((start, min(start + step, length)) for start in range(0, length, step))


def _blocks(step: Callable[..., Any], carry: Any, start: int, end: int, *rows: jax.Array) -> Any:
    """Scans `step(carry, position, *rows) -> (carry, rows)` over the blocks of a span."""
    if end - start <= BLOCK:
        return step(carry, start, *rows)
    starts = jnp.arange(start, end, BLOCK)
    split = lambda x: jnp.moveaxis(x.reshape(len(x), len(starts), -1, x.shape[2]), 1, 0)
    joined = lambda x: jnp.moveaxis(x, 0, 1).reshape(x.shape[1], -1, x.shape[3])
    carry, found = lax.scan(lambda c, x: step(c, *x), carry, (starts, *map(split, rows)))
    return carry, jax.tree.map(joined, found)


def _scores(
    q: jax.Array, k: jax.Array, segments: jax.Array | None, start: Any, group: int
) -> jax.Array:
    """The scores of the queries from position `start`, minus infinity where they are masked."""
    positions = start + jnp.arange(q.shape[1]) // group
    seen = (positions[:, None] >= jnp.arange(k.shape[1])[None])[None]
    if segments is not None:
        own = jnp.repeat(
            lax.dynamic_slice_in_dim(segments, start, q.shape[1] // group, 1), group, 1
        )
        seen &= own[:, :, None] == segments[:, None, : k.shape[1]]
    return jnp.where(seen, q @ k.mT, -jnp.inf)


def _padded(x: jax.Array) -> jax.Array:
    """`[B, T, ...]` in whole blocks, if they are looped over. No real query sees the padding."""
    extra = -x.shape[1] % BLOCK if x.shape[1] > SPANS * BLOCK else 0
    return jnp.pad(x, [(0, 0), (0, extra), *[(0, 0)] * (x.ndim - 2)]) if extra else x


def _by_head(x: jax.Array, heads: int) -> jax.Array:
    """`[B, T, K * G, D]` as `[B * K, T * G, D]`, padded, in float32 or wider."""
    x = _padded(wide(x))
    batch, length, _, size = x.shape
    return x.reshape(batch, length, heads, -1).swapaxes(1, 2).reshape(batch * heads, -1, size)


def _by_token(x: jax.Array, group: int, like: jax.Array) -> jax.Array:
    """The inverse of `_by_head`, with the length and type of `like`."""
    batch, heads, size = len(like), len(x) // len(like), x.shape[2]
    x = x.reshape(batch, heads, -1, group * size).swapaxes(1, 2)
    return x.reshape(batch, -1, heads * group, size)[:, : like.shape[1]].astype(like.dtype)
