"""How an aggregate of the workers' trees is computed: each worker combines a part of them."""

import dataclasses
import functools
from collections.abc import Callable
from typing import Any

import jax
import jax.numpy as jnp

from jaxdist import collectives, within
from jaxdist._compat import robust as old_robust
from jaxdist.checks import check_scalar
from jaxdist.collectives import Axis
from jaxdist.parts import Names, on_flats

Tree = Any
Rows = list[jax.Array]
Total = Callable[[Rows], jax.Array]
Combine = Callable[[Rows, jax.Array, Total], Rows]


@dataclasses.dataclass(frozen=True)
class Aggregate:
    """What stands for the mean of the workers.

    Attributes:
        name: its name in `AGGREGATES`.
        combine: `combine(rows, good [W], total) -> [n] each`. The rows are arrays `[W, n]`, one or
            more with the same n coordinates of all workers each; `total` is the sum of arrays of
            one shape, one for each of them, over them and over all workers and devices, for norms.
            A row that is not good is to be left out, and is zeros. Where none is good what comes
            out does not matter.
        bad: how many bad workers it is made for, on which the number of workers it needs depends.
    """

    name: str
    combine: Combine
    bad: int = 0

    def __post_init__(self):
        object.__setattr__(self, "combine", old_robust.Combine.of(self.combine))

    def check(self, num: int) -> None:
        """Raises a ValueError if `num` workers are too few."""
        least = 2 * self.bad + (3 if "krum" in self.name else 1)
        if num < least:
            raise ValueError(
                f"aggregate={self.name!r} for {num} workers: allowed are at least {least}, as it "
                f"is made for {self.bad} bad ones"
            )


def aggregate(
    chosen: Aggregate, tree: Tree, axis: Axis, good: jax.Array | bool = True
) -> tuple[Tree, jax.Array]:
    """The aggregate of all workers' trees, in the place of `collectives.mean`.

    Sends an all-to-all and an all-gather of d numbers, the bytes of an all-reduce, and besides W
    numbers for who is good and what the aggregate needs for norms, W numbers or W^2 each time.

    Args:
        chosen: the aggregate.
        tree: this worker's.
        axis: the workers' axis.
        good: whether this worker counts; one that does not may hold anything, NaN too.

    Returns:
        The aggregate, in the leaves' types, NaN if no worker is good; and how many are.

    Raises:
        ValueError: if there are too few workers, or `good` is no scalar.

    Example:
        >>> import jaxdist.robust
        >>> f = lambda x: aggregate(jaxdist.robust.median(), x, "w")[0]
        >>> jax.vmap(f, axis_name="w")(jnp.array([1.0, 2.0, 99.0])).tolist()
        [2.0, 2.0, 2.0]
    """
    num = collectives.size(axis)
    chosen.check(num)
    check_scalar("good", good)
    everyone = collectives.gather_scalars(jnp.asarray(good, jnp.float32), axis)
    types = {jnp.promote_types(x.dtype, jnp.float32) for x in jax.tree.leaves(tree)}
    widest = jnp.result_type(*types)

    def on_parts(flats, axes, everyone):
        rows = [_exchanged(flat, axis, everyone) for flat in flats]
        total = lambda parts: collectives.sum(_over_devices(parts, axes), axis)
        combined = chosen.combine(rows, everyone > 0, total)
        combined = [jnp.where(everyone.sum() > 0, x, jnp.nan) for x in combined]
        whole = [collectives.all_gather(x, axis).reshape(-1) for x in combined]
        return [x[: flat.size] for x, flat in zip(whole, flats, strict=True)]

    widened = jax.tree.map(lambda x: x.astype(widest), tree)
    result = on_flats(on_parts, widened, everyone)
    return jax.tree.map(lambda f, x: f.astype(x.dtype), result, tree), everyone.sum()


def _exchanged(flat: jax.Array, axis: Axis, everyone: jax.Array) -> jax.Array:
    """Of a W-th of the coordinates the values of all workers, `[W, n]`."""
    num = collectives.size(axis)
    parts = jnp.pad(flat, (0, -flat.size % num)).reshape(num, -1)
    rows = collectives.all_to_all(parts, axis)
    return jnp.where(everyone[:, None] > 0, rows, 0)


def _over_devices(parts: Rows, axes: list[Names]) -> jax.Array:
    """The sum of arrays, each over the devices that have something else of it."""
    summed = [within.over_devices(x, along) for x, along in zip(parts, axes, strict=True)]
    return functools.reduce(jnp.add, summed)
