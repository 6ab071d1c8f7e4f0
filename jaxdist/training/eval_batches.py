"""The batches of an evaluation: how large they are, and which worker scores which example."""

import dataclasses
import math
from collections.abc import Iterator
from typing import Any

import jax
import numpy as np
from jax.extend.core import Jaxpr, jaxprs_in_params
from jax.sharding import Mesh, NamedSharding, PartitionSpec

from jaxdist.data import Loader, Source


@dataclasses.dataclass(frozen=True)
class Batches:
    """Batches `(examples, real)` with leaves `[workers, batch_size, ...]` that cover a source once.

    The examples are dealt to the workers in turn. `real` is false for the padding at the end.

    Attributes:
        workers: how many share the examples; 1 for batches that all workers get.
        batch_size: examples of a worker at a time.
        block: consecutive examples that go to the same worker.
        sharding: of a batch.
    """

    workers: int
    batch_size: int
    block: int
    sharding: jax.sharding.Sharding

    @classmethod
    def of(cls, mesh: Mesh, workers: int, size: int, most: int, block: int = 1) -> "Batches":
        """The fewest batches of at most `most` examples a worker, with the least padding.

        As in training, they are sharded across a worker's axis "fsdp" if that divides `most`.

        Args:
            mesh: of the workers.
            workers: as above.
            size: examples in the source.
            most: the largest batch size.
            block: as above.
        """
        parts = mesh.shape.get("fsdp", 1)
        parts = 1 if most % parts else parts
        share = _largest_share(size, workers, block)
        batch_size = parts * math.ceil(share / (math.ceil(share / most) * parts))
        spec = PartitionSpec("worker" if workers > 1 else None, "fsdp" if parts > 1 else None)
        return cls(workers, batch_size, block, NamedSharding(mesh, spec))

    def count(self, source: Source) -> int:
        """The number of batches."""
        return math.ceil(_largest_share(len(source), self.workers, self.block) / self.batch_size)

    def indices(self, worker: int, step: int) -> np.ndarray:
        """The examples of a worker's batch, `[B]`; those past the source's end are padding."""
        turn, within = np.divmod(step * self.batch_size + np.arange(self.batch_size), self.block)
        return (turn * self.workers + worker) * self.block + within

    def read(self, source: Source) -> Iterator[Any]:
        """The batches, on the devices. Each process reads only what its own devices score."""
        return map(Loader(_Padded(source), self, self.sharding), range(self.count(source)))

    def shapes(self, example: Any) -> Any:
        """What a batch looks like, given a batch of one example."""

        def of(x: Any) -> jax.ShapeDtypeStruct:
            shape = self.workers, self.batch_size, *x.shape[1:]
            kind = jax.dtypes.canonicalize_dtype(x.dtype)
            return jax.ShapeDtypeStruct(shape, kind, sharding=self.sharding)

        return jax.tree.map(of, (example, np.ones(1, bool)))


def largest_array(jaxpr: Jaxpr) -> int:
    """The bytes of the largest array that a program computes."""
    sizes = [0]
    for equation in jaxpr.eqns:
        avals: list[Any] = [result.aval for result in equation.outvars]
        sizes += [x.size * x.dtype.itemsize for x in avals if hasattr(x, "dtype")]
        sizes += map(largest_array, jaxprs_in_params(equation.params))
    return max(sizes)


def _largest_share(size: int, workers: int, block: int) -> int:
    turns, rest = divmod(size, workers * block)
    return turns * block + min(rest, block)


class _Padded:
    """A source of pairs (example, whether it exists), with the first example past its end."""

    def __init__(self, source: Source):
        self._source = source

    def __len__(self) -> int:
        return len(self._source)

    def __getitem__(self, indices: np.ndarray) -> tuple[Any, np.ndarray]:
        real = indices < len(self)
        return self._source[np.where(real, indices, 0)], real

    @property
    def labels(self) -> np.ndarray:
        return self._source.labels
