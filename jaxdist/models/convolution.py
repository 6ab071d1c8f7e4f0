"""A convolution whose derivatives of every order are convolutions in channels-last layout.

The derivatives of `lax.conv_general_dilated` are convolutions with other dimension numbers. XLA's
CPU backend rewrites these to the one layout that it is fast in, but not inside of loops, where they
take many times longer. Here the transposes are written out instead: in a primitive of its own,
because a function with `jax.custom_vjp` has no forward-mode derivative.
"""

import math
from collections.abc import Callable
from functools import partial
from typing import Any

import jax
import jax.numpy as jnp
from jax import lax
from jax.extend.core import Primitive
from jax.interpreters import ad, batching, mlir

from jaxdist.models import blocked, winograd
from jaxdist.trees import vary

CACHED = 2**18
"""Numbers in a convolution's three arrays up to which it is not done in blocks."""
WINDOW = 7 * 7
"""Pixels of the largest usual kernel. A larger window is the dy of `_transpose_kernel`."""


def convolve(
    x: jax.Array, kernel: jax.Array, strides, padding, *, precision=None, fast=False, **options
) -> jax.Array:
    """`lax.conv_general_dilated` as `nnx.Conv` calls it, for one group of channels.

    The values are the same up to rounding, and every transformation works. Large batches of images
    go a few at a time (`blocked`). Off the CPU it is `lax.conv_general_dilated` itself.

    Args:
        x: `[B, *space, C]`.
        kernel: `[*window, C, D]`.
        strides: an integer for each dimension of space.
        padding: "SAME", "VALID", or a pair (low, high) for each dimension of space.
        precision: as in `lax.conv_general_dilated`.
        fast: allows Winograd's algorithm, whose rounding does not suit a layer before a max-pool
            (see `winograd`).
        **options: of the others only the dilations count.

    Returns:
        `[B, *space, D]`.
    """
    if jax.default_backend() != "cpu":
        return lax.conv_general_dilated(x, kernel, strides, padding, precision=precision, **options)
    ones = (1,) * len(strides)
    dilations = [options.get(side) or ones for side in ("lhs_dilation", "rhs_dilation")]
    if isinstance(padding, str):
        window = _spread(kernel.shape[:-2], dilations[1])
        padding = lax.padtype_to_pads(x.shape[1:-1], window, strides, padding)
    return _convolve(x, kernel, strides, padding, dilations[0], dilations[1], precision, fast)


def convolve_fast(*args: Any, **options: Any) -> jax.Array:
    """`convolve` with `fast=True`."""
    return convolve(*args, fast=True, **options)


def _convolve(x, kernel, strides, padding, lhs_dilation, rhs_dilation, precision, fast):
    return _primitive.bind(
        vary(x, kernel),
        vary(kernel, x),
        strides=tuple(strides),
        padding=tuple(map(tuple, padding)),
        lhs_dilation=tuple(lhs_dilation),
        rhs_dilation=tuple(rhs_dilation),
        precision=precision,
        fast=fast,
    )


def _plain(x, kernel, *, strides, padding, fast, **options):
    del fast
    space = "XYZ"[: len(strides)]
    numbers = (f"N{space}C", f"{space}IO", f"N{space}C")
    return lax.conv_general_dilated(
        x, kernel, strides, padding, dimension_numbers=numbers, **options
    )


def _in_blocks(x, kernel, **options):
    """`_plain` by `blocked`, where that is the faster one."""
    y = jax.eval_shape(partial(_plain, **options), x, kernel)
    strides, dilation = options["strides"], options["rhs_dilation"]
    pads = [(0, 0, 0), *((low, high, 0) for low, high in options["padding"]), (0, 0, 0)]
    pad = lambda x: lax.pad(x, jnp.zeros((), x.dtype), pads)
    window, image = math.prod(kernel.shape[:-2]), math.prod(y.shape[1:-1])
    copied = image * window * x.shape[-1]
    large = x.size + kernel.size + y.size > CACHED
    thin = y.shape[-1] < 8 and len(x) * copied > CACHED  # XLA's slowest
    fast = options["fast"] and large
    if x.dtype == jnp.float32 and options["lhs_dilation"] == (2, 2) and large:
        before = [low for low, _ in options["padding"]]
        usual = (*kernel.shape[:2], *strides, *dilation) == (3, 3, 1, 1, 1, 1)
        if usual and {*before} <= {1, 2} and y.size and copied <= 9 * blocked.COPIED:
            return blocked.upsampling(x, kernel, before, y.shape[1:3])
    if x.dtype == jnp.float32 and options["lhs_dilation"] == (1, 1) and x.size and y.size:
        if image <= WINDOW < window and strides == (1, 1) and large:
            x, dy = pad(jnp.swapaxes(x, 0, 3)), jnp.moveaxis(kernel, 2, 0)
            if fast and winograd.applies(dy.shape, (*y.shape[1:3], len(y), y.shape[3]), dilation):
                return jnp.moveaxis(winograd.kernel_gradient(x, dy), 2, 0)
            return jnp.moveaxis(blocked.kernel_gradient(x, dy, y.shape[1:3], dilation), 2, 0)
        if fast and dilation == (1, 1) and winograd.applies(y.shape, kernel.shape, strides):
            return winograd.convolution(pad(x), kernel)
        fits = 1 < window <= WINDOW and copied <= blocked.COPIED
        deep = x.shape[-1] >= (3 if y.shape[-1] <= 16 else 8)
        if fits and dilation == (1, 1) and (thin or (large and deep)):
            return blocked.convolution(pad(x), kernel, strides)
    return _plain(x, kernel, **options)


