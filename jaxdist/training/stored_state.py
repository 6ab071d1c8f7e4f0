"""Reads single arrays of a checkpoint, chunk by chunk, without restoring the rest.

Orbax stores a state as one zarr array per leaf, in an OCDBT database, under the leaf's path joined
by dots. TensorStore reads these directly, so no device and no other process takes part.
"""

import collections
import contextlib
import dataclasses
import functools
import itertools
import math
from collections.abc import Iterator
from typing import Any

import jax
import numpy as np

from jaxdist import storage
from jaxdist.training import checkpoint, migration
from jaxdist.training.run import Run
from jaxdist.training.state import TrainState, abstract

Block = tuple[tuple[slice, ...], np.ndarray]
"""A part of an array `[W, ...]`: its index, and its values."""

PREFETCH = 2**28
"""The most bytes that are read ahead, or an eighth of a model if that is less."""

_INDEX_CACHE = {"cache_pool#index": {"total_bytes_limit": 10**8}}


@dataclasses.dataclass(frozen=True)
class Leaf:
    """An array of a checkpoint: its name there, its shape and type, and its recorded digest."""

    name: str
    shape: tuple[int, ...]
    dtype: Any
    digest: int


class StoredState:
    """The state in a checkpoint, of which only the note has been read.

    Args:
        directory: the run's folder of checkpoints.
        step: of a complete checkpoint.
        run: the run.

    Attributes:
        step: the step.
        workers: the number of workers that were saved; an elastic run may have another.

    Raises:
        ValueError: if the note is damaged, or was written by a newer jaxdist or for another
            configuration.
    """

    def __init__(self, directory: storage.Location, step: int, run: Run):
        self.step, self._directory, self._run = step, directory, run
        self._folder = directory / str(step)
        self._version, note = checkpoint.read_note(directory, step)
        checkpoint.check_same(note["config"], run, f"checkpoint {self._folder}")
        self.workers, self._digests = note["workers"], note["digest"]
        self._verified: set[str] = set()

    def restore(self) -> TrainState:
        """The whole state, on the run's devices.

        Raises:
            ValueError: if the checkpoint is damaged or has been removed.
        """
        self._check_kept()
        with checkpoint.Checkpoints(self._directory, self._run) as checkpoints:
            return checkpoints.restore(self.step)

    @functools.cached_property
    def leaves(self) -> TrainState:
        """The state with a `Leaf` in place of each array.

        Raises:
            ValueError: if the checkpoint has another number of arrays than the run's state.
        """
        template = abstract(self._run)
        if self._version == 1:
            template = migration.stored_state(template)
            if self._run.resumed is None:
                checkpoint.warn_of_changed_defaults(self._run, self._folder)
        shapes, structure = jax.tree_util.tree_flatten_with_path(template)
        with self.reading():
            if len(shapes) != len(self._digests):
                raise ValueError(f"it holds {len(self._digests)} arrays, the run {len(shapes)}")
        return structure.unflatten(
            Leaf(jax.tree_util.keystr(path, simple=True, separator="."), x.shape, x.dtype, digest)
            for (path, x), digest in zip(shapes, self._digests, strict=True)
        )

    @contextlib.contextmanager
    def reading(self) -> Iterator[None]:
        """Turns a failure of `blocks` into one error that names the checkpoint and the cause."""
        try:
            with checkpoint.readable(self._directory, self.step, "state"):
                yield
        except ValueError:
            self._check_kept()
            raise

    def blocks(self, leaf: Leaf, worker: int | None = None) -> Iterator[Block]:
        """The stored chunks of an array `[W, ...]`; of random keys, their data.

        The chunks of one region follow each other in the order of the workers. A digest covers all
        workers, so the first pass over an array reads all of it, and raises at its end if the
        array is damaged.

        Args:
            leaf: one of `leaves`.
            worker: later passes skip the chunks that hold nothing of this worker.
        """
        array, verify = self._open(leaf), leaf.name not in self._verified
        chunk = array.chunk_layout.read_chunk.shape
        rows, *others = (
            [slice(at, min(at + size, length)) for at in range(0, length, size)]
            for length, size in zip(array.shape, chunk, strict=True)
        )
        if worker is not None and not verify:
            rows = [rows[worker // chunk[0]]]
        indices = ((row, *region) for region in itertools.product(*others) for row in rows)
        ahead = self._prefetch // (math.prod(chunk) * array.dtype.numpy_dtype.itemsize)
        reads = ((index, array[index].read()) for index in indices)
        digest = 0
        for index, read in _started_early(reads, min(ahead, 64)):
            values = read.result()
            digest += _bit_sum(values) if verify else 0
            yield index, values
            del read, values  # before the next read starts
        if verify and digest % 2**32 != leaf.digest:
            raise checkpoint.DamagedError(f"{leaf.name} is not the array that was saved")
        self._verified.add(leaf.name)

    def _open(self, leaf: Leaf) -> Any:
        import tensorstore

        has = lambda name: self._database.read(f"{name}/.zarray").result().state == "value"
        if not has(leaf.name) and has("step"):  # without any array, it is damaged instead
            raise ValueError(f"it has no array {leaf.name}")
        spec = {"driver": "zarr", "fill_missing_data_reads": False}
        array = tensorstore.open(spec, kvstore=self._database / f"{leaf.name}/", read=True).result()
        shape, dtype = as_numbers(leaf)
        if (array.shape, array.dtype.numpy_dtype) != (shape, dtype):
            raise ValueError(
                f"{leaf.name} is {array.dtype.name} {list(array.shape)}, in the run {dtype} "
                f"{list(shape)}"
            )
        return array

    @functools.cached_property
    def _database(self) -> Any:
        import tensorstore

        folder = self._folder / "state"
        base: Any = f"{folder}/"
        if not storage.is_remote(folder):
            base = {"driver": "file", "path": f"{folder.resolve()}/"}
        context = tensorstore.Context(_INDEX_CACHE | {"gcs_request_retries": storage.RETRIES})
        spec = {"driver": "ocdbt", "base": base, "cache_pool": "cache_pool#index"}
        return tensorstore.KvStore.open(spec, context=context).result()

    @functools.cached_property
    def _prefetch(self) -> int:
        """A chunk in flight exists three times: compressed, decoded and as the result."""
        return min(size_of(abstract(self._run).params) // self.workers // 8, PREFETCH)

    def _check_kept(self) -> None:
        if self.step not in checkpoint.steps_in(self._directory):
            raise ValueError(
                f"checkpoint {self._folder} has been removed since the run was loaded. A large "
                f"checkpoint is read on demand: load the run again, and take the models you need "
                f"before a newer checkpoint replaces this one"
            ) from None


def size_of(tree: Any) -> int:
    """The bytes of a tree of arrays or of their shapes and types."""
    return sum(math.prod(x.shape) * x.dtype.itemsize for x in jax.tree.leaves(tree))


def is_key(x: Any) -> bool:
    """Whether an array or a `Leaf` holds random keys."""
    return jax.dtypes.issubdtype(x.dtype, jax.dtypes.prng_key)


def as_numbers(x: Any) -> tuple[tuple[int, ...], np.dtype]:
    """The shape and type with which an array is stored: of random keys, those of their data."""
    if is_key(x):
        x = jax.eval_shape(jax.random.key_data, jax.ShapeDtypeStruct(x.shape, x.dtype))
    return tuple(x.shape), np.dtype(x.dtype)


def _bit_sum(values: np.ndarray) -> int:
    """The sum of the bit patterns modulo 2^32, as a checkpoint's note records it."""
    return int(values.view(f"u{values.itemsize}").sum(dtype=np.uint32))


def _started_early(reads: Iterator[Any], ahead: int) -> Iterator[Any]:
    """The items of an iterator, which is kept `ahead` items in advance."""
    started = collections.deque(itertools.islice(reads, ahead + 1))
    while started:
        yield started.popleft()
        started.extend(itertools.islice(reads, 1))
