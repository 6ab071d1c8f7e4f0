"""Takes one model out of the workers' arrays, on the host and block by block.

Besides the result, only a few blocks are in memory, whatever the number of workers. Workers are
added in their order, so the mean does not depend on the devices that saved or load a checkpoint.
"""

import contextlib
import math
from collections.abc import Iterator
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
from jax.experimental import multihost_utils

from jaxdist.training.state import TrainState
from jaxdist.training.stored_state import Block, StoredState, as_numbers, is_key

Tree = Any

_ALIGNMENT = 64  # JAX's CPU devices share host memory that is aligned so, instead of copying it


class HeldState:
    """A state in memory, with the interface of a `StoredState`."""

    def __init__(self, state: TrainState):
        self.leaves = state

    @property
    def step(self) -> int:
        """The steps that were done."""
        return int(self.leaves.step)

    def restore(self) -> TrainState:
        """The state."""
        return self.leaves

    def reading(self) -> contextlib.AbstractContextManager[None]:
        """Does nothing: memory has no read errors."""
        return contextlib.nullcontext()

    def blocks(self, leaf: Any, worker: int | None = None) -> Iterator[Block]:
        """The whole array as one block."""
        del worker
        x = jax.random.key_data(leaf) if is_key(leaf) else leaf
        if isinstance(x, jax.Array) and not x.is_fully_addressable:
            x = multihost_utils.process_allgather(x, tiled=True)
        yield tuple(slice(0, length) for length in x.shape), np.asarray(x)


Source = StoredState | HeldState


def finite(source: Source, tree: Tree, num: int) -> np.ndarray:
    """Which of `num` workers have no NaN and no infinity in a part of `source.leaves`: `[W]`."""
    ok = np.ones(num, bool)
    with source.reading():
        for leaf in filter(_has_mean, jax.tree.leaves(tree)):
            for index, values in source.blocks(leaf):
                ok[index[0]] &= [np.isfinite(row).all() for row in values]
    return ok


def worker(source: Source, tree: Tree, i: int) -> Tree:
    """Worker i's arrays of a part of `source.leaves`."""
    with source.reading():
        return jax.tree.map(lambda leaf: _row(source, leaf, i), tree)


def mean(source: Source, tree: Tree, num: int, like: Tree | None = None) -> Tree:
    """As `stacked.mean`: the mean of the finite workers; of integers and keys, the first one's.

    The arrays are read once, and a second time if some worker turns out not to be finite.

    Args:
        source: the state.
        tree: a part of `source.leaves`.
        num: the number of workers.
        like: arrays `[W, ...]` with the shapes of a whole model. A leaf of another shape is sharded
            across the workers (`shard_state`), and is assembled instead of averaged.
    """

    def one(leaf: Any, whole: Any) -> Any:
        if leaf.shape != whole.shape:
            return _assembled(source, leaf, whole.shape[1:], ok)
        if _has_mean(leaf):
            return _mean(source, leaf, used, ok)
        return _row(source, leaf, int(used.argmax()))

    like = tree if like is None else like
    used, ok = np.ones(num, bool), np.ones(num, bool)
    with source.reading(), np.errstate(all="ignore"):
        result = jax.tree.map(one, tree, like)
        if ok.all():
            return result
        del result
        used[:] = ok
        return jax.tree.map(one, tree, like)


def _mean(source: Source, leaf: Any, used: np.ndarray, ok: np.ndarray) -> np.ndarray:
    """The mean of the `used` workers, summed in float32 or wider; clears `ok` of the non-finite."""
    result = _empty(leaf.shape[1:], leaf.dtype)
    wide = np.dtype(jnp.promote_types(leaf.dtype, jnp.float32))
    for (rows, *region), values in source.blocks(leaf):
        where: Any = (*region, ...)  # a view, also of a scalar
        part = result[where]
        if rows.start == 0:
            total = part if wide == part.dtype else np.empty(part.shape, wide)
            total[...] = 0
        for i in range(rows.start, rows.stop):
            if used[i]:
                ok[i] &= np.isfinite(values[i - rows.start]).all()
                total += values[i - rows.start]
        if rows.stop == len(used):
            total *= 1 / wide.type(used.sum())  # as XLA divides, so that it equals `stacked.mean`
            part[...] = total
        del values  # before the next block is read
    return result


def _row(source: Source, leaf: Any, i: int) -> Any:
    shape, dtype = as_numbers(leaf)
    result = _empty(shape[1:], dtype)
    for (rows, *region), values in source.blocks(leaf, i):
        if rows.start <= i < rows.stop:
            result[tuple(region)] = values[i - rows.start]
        del values
    return _as_keys(result, leaf.dtype) if is_key(leaf) else result


def _assembled(source: Source, leaf: Any, shape: tuple[int, ...], ok: np.ndarray) -> np.ndarray:
    """The array of which worker i holds the entries i, i + W, ... along one axis."""
    num, *share = leaf.shape
    axis = next(at for at, length in enumerate(shape) if share[at] != length)
    result = _empty(shape, leaf.dtype)
    shares = np.moveaxis(result.reshape(*share[: axis + 1], num, *share[axis + 1 :]), axis + 1, 0)
    for index, values in source.blocks(leaf):
        shares[index] = values
        ok[index[0]] &= [np.isfinite(row).all() for row in values]
    return result


def _as_keys(data: np.ndarray, dtype: Any) -> jax.Array:
    implementations = []
    note = lambda key: implementations.append(jax.random.key_impl(key))
    jax.eval_shape(note, jax.ShapeDtypeStruct((), dtype))
    return jax.random.wrap_key_data(jnp.asarray(data), impl=implementations[0])


def _empty(shape: tuple[int, ...], dtype: Any) -> np.ndarray:
    size = math.prod(shape) * np.dtype(dtype).itemsize
    memory = np.empty(size + _ALIGNMENT, np.uint8)
    start = -memory.ctypes.data % _ALIGNMENT
    return memory[start : start + size].view(dtype).reshape(shape)


def _has_mean(leaf: Any) -> bool:
    return jnp.issubdtype(leaf.dtype, jnp.inexact)
