"""JAX's random bits, made in one pass: on a CPU its own take five, each through memory.

Reference: Salmon, Moraes, Dror and Shaw, Parallel random numbers: as easy as 1, 2, 3, SC 2011
(Threefry-2x32 with 20 rounds; from memory, and tested bit for bit against JAX).
"""

import math

import jax
import jax.numpy as jnp
import numpy as np
from jax import lax
from jax.extend.random import define_prng_impl
from jax.extend.random import threefry_prng_impl as usual

from jaxdist.trees import LARGEST, once

FEWEST = 2**14
"""Numbers from which on it is worth the longer compilation."""
_ROTATIONS = (13, 15, 26, 6, 17, 29, 16, 24)
_PARITY = np.uint32(0x1BD11BDA)


def unrolled(key: jax.Array) -> jax.Array:
    """A key that gives the same numbers; a key of another generator as it is."""
    if jax.default_backend() != "cpu" or jax.random.key_impl(key) != usual.name:
        return key
    return jax.random.wrap_key_data(jax.random.key_data(key), impl=_UNROLLED)


def _bits(key: jax.Array, width: int, shape: tuple[int, ...]) -> jax.Array:
    size = math.prod(shape)
    if width != 32 or not FEWEST <= size <= LARGEST or not jax.threefry_partitionable.value:
        return usual.random_bits(key, width, shape)
    return once(lambda key: _encrypted(key, lax.iota(jnp.uint32, size)), key).reshape(shape)


def _encrypted(key: jax.Array, counters: jax.Array) -> jax.Array:
    """Of the pairs of words (0, counter) their two halves, one xor the other."""
    words = key[0], key[1], key[0] ^ key[1] ^ _PARITY
    a, b = words[0], words[1] + counters
    for i in range(20):
        by = _ROTATIONS[i % 8]
        a = a + b
        b = a ^ ((b << by) | (b >> (32 - by)))
        if i % 4 == 3:
            nth = i // 4 + 1
            a, b = a + words[nth % 3], b + (words[(nth + 1) % 3] + nth)
    return a ^ b


_UNROLLED = define_prng_impl(
    key_shape=usual.key_shape,
    seed=usual.seed,
    split=usual.split,
    fold_in=usual.fold_in,
    random_bits=_bits,
    name="unrolled_threefry2x32",
)
