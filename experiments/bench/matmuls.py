"""The limit of a workload: its FLOPs as square matmuls, and nothing else."""

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import jax
import numpy as np
from jax import lax
from jax.sharding import Mesh, NamedSharding
from jax.sharding import PartitionSpec as P

from experiments.bench import common


def limit(flops: float, devices: Sequence[Any], dtype: Any = np.float32) -> Callable[[int], float]:
    """A side whose steps do so many FLOPs, shared equally by the devices.

    The matrices fit in a core's cache on a CPU, and fill the matrix units elsewhere. The time is
    scaled from a whole number of products to the exact FLOPs.
    """
    side = 256 if devices[0].platform == "cpu" else 4096
    products = flops / len(devices) / (2 * side**3)
    times = max(1, round(products))
    power = lambda a: lax.fori_loop(0, times, lambda _, b: b @ a, a, unroll=8)
    rows = NamedSharding(Mesh(np.array(devices), ("device",)), P("device"))
    program = jax.jit(jax.shard_map(power, mesh=rows.mesh, in_specs=rows.spec, out_specs=rows.spec))
    means = np.full((len(devices) * side, side), 1 / side, dtype)  # their own square
    run = common.repeated(program, jax.device_put(means, rows))
    return lambda steps: run(steps) * products / times


def transformer_gradient(arrays: Mapping[str, np.ndarray], sequences: int, length: int) -> int:
    """The FLOPs of a tied Transformer's gradient, with only the unmasked half of attention."""
    dense = sum(
        x.size for name, x in arrays.items() if name.endswith(("kernel", "embed/embedding"))
    )
    queries = sum(len(x) for name, x in arrays.items() if name.endswith("out/kernel"))
    return 6 * (dense + queries * length) * sequences * length


def resnet(arrays: Mapping[str, np.ndarray], images: Sequence[int], *, gradient: bool) -> int:
    """The FLOPs of a ResNet of basic blocks, whose stages halve the side and double the width."""
    stem = arrays["stem/conv/kernel"]

    def forward(kernel: np.ndarray) -> int:
        halvings = kernel.shape[-1] // stem.shape[-1]
        pixels = math.prod(images[1:3]) // halvings**2 if kernel.ndim == 4 else 1
        return 2 * images[0] * pixels * kernel.size

    total = sum(forward(x) for name, x in arrays.items() if name.endswith("kernel"))
    return 3 * total - forward(stem) if gradient else total  # the images need no gradient
