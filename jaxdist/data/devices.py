"""Work on examples that do not depend on each other, on all devices of a process."""

from typing import Any

import jax
import numpy as np
from jax.sharding import Mesh, NamedSharding, PartitionSpec


def shard_batch(batch: Any) -> Any:
    """Deals the examples of a batch to this process's devices, as many as divide their number.

    A compiled attack or explanation that is given them runs on these devices side by side. On a CPU
    call `jaxdist.workers.force_host_devices` first, for a device a core: XLA computes the
    convolutions of small images on one core a device.

    Args:
        batch: a tree of arrays `[B, ...]`.

    Raises:
        ValueError: if they have no first axis of one length.

    Example:
        >>> x, y = shard_batch((np.ones((16, 3)), np.arange(16)))
        >>> jax.jit(lambda x, y: x.sum(1) * y)(x, y)[:3].tolist()
        [0.0, 3.0, 6.0]
    """
    shapes = [np.shape(x) for x in jax.tree.leaves(batch)]
    if len({shape[:1] for shape in shapes}) != 1 or not shapes[0]:
        raise ValueError(f"batch of shapes {shapes}: allowed are arrays [B, ...] with one B")
    devices = jax.local_devices()
    number = max(n for n in range(1, len(devices) + 1) if shapes[0][0] % n == 0)
    mesh = Mesh(np.array(devices[:number]), ("examples",))
    return jax.device_put(batch, NamedSharding(mesh, PartitionSpec("examples")))
