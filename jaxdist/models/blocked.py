"""Convolutions of images on a CPU, a few examples at a time, so that they stay in a core's cache.

XLA takes the whole batch at once: for the gradient of a kernel it reads all of it anew for every
input channel. Here a block's windows are the rows of a matrix (im2col), and both the convolution
and that gradient are products with it. `python -m experiments.bench.convolution` compares the two.
"""

import math
from collections.abc import Callable, Sequence

import jax
import jax.numpy as jnp
import numpy as np
from jax import lax

Pair = Sequence[int]

_LAYOUT = ("NHWC", "HWIO", "NHWC")
PIXELS = 256
"""Of the outputs of a block, unless one example has more: the rows of its matrix."""
EXAMPLES = 4
"""Of a block of a gradient whose windows are not copied."""
COPIED = 2**20
"""Numbers in the windows of one example up to which they are worth a copy."""
NARROW = 256
"""Input times output channels up to which a gradient loses by copying the windows."""


def convolution(x: jax.Array, kernel: jax.Array, strides: Pair) -> jax.Array:
    """`[B, h, w, D]` of padded images x `[B, H, W, C]` and a kernel `[*window, C, D]`."""
    window, matrix = kernel.shape[:2], _rows(kernel)
    image = _places(x, window, strides)

    def put(y, at, size):
        block = windows(x, at, size, window, strides) @ matrix
        return lax.dynamic_update_slice_in_dim(y, block.reshape(size, *y.shape[1:]), at, 0)

    y = jnp.zeros_like(x, shape=(len(x), *image, kernel.shape[-1]))
    return fold(put, y, len(x), _examples(y))


def upsampling(x: jax.Array, kernel: jax.Array, before: Pair, image: Pair) -> jax.Array:
    """`[B, *image, D]`: a 3 x 3 convolution of x with zeros between its pixels, without the zeros.

    This is the gradient of a layer with stride 2. Each 2 x 2 square of outputs comes from one 2 x 2
    window of x. `before` is the padding before the first row and column, each 1 or 2.
    """
    (examples, *size, given), made = x.shape, kernel.shape[-1]
    squares = [(n + 1) // 2 for n in image]
    pads = [(low - 1, m + 2 - low - n, 0) for low, m, n in zip(before, squares, size, strict=True)]
    x = lax.pad(x, jnp.zeros((), x.dtype), [(0, 0, 0), *pads, (0, 0, 0)])
    taps = jnp.pad(kernel, [*((low - 1, 2 - low) for low in before), (0, 0), (0, 0)])
    taps = taps.reshape(2, 2, 2, 2, given, made)[:, ::-1, :, ::-1].transpose(0, 2, 4, 1, 3, 5)
    y = convolution(x, taps.reshape(2, 2, given, -1), (1, 1))
    y = y.reshape(examples, *squares, 2, -1).swapaxes(2, 3)
    return y.reshape(examples, 2 * squares[0], -1, made)[:, : image[0], : image[1]]


def kernel_gradient(x: jax.Array, dy: jax.Array, window: Pair, strides: Pair) -> jax.Array:
    """`[*window, C, D]`: the windows of padded images x times dy `[B, h, w, D]`, summed."""
    zero = jnp.zeros_like(x, shape=(*window, x.shape[-1], dy.shape[-1]))

    def by_product(total, at, size):
        block = _rows(lax.dynamic_slice_in_dim(dy, at, size))
        return total + (windows(x, at, size, window, strides).T @ block).reshape(total.shape)

    def by_convolution(total, at, size):
        images = jnp.swapaxes(lax.dynamic_slice_in_dim(x, at, size), 0, 3)
        block = jnp.moveaxis(lax.dynamic_slice_in_dim(dy, at, size), 0, 2)
        part = lax.conv_general_dilated(images, block, (1, 1), "VALID", None, strides, _LAYOUT)
        return total + jnp.moveaxis(part, 0, 2)

    copied = math.prod((*dy.shape[1:3], *zero.shape[:3]))
    if x.shape[-1] * dy.shape[-1] <= NARROW or copied > COPIED:
        return fold(by_convolution, zero, len(x), EXAMPLES)
    return fold(by_product, zero, len(x), _examples(dy))


def _examples(y: jax.Array) -> int:
    """Of a block. Each reads the whole kernel, so wide layers have larger ones."""
    return max(PIXELS, 2 * y.shape[-1]) // math.prod(y.shape[1:3])


def fold(step: Callable, result: jax.Array, num: int, size: int) -> jax.Array:
    """`result = step(result, first example, examples)` for blocks of at most `size`, at least 1."""
    size = min(2 ** int(math.log2(max(size, 1))), num)  # batches are powers of two
    whole, rest = divmod(num, size)
    result = lax.fori_loop(0, whole, lambda i, result: step(result, i * size, size), result)
    return step(result, num - rest, rest) if rest else result


def windows(x: jax.Array, at: jax.Array | int, size: int, window: Pair, strides: Pair) -> jax.Array:
    """`[size * h * w, window * C]`. A row of a window lies in one piece, and is copied as such."""
    channels = x.shape[-1]
    corners = np.indices((size, *_places(x, window, strides))).reshape(3, -1).T
    corners = corners * [1, strides[0], strides[1] * channels] + at * np.array([[1, 0, 0]])
    numbers = lax.GatherDimensionNumbers((1, 2), (0,), (0, 1, 2))
    lines, piece = x.reshape(*x.shape[:2], -1), (1, window[0], window[1] * channels)
    pieces = lax.gather(lines, corners, numbers, piece, mode="promise_in_bounds")
    return pieces.reshape(len(corners), -1)


def _places(x: jax.Array, window: Pair, strides: Pair) -> list[int]:
    return [(n - k) // s + 1 for n, k, s in zip(x.shape[1:3], window, strides, strict=True)]


def _rows(x: jax.Array) -> jax.Array:
    return x.reshape(-1, x.shape[-1])
