"""3 x 3 convolutions on a CPU with half the multiplications: Winograd's F(4, 3) down the image.

Six rows of the input, mixed by `_INPUT`, and the kernel's three rows, mixed by `_KERNEL`, give four
rows of the output from six products instead of twelve. Along the rows the windows are copied as in
`blocked`. Mixing whole rows vectorises well, which the two-dimensional algorithm does not.

The rounding error is about 2e-6 of the largest output, and depends on the row. So equal windows
need not give equal outputs, and a max-pool that follows would break its ties differently.

Reference: Lavin and Gray, Fast Algorithms for Convolutional Neural Networks, 2016, from memory.
"""

import math
from collections.abc import Sequence

import jax
import jax.numpy as jnp
import numpy as np
from jax import lax

from jaxdist.models import blocked
from jaxdist.trees import once

ROWS = 4
"""Output rows in a tile."""
CHANNELS = 16
"""The fewest input and output channels at which the saved products outweigh the mixing."""
PIXELS = 1024
"""Outputs in a block of examples, unless the layer is wide or one example has more."""

_INPUT = np.array(
    [
        [4, 0, -5, 0, 1, 0],
        [0, -4, -4, 1, 1, 0],
        [0, 4, -4, -1, 1, 0],
        [0, -2, -1, 2, 1, 0],
        [0, 2, -1, -2, 1, 0],
        [0, 4, 0, -5, 0, 1],
    ],
    np.float32,
)
_KERNEL = np.array([[6, 0, 0], [-4, -4, -4], [-4, 4, -4], [1, 2, 4], [1, -2, 4], [0, 0, 24]]) / 24
_OUTPUT = np.array(
    [[1, 1, 1, 1, 1, 0], [0, 1, -1, 2, -2, 0], [0, 1, 1, 4, 4, 0], [0, 1, -1, 8, -8, 1]], np.float32
)


def applies(output: Sequence[int], kernel: Sequence[int], strides: Sequence[int]) -> bool:
    """Whether a convolution with an output and a kernel of these shapes gains from this."""
    plain = (*kernel[:2], *strides) == (3, 3, 1, 1) and output[1] % ROWS == 0
    copied = 9 * output[1] * output[2] * kernel[2]
    reused = math.prod(output[:3]) * sum(kernel[2:]) >= 2 * math.prod(kernel)  # it is mixed too
    return plain and reused and min(kernel[2:]) >= CHANNELS and copied <= 2 * blocked.COPIED


def convolution(x: jax.Array, kernel: jax.Array) -> jax.Array:
    """`[B, h, w, D]` of padded images x `[B, h + 2, w + 2, C]` and a kernel `[3, 3, C, D]`."""
    shape = len(x), x.shape[1] - 2, x.shape[2] - 2, kernel.shape[-1]
    tiles = shape[1] // ROWS
    mixed = _mix(_KERNEL, jnp.unstack(kernel.reshape(3, -1, shape[-1])), 0)

    def put(y: jax.Array, at: jax.Array, size: int) -> jax.Array:
        products = (_windows(x, at, size) @ mixed).reshape(len(mixed), size, tiles, -1)
        return lax.dynamic_update_slice_in_dim(y, _mix(_OUTPUT, jnp.unstack(products), 2), at, 0)

    y = jnp.zeros_like(x, shape=(len(x), tiles, ROWS, shape[2] * shape[3]))
    return blocked.fold(put, y, len(x), _examples(shape)).reshape(shape)


def kernel_gradient(x: jax.Array, dy: jax.Array) -> jax.Array:
    """`[3, 3, C, D]`: the transpose of `convolution` in its kernel, at dy `[B, h, w, D]`."""
    given, made = x.shape[-1], dy.shape[-1]

    def add(total: jax.Array, at: jax.Array, size: int) -> jax.Array:
        block = lax.dynamic_slice_in_dim(dy, at, size).reshape(size, dy.shape[1] // ROWS, ROWS, -1)
        mixed = once(lambda block: _mix(_OUTPUT.T, jnp.unstack(block, axis=2), 0), block)
        mixed = mixed.reshape(len(total), -1, made)
        return total + jnp.einsum("ipd,ipk->idk", mixed, _windows(x, at, size))

    zero = jnp.zeros_like(x, shape=(len(_KERNEL), made, 3 * given))
    total = blocked.fold(add, zero, len(x), _examples(dy.shape))
    return _mix(_KERNEL.T, jnp.unstack(total), 0).swapaxes(1, 2).reshape(3, 3, given, made)


def _examples(output: Sequence[int]) -> int:
    return max(PIXELS, 8 * output[-1]) // (output[1] * output[2])


def _windows(x: jax.Array, at: jax.Array, size: int) -> jax.Array:
    """`[6, size * tiles * w, 3 * C]`: the windows along the mixed rows of a block."""
    _, height, width, channels = x.shape

    def mix(block: jax.Array) -> jax.Array:
        rows = [block[:, i : i + height - 1 - ROWS : ROWS] for i in range(len(_INPUT))]
        return _mix(_INPUT, rows, 0)

    block = lax.dynamic_slice_in_dim(x, at, size).reshape(size, height, -1)
    mixed = once(mix, block).reshape(1, -1, width, channels)
    return blocked.windows(mixed, 0, 1, (1, 3), (1, 1)).reshape(len(_INPUT), -1, 3 * channels)


def _mix(weights: np.ndarray, rows: Sequence[jax.Array], axis: int) -> jax.Array:
    """`weights @ rows` along a new axis, as elementwise operations that XLA fuses."""
    shape = [-1 if i == axis else 1 for i in range(rows[0].ndim + 1)]
    first, *others = (
        column.astype(np.float32).reshape(shape) * jnp.expand_dims(row, axis)
        for column, row in zip(weights.T, rows, strict=True)
    )
    return sum(others, first)
