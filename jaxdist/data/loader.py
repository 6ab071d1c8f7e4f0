"""The loader: a step's batch of every worker, as global arrays on the mesh."""

import functools
from collections.abc import Callable
from typing import Any, Protocol

import jax
import numpy as np

from jaxdist.data.interfaces import RandomSource, SlowSource, Source, draws_of, read

Rows = tuple[range, range]
"""A block of a batch `[W, B]`: of which workers, and which of their examples."""

Block = list[np.ndarray]
"""A block's arrays `[workers, examples, ...]`, leaf by leaf."""


class Order(Protocol):
    """Which examples each worker gets at each step, as a `Sampler` says.

    For a `RandomSource` it also needs the method `draws` of a `Sampler`.
    """

    @property
    def workers(self) -> int:
        """Number of workers, W."""

    @property
    def batch_size(self) -> int:
        """Examples per worker and step, B."""

    def indices(self, worker: int, step: int) -> np.ndarray:
        """The examples of a worker's batch at a step, `[B]`."""


class Reader:
    """What a process reads of each batch, in numpy. It may be sent to another process.

    Args:
        source: the examples.
        sampler: which examples.
        parts: the blocks that are read.
        in_order: as of `Loader`.
    """

    def __init__(
        self,
        source: Source | RandomSource,
        sampler: Order,
        parts: list[Rows],
        *,
        in_order: bool = False,
    ):
        self.source, self.sampler, self.parts = source, sampler, parts
        slow = source if isinstance(source, SlowSource) else None
        self._announce = _Announcer(slow, self._indices) if slow is not None and in_order else None

    def __call__(self, step: int | np.ndarray) -> list[Block]:
        """The blocks at a step, or at each worker's own, `[W]`; each example is read once."""
        steps = np.broadcast_to(step, self.sampler.workers)
        if self._announce is not None:
            self._announce(steps)
        examples = read(self.source, self._indices(steps), self._draws(steps))
        leaves, blocks, start = jax.tree.leaves(examples), [], 0
        for rows in self.parts:
            shape = tuple(map(len, rows))
            stop = start + shape[0] * shape[1]
            blocks.append([leaf[start:stop].reshape(*shape, *leaf.shape[1:]) for leaf in leaves])
            start = stop
        return blocks

    def _indices(self, steps: np.ndarray) -> np.ndarray:
        of = lambda w, cut: self.sampler.indices(w, int(steps[w]))[cut]
        return np.concatenate([of(w, cut) for w, cut in self._cuts()])

    def _draws(self, steps: np.ndarray) -> np.ndarray:
        if not (number := draws_of(self.source)):
            return np.zeros(0)
        sampler: Any = self.sampler
        of = lambda w, cut: sampler.draws(w, int(steps[w]), number)[cut]
        return np.concatenate([of(w, cut) for w, cut in self._cuts()])

    def _cuts(self) -> list[tuple[int, slice]]:
        """The workers, and which of a worker's examples, in the order of the blocks."""
        return [(w, slice(batch.start, batch.stop)) for ws, batch in self.parts for w in ws]


class Loader:
    """Batches of all workers: `loader(step)` is a tree of arrays `[W, B, ...]`, as (x, y).

    batch[w, b] = source[sampler.indices(w, step)[b]], leaf by leaf

    A pure function of the step: steps may be asked for in any order, on any number of processes.
    Each process reads only the examples that its own devices hold, each of them once.

    Args:
        source: the examples.
        sampler: which examples; a `UniformSampler` over the source gives probe batches.
        sharding: how `[W, B]` lies on the devices, such as `Workers.sharding`.
        in_order: steps will be asked for one after the other, so that a `SlowSource` hears of
            those to come.

    Raises:
        ValueError: if the sharding does not divide workers and batch evenly.

    Example:
        >>> from jaxdist.data import Sampler, digits, shards
        >>> train = digits().train
        >>> sampler = Sampler(shards.iid(train, 4, seed=0), batch_size=32, seed=0)
        >>> loader = Loader(train, sampler, jax.sharding.SingleDeviceSharding(jax.devices()[0]))
        >>> [array.shape for array in loader(0)]
        [(4, 32, 8, 8, 1), (4, 32)]
    """

    def __init__(
        self,
        source: Source | RandomSource,
        sampler: Order,
        sharding: jax.sharding.Sharding,
        *,
        in_order: bool = False,
    ):
        self.source = source
        self.sampler = sampler
        self.sharding = sharding
        self._rows = sampler.workers, sampler.batch_size
        try:
            sharding.shard_shape(self._rows)
        except ValueError as error:
            raise ValueError(
                f"sharding={sharding}: allowed are those that divide [W, B] = {list(self._rows)}"
            ) from error
        here = sharding.addressable_devices_indices_map(self._rows).values()
        parts = [*dict.fromkeys(map(self._part, here))]
        self.read = Reader(source, sampler, parts, in_order=in_order)
        slow = source if isinstance(source, SlowSource) else None
        example = source[np.zeros(1, np.int64)] if slow is None else slow.example
        leaves, self._tree = jax.tree.flatten(example)
        self._shapes = [(*self._rows, *part.shape[1:]) for part in leaves]
        self._types = [jax.dtypes.canonicalize_dtype(part.dtype) for part in leaves]

    @property
    def shapes(self) -> Any:
        """What every batch looks like, without reading one."""
        return self._tree.unflatten(
            jax.ShapeDtypeStruct(shape, kind, sharding=self.sharding)
            for shape, kind in zip(self._shapes, self._types, strict=True)
        )

    def __call__(self, step: int | np.ndarray) -> Any:
        """The batch of each worker at a step (an integer from 0), or each at its own: `[W]`."""
        return self.put(self.read(step))

    def put(self, blocks: list[Block]) -> Any:
        """The batch whose blocks this process has read, on the devices."""
        block = dict(zip(self.read.parts, blocks, strict=True))
        part = lambda which, index: block[self._part(index)][which]
        return self._tree.unflatten(
            jax.make_array_from_callback(shape, self.sharding, functools.partial(part, which))
            for which, shape in enumerate(self._shapes)
        )

    def _part(self, index: tuple[slice, ...] | None) -> Rows:
        """The rows `[W, B]` of a device's part of an array."""
        cuts = zip(self._rows, index or (slice(None),) * 2, strict=False)
        workers, batch = (range(n)[cut] for n, cut in cuts)
        return workers, batch


class _Announcer:
    """Lets a source hear of the batches that come next, as far ahead as it has room.

    Args:
        source: the source.
        indices: the examples of a batch, as a function of each worker's step.
    """

    def __init__(self, source: SlowSource, indices: Callable[[np.ndarray], np.ndarray]):
        self._source, self._indices = source, indices
        self._announced: np.ndarray | None = None

    def __call__(self, steps: np.ndarray) -> None:
        """The batch of these steps is about to be read."""
        last = steps - 1 if self._announced is None else np.maximum(self._announced, steps - 1)
        while self._source.expect(self._indices(last + 1)):
            last = last + 1
        self._announced = last