def _on_cpu(context, *arrays, **options):
    """In blocks, unless sizes are symbolic or examples may be split: a loop would gather them."""
    axes = context.module_context.axis_context
    if hasattr(axes, "mesh"):  # in a shard_map
        alone = all(n == 1 or name in axes.manual_axes for name, n in axes.mesh.shape.items())
    else:
        alone = axes.num_devices == 1
    known = all(isinstance(x.size, int) and not any(x.sharding.spec) for x in context.avals_in)
    lower = mlir.lower_fun(_in_blocks if alone and known else _plain, multiple_results=False)
    return lower(context, *arrays, **options)


def _spread(sizes, dilation):
    return [(n - 1) * d + 1 if n else 0 for n, d in zip(sizes, dilation, strict=True)]


def _transpose_x(dy, x, kernel, *, strides, padding, lhs_dilation, rhs_dilation, **options):
    """The cotangent of x: the kernel turned round on dy, of which the strides are the dilation."""
    n = _spread(x.aval.shape[1:-1], lhs_dilation)
    k = _spread(kernel.shape[:-2], rhs_dilation)
    m = _spread(dy.shape[1:-1], strides)
    before = [k - 1 - low for k, (low, _) in zip(k, padding, strict=True)]
    after = [n + k - 1 - m - b for n, k, m, b in zip(n, k, m, before, strict=True)]
    turned = jnp.swapaxes(lax.rev(kernel, range(len(strides))), -1, -2)
    pads = zip(before, after, strict=True)
    return _convolve(dy, turned, lhs_dilation, pads, strides, rhs_dilation, **options)


def _transpose_kernel(dy, x, kernel, *, strides, padding, lhs_dilation, rhs_dilation, **options):
    """The cotangent of the kernel: dy as the window on x, with channels and examples exchanged."""
    n = _spread(x.shape[1:-1], lhs_dilation)
    k = _spread(kernel.aval.shape[:-2], rhs_dilation)
    m = _spread(dy.shape[1:-1], strides)
    pads = [(p[0], m - n + k - 1 - p[0]) for n, k, m, p in zip(n, k, m, padding, strict=True)]
    window = jnp.moveaxis(dy, 0, -2)
    result = _convolve(
        jnp.swapaxes(x, 0, -1), window, rhs_dilation, pads, lhs_dilation, strides, **options
    )
    return jnp.moveaxis(result, 0, -2)


def _batch(args, dims, **options):
    """One axis of examples, or of channels, for what only one argument has; else as in lax."""
    (x, kernel), (of_x, of_kernel) = args, dims
    if of_kernel is None:
        x = jnp.moveaxis(x, of_x, 0)
        y = _primitive.bind(x.reshape(-1, *x.shape[2:]), kernel, **options)
        return y.reshape(*x.shape[:2], *y.shape[1:]), 0
    if of_x is None:
        kernel = jnp.moveaxis(kernel, of_kernel, -2)
        y = _primitive.bind(x, kernel.reshape(*kernel.shape[:-2], -1), **options)
        return y.reshape(*y.shape[:-1], *kernel.shape[-2:]), y.ndim - 1
    one: Callable = partial(_plain, **options)
    return jax.vmap(one, dims)(x, kernel), 0


def _abstract(x, kernel, **options):
    return jax.make_jaxpr(partial(_plain, **options))(x, kernel).out_avals[0]


_primitive = Primitive("channels_last_convolution")
_primitive.def_impl(_plain)
_primitive.def_abstract_eval(_abstract)
mlir.register_lowering(_primitive, mlir.lower_fun(_plain, multiple_results=False))
mlir.register_lowering(_primitive, _on_cpu, platform="cpu")
ad.defbilinear(_primitive, _transpose_x, _transpose_kernel)
batching.primitive_batchers[_primitive] = _batch
