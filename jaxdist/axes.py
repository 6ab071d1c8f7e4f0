"""The worker axis: the number of workers and the index of the current one."""

import math

import jax
from jax import lax

Axis = str | tuple[str, str]
WORKERS = ("worker", "local")
"""What `Workers` calls its mesh axis and, with several workers on a device, its `vmap` axis."""


def size(axis: Axis) -> int:
    """The number of workers W on `axis`.

    Raises:
        ValueError: if the axis is not bound, that is, outside of `Workers.spmd`, `shard_map` or
            `vmap(axis_name=...)`; or if it is only a part of the axis of `Workers`.
    """
    names = (axis,) if isinstance(axis, str) else tuple(axis)
    here = {name: n for name in {*WORKERS, *names} if (n := bound(name)) is not None}
    if not here.keys() >= {*names}:
        there = [name for name in WORKERS if name in here]
        hint = f" (bound are {there}; Workers.axis is the axis to use)" if there else ""
        raise ValueError(
            f"axis={axis!r} is not bound here: allowed is a call inside Workers.spmd, "
            f"jax.shard_map or jax.vmap with axis_name={axis!r}{hint}"
        )
    if {*names} & {*WORKERS}:
        outer, inner = WORKERS
        part = (outer in here and outer not in names) or (
            inner not in names and here.get(inner, 1) > 1
        )
        if part or (len(names) > 1 and names != WORKERS):
            raise ValueError(
                f"axis={axis!r}: allowed is Workers.axis, which is right on any devices; workers "
                f"are on {WORKERS!r} here, several on a device, and only some of them would take "
                f"part"
            )
    return math.prod(here[name] for name in names)


def bound(name: str) -> int | None:
    """The size of an axis, or None where there is none of that name."""
    try:
        return lax.axis_size(name)
    except NameError:
        return None


def inside() -> dict[str, int]:
    """The mesh axes that lie inside a worker here, and their sizes; none where they are manual."""
    mesh = jax.sharding.get_abstract_mesh()
    if not mesh.manual_axes:
        return {}
    return {name: size for name, size in mesh.shape.items() if name not in mesh.manual_axes}


def index(axis: Axis) -> jax.Array:
    """This worker's index, int32 in [0, W)."""
    size(axis)
    return lax.axis_index(axis)
