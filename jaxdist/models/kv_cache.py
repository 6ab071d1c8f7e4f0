"""The key-value cache, with which a decoder predicts a token without recomputing earlier ones."""

from typing import NamedTuple

import jax
import jax.numpy as jnp
from jax import lax

from jaxdist.models.attention import causal_attention

KeysValues = tuple[jax.Array, jax.Array]
"""One block's keys and values, each `[B, S, K, D]`; scanned blocks add a leading axis."""

Cache = KeysValues | list[KeysValues]
"""The keys and values of scanned blocks, or a list with those of each block."""


class Step(NamedTuple):
    """An input for which a decoder's `apply` returns `(logits [B, V], cache)` as its output.

    Attributes:
        tokens: `[B, S]`. Those after `position` do not affect the logits.
        position: the index of the token whose successor is predicted.
        cache: the keys and values of the tokens before `position`, with room for S. Only the token
            at `position` is then computed. None computes all tokens and creates the cache.
    """

    tokens: jax.Array
    position: jax.Array
    cache: Cache | None = None


class Attention:
    """Causal attention over whole sequences, as in training.

    Attributes:
        start: the position of the first query; None is 0.
    """

    start: jax.Array | None = None

    def __call__(
        self, q: jax.Array, k: jax.Array, v: jax.Array, segments: jax.Array | None
    ) -> jax.Array:
        """As `causal_attention`."""
        return causal_attention(q, k, v, segments)


class CachedAttention(Attention):
    """One block's attention during one `Step`. After the call, `cache` has the new entries."""

    def __init__(self, cache: KeysValues | None, position: jax.Array):
        self.cache = cache
        self.start = None if cache is None else position

    def __call__(
        self, q: jax.Array, k: jax.Array, v: jax.Array, segments: jax.Array | None
    ) -> jax.Array:
        """With a cache, q, k and v are of one token, and `segments` of all S."""
        if self.cache is None or self.start is None:
            self.cache = k, v
            return super().__call__(q, k, v, segments)
        keys, values = (
            lax.dynamic_update_slice_in_dim(old.astype(new.dtype), new, self.start, axis=1)
            for old, new in zip(self.cache, (k, v), strict=True)
        )
        self.cache = keys, values
        visible = jnp.arange(keys.shape[1])[None] <= self.start
        if segments is not None:
            visible &= segments == segments[:, self.start, None]
        return jax.nn.dot_product_attention(q, keys, values, mask=visible[:, None, None, :])


UNCACHED = Attention()


def extended(cache: Cache, length: int) -> Cache:
    """The cache with room for `length` tokens."""

    def pad(x: jax.Array) -> jax.Array:
        return jnp.pad(x, [(0, 0)] * (x.ndim - 3) + [(0, length - x.shape[-3]), (0, 0), (0, 0)])

    return jax.tree.map(pad, cache)
