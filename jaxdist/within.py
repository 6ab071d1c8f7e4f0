"""Collectives across the devices of one worker, for functions run by `parts.on_devices`.

They are for numbers, as of a norm, and for thin factors of matrices; what is so sent is not counted
among what workers send.
"""

import math
from collections.abc import Sequence

import jax
import jax.numpy as jnp
from jax import lax

from jaxdist.parts import Names, parts_along


def over_devices(x: jax.Array, axes: Names) -> jax.Array:
    """The sum over the devices of one worker along some axes."""
    return lax.psum(x, axes) if axes else x


def from_devices(x: jax.Array, axes: Names) -> jax.Array:
    """What each device of one worker along some axes has, `[devices, ...]`."""
    return lax.all_gather(x, axes)


def share(x: jax.Array, axes: Names) -> jax.Array:
    """This device's share of an array that all devices along some axes have, as a flat one."""
    if not axes:
        return x
    rows = padded(x, parts_along(axes)).reshape(parts_along(axes), -1)
    return lax.dynamic_index_in_dim(rows, lax.axis_index(axes), keepdims=False)


def whole(x: jax.Array, shape: Sequence[int], axes: Names) -> jax.Array:
    """The array of which each device along some axes has its `share`."""
    if not axes:
        return x
    rows = jnp.zeros((parts_along(axes), x.size), x.dtype)
    rows = lax.psum(rows.at[lax.axis_index(axes)].set(x), axes)
    return lax.slice_in_dim(rows.ravel(), 0, math.prod(shape)).reshape(shape)


def scattered(x: jax.Array, axes: Names) -> jax.Array:
    """This device's share of the sum over the devices along some axes."""
    if not axes:
        return x
    return lax.psum_scatter(padded(x, parts_along(axes)), axes, tiled=True)


def padded(x: jax.Array, multiple: int) -> jax.Array:
    """The array as a flat one, with zeros to a multiple of a number."""
    return jnp.pad(x.ravel(), (0, -x.size % multiple))
