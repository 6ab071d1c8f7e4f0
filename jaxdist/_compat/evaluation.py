"""The shapes from which 0.2.0 lowered its evaluation, before `training.evaluate.programs`."""

from typing import Any

import jax
import numpy as np
from jax.sharding import NamedSharding, PartitionSpec


def placed(run: Any, shapes: tuple[Any, Any]) -> tuple[Any, Any]:
    """A pair of shapes with shardings: what all workers share, and what each has of its own."""
    workers = run.workers

    def shared(x: Any) -> jax.ShapeDtypeStruct:
        like = workers.shardings(jax.ShapeDtypeStruct((workers.num, *x.shape), x.dtype))
        sharding = NamedSharding(like.mesh, PartitionSpec(*like.spec[1:]))
        return jax.ShapeDtypeStruct(x.shape, x.dtype, sharding=sharding)

    own = lambda x: jax.ShapeDtypeStruct(x.shape, x.dtype, sharding=workers.sharding)
    return jax.tree.map(shared, shapes[0]), jax.tree.map(own, shapes[1])


def chunk_shapes(run: Any) -> tuple[Any, jax.ShapeDtypeStruct]:
    """The shapes of a replicated chunk of the test set, and of its mask of real examples."""
    most = min(len(run.dataset.test), max(256, run.batch_size // run.microbatches))
    size, place = most + -most % run.workers.num, run.workers.replicated
    one = jax.tree.map(np.asarray, run.dataset.test[np.zeros(1, np.int64)])
    of = lambda x: jax.ShapeDtypeStruct((size, *x.shape[1:]), x.dtype, sharding=place)
    return jax.tree.map(of, one), jax.ShapeDtypeStruct((size,), bool, sharding=place)
