"""3 x 3 convolutions on a CPU with a quarter of the multiplications: Winograd's F(4 x 4, 3 x 3).

Six rows of the input, mixed by `_INPUT`, and the kernel's three rows, mixed by `_KERNEL`, give four
rows of the output from six products instead of twelve. The convolution does this along both axes.
The kernel's gradient does it only down the image, and copies the windows along the rows as
`blocked` does: its matmuls would otherwise be too small to be fast.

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
"""Output rows, and columns, in a tile."""
CHANNELS = 16
"""The fewest input and output channels at which the saved products outweigh the mixing."""
PIXELS = 1024
"""Outputs in a block of examples, unless the layer is wide or one example has more."""

# These interpolation points give a third of the rounding error of the usual 0, 1, -1, 2, -2.
_POINTS = np.array([0, 2 / 3, -2 / 3, 3 / 2, -3 / 2])


def _evaluation(terms: int) -> np.ndarray:
    """`[6, terms]`: from a polynomial's coefficients to its values at the points and infinity."""
    return np.vstack([np.vander(_POINTS, terms, increasing=True), np.eye(terms)[-1]])


_INPUT, _KERNEL, _OUTPUT = np.linalg.inv(_evaluation(6)).T, _evaluation(3), _evaluation(ROWS).T


def applies(output: Sequence[int], kernel: Sequence[int], strides: Sequence[int]) -> bool:
    """Whether a convolution with an output and a kernel of these shapes gains from this."""
    plain = (*kernel[:2], *strides) == (3, 3, 1, 1) and output[1] % ROWS == output[2] % ROWS == 0
    copied = 9 * output[1] * output[2] * kernel[2]
    reused = math.prod(output[:3]) * sum(kernel[2:]) >= 2 * math.prod(kernel)  # it is mixed too
    return plain and reused and min(kernel[2:]) >= CHANNELS and copied <= 2 * blocked.COPIED


def convolution(x: jax.Array, kernel: jax.Array) -> jax.Array:
    """`[B, h, w, D]` of padded images x `[B, h + 2, w + 2, C]` and a kernel `[3, 3, C, D]`."""
    shape = len(x), x.shape[1] - 2, x.shape[2] - 2, kernel.shape[-1]
    tiles, given, made = shape[1] // ROWS, *kernel.shape[2:]
    mixed = once(lambda kernel: _mix(_KERNEL, jnp.unstack(kernel), 0), kernel)
    mixed = _mix(_KERNEL, jnp.unstack(mixed, axis=1), 0).reshape(-1, given, made)

    def put(y: jax.Array, at: jax.Array, size: int) -> jax.Array:
        inputs = _mix_input(_mixed_rows(x, at, size)).reshape(len(mixed), -1, given)
        products = (inputs @ mixed).reshape(len(_INPUT), -1, made)
        rows = once(lambda products: _mix(_OUTPUT, jnp.unstack(products), 1), products)
        block = _mix(_OUTPUT, jnp.unstack(rows.reshape(len(_INPUT), size, tiles, -1)), 2)
        return lax.dynamic_update_slice_in_dim(y, block, at, 0)

    y = jnp.zeros_like(x, shape=(len(x), tiles, ROWS, shape[2] * made))
    return blocked.fold(put, y, len(x), _examples(shape)).reshape(shape)


def kernel_gradient(x: jax.Array, dy: jax.Array) -> jax.Array:
    """`[3, 3, C, D]`: the transpose of `convolution` in its kernel, at dy `[B, h, w, D]`."""
    given, made = x.shape[-1], dy.shape[-1]

    def add(total: jax.Array, at: jax.Array, size: int) -> jax.Array:
        block = lax.dynamic_slice_in_dim(dy, at, size).reshape(size, dy.shape[1] // ROWS, ROWS, -1)
        mixed = once(lambda block: _mix(_OUTPUT.T, jnp.unstack(block, axis=2), 0), block)
        mixed = mixed.reshape(len(total), -1, made)
        windows = blocked.windows(_mixed_rows(x, at, size)[None], 0, 1, (1, 3), (1, 1))
        return total + jnp.einsum("ipd,ipk->idk", mixed, windows.reshape(len(total), -1, 3 * given))

    zero = jnp.zeros_like(x, shape=(len(_KERNEL), made, 3 * given))
    total = blocked.fold(add, zero, len(x), _examples(dy.shape))
    return _mix(_KERNEL.T, jnp.unstack(total), 0).swapaxes(1, 2).reshape(3, 3, given, made)


def _examples(output: Sequence[int]) -> int:
    return max(PIXELS, 8 * output[-1]) // (output[1] * output[2])


def _mixed_rows(x: jax.Array, at: jax.Array, size: int) -> jax.Array:
    """`[6 * size * tiles, w + 2, C]`: a block of examples, mixed down the image."""
    block = lax.dynamic_slice_in_dim(x, at, size).reshape(size, x.shape[1], -1)
    return once(_mix_input, block).reshape(-1, *x.shape[2:])


def _mix_input(x: jax.Array) -> jax.Array:
    """`[6, N, tiles, M]`: the overlapping tiles of `[N, 4 * tiles + 2, M]`, mixed."""
    return _mix(_INPUT, [x[:, i : i + x.shape[1] - 1 - ROWS : ROWS] for i in range(len(_INPUT))], 0)


def _mix(weights: np.ndarray, rows: Sequence[jax.Array], axis: int) -> jax.Array:
    """`weights @ rows` along a new axis, as elementwise operations that XLA fuses."""
    shape = [-1 if i == axis else 1 for i in range(rows[0].ndim + 1)]
    first, *others = (
        column.astype(np.float32).reshape(shape) * jnp.expand_dims(row, axis)
        for column, row in zip(weights.T, rows, strict=True)
    )
    return sum(others, first)
