"""Per-device shards of a worker's arrays, for workers that are sharded across devices.

The mesh axes inside a worker are XLA's, which gathers what is split over them before it is put
together with other arrays, or gathered or exchanged by the workers. Here these axes are manual:
each device works on its part of every array, and nothing is gathered.
"""

import dataclasses
import functools
import math
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import jax
from jax import lax
from jax.sharding import PartitionSpec

from jaxdist.axes import WORKERS, bound, inside
from jaxdist.specs import Names, entry_names, in_force, spec_of
from jaxdist.trees import LARGEST, cut, join

Tree = Any
P = PartitionSpec

LARGE = 2**20
"""Numbers from which on an array is sent as it lies: smaller ones are put together."""


@functools.partial(jax.tree_util.register_dataclass, data_fields=["value"], meta_fields=["axes"])
@dataclasses.dataclass(frozen=True)
class Part:
    """Arrays of each device of a worker: a row a device, or without rows if `axes` are none.

    Attributes:
        value: a tree of arrays `[devices, ...]`, whose first axis is split over `axes`.
        axes: along which devices have something else.
    """

    value: Tree
    axes: Names


def on_devices(fn: Callable, args: tuple, given: tuple, result: Any) -> Any:
    """`fn(*args)` on each device of a worker, with its part of all arrays.

    Args:
        fn: must not close over traced arrays.
        args: trees of a worker's arrays.
        given: the specs of each, trees or beginnings of trees.
        result: that of what comes out.
    """
    if not (names := _split_over()):
        return fn(*args)
    return jax.shard_map(
        fn,
        in_specs=given,
        out_specs=result,
        axis_names={*names},
        check_vma=bound(WORKERS[1]) is None,
    )(*args)


def on_flat(fn: Callable, tree: Tree, *others: Tree, front: int = 0) -> Tree:
    """Applies `fn` to the tree as flat arrays `[n]`, on each device to what it has.

    There is one for each type, of the leaves that are split over the same axes; several where one
    would have more than `LARGEST` numbers, within which JAX's int32 can count.

    Args:
        fn: `fn(flat, *others)` gives an array `[..., n]`, with `front` axes before the last.
        tree: arrays.
        *others: what else `fn` needs, the same on all devices of a worker.
        front: how many axes there are then in front of those of the leaves.
    """
    each = lambda flats, axes, *others: [fn(x, *others) for x in flats]
    return on_flats(each, tree, *others, front=front)


def on_arrays(fn: Callable, tree: Tree, *, front: int = 0) -> Tree:
    """As `on_flat` for what may be done to arrays of any shape, which costs less memory.

    Leaves of `LARGE` numbers and more are as they lie, only others are put together.
    """
    each = lambda arrays, axes: [fn(x) for x in arrays]
    return on_flats(each, tree, front=front, large=LARGE)


def on_leaves(fn: Callable, tree: Tree, along: Sequence[int], multiple: int = 1) -> Tree:
    """Applies `fn(leaf, dim)` to each leaf and the axis of it that is `along`, on each device.

    A leaf is put together along that axis first if a device's part of it is no `multiple` there.
    """
    leaves, specs, treedef = placed(tree)

    def fitting(x, spec, dim):
        fits = local(x, spec).shape[dim] % multiple == 0
        return spec if fits else P(*(None if i == dim else e for i, e in enumerate(spec)))

    specs = [fitting(*each) for each in zip(leaves, specs, along, strict=True)]
    each = lambda leaves: [fn(x, dim) for x, dim in zip(leaves, along, strict=True)]
    return treedef.unflatten(on_devices(each, (leaves,), (specs,), specs))


def on_flats(
    fn: Callable, tree: Tree, *others: Tree, front: int = 0, large: int | None = None
) -> Tree:
    """Applies `fn(flats, axes, *others)` to all flat arrays at once.

    Args:
        fn: takes lists of arrays, and of the axes over which each of them is split; gives a list
            of arrays.
        tree: as in `on_flat`.
        *others: as there.
        front: as there.
        large: numbers from which on a leaf is not flattened; None for never.
    """
    leaves, specs, treedef = placed(tree)
    mine = [local(x, spec) for x, spec in zip(leaves, specs, strict=True)]
    buckets = _buckets(mine, specs, large)
    axes = [axes_of(specs[at[0]]) for at in buckets]

    def one(leaves, others):
        alone = lambda at: len(at) == 1 and large is not None
        parts = [
            leaves[at[0]] if alone(at) else join([leaves[i].ravel() for i in at]) for at in buckets
        ]
        out: list[Any] = [None] * len(leaves)
        for at, made in zip(buckets, fn(parts, axes, *others), strict=True):
            cut = [made] if alone(at) else _cut(made, [mine[i] for i in at])
            for i, x in zip(at, cut, strict=True):
                out[i] = x
        return out

    after = [P(*[None] * front, *spec) for spec in specs]
    return treedef.unflatten(on_devices(one, (leaves, others), (specs, P()), after))


def messages(make: Callable, tree: Tree, *others: Tree, flat: bool = False) -> Tree:
    """What each device makes of its parts of the leaves, as messages to other workers.

    Args:
        make: `make(leaves, axes, *others)`, of leaves split over the same axes, or with `flat` of
            an array `[n]` of those of one type; gives a tree of arrays.
        tree: arrays.
        *others: as in `on_flat`.
        flat: see `make`.

    Returns:
        The message, or a list of them; where the worker is split, `Part`s.
    """
    leaves, specs, _ = placed(tree)
    groups = _groups(leaves, specs, flat)
    rows = lambda axes: lambda x: x[None] if axes else x

    def one(leaves, others):
        out = []
        for at, axes in groups:
            given = [leaves[i] for i in at]
            made = make(join([x.ravel() for x in given]) if flat else given, axes, *others)
            out.append(jax.tree.map(rows(axes), made))
        return out

    after = [P(axes) if axes else P() for _, axes in groups]
    made = on_devices(one, (leaves, others), (specs, P()), after)
    if _split_over():
        made = [Part(m, axes) for m, (_, axes) in zip(made, groups, strict=True)]
    return made[0] if len(made) == 1 else made


def read(fn: Callable, message: Tree, like: Tree, *others: Tree, flat: bool = False) -> Tree:
    """The tree that `messages` stand for.

    Args:
        fn: `fn(message, leaves, axes, *others)`, the leaves as `jax.ShapeDtypeStruct`; gives a list
            of arrays, or with `flat` an array `[n]` or longer.
        message: what `messages` gave, of this worker or another.
        like: a tree of the shapes that went in.
        *others: as there.
        flat: as there.
    """
    leaves, specs, treedef = placed(like)
    mine = [local(x, spec) for x, spec in zip(leaves, specs, strict=True)]
    groups = _groups(leaves, specs, flat)
    sent = [message] if len(groups) == 1 else message
    values = [m.value if isinstance(m, Part) else m for m in sent]

    def one(values, others):
        out: list[Any] = [None] * len(mine)
        for (at, axes), value in zip(groups, values, strict=True):
            value = jax.tree.map(lambda x, axes=axes: x[0] if axes else x, value)
            result = fn(value, [mine[i] for i in at], axes, *others)
            result = _cut(result, [mine[i] for i in at]) if flat else result
            for i, x in zip(at, result, strict=True):
                out[i] = x
        return out

    given = [P(axes) if axes else P() for _, axes in groups]
    return treedef.unflatten(on_devices(one, (values, others), (given, P()), specs))


def axes_of(spec: Iterable[Any]) -> Names:
    """The axes over which it splits, of those that have more than one device."""
    sizes = inside()
    named = {name for entry in spec for name in entry_names(entry)}
    return tuple(name for name, size in sizes.items() if name in named and size > 1)


def parts_along(axes: Names) -> int:
    """Into how many parts some axes split, in what `on_devices` runs."""
    return math.prod(lax.axis_size(name) for name in axes)


def local(x: Any, spec: PartitionSpec) -> jax.ShapeDtypeStruct:
    """A device's part of an array."""
    sizes, shape = inside(), list(x.shape)
    for i, entry in enumerate(spec):
        shape[i] //= math.prod(sizes.get(name, 1) for name in entry_names(entry))
    return jax.ShapeDtypeStruct(tuple(shape), x.dtype)


def is_split() -> bool:
    """Whether a worker is split over devices here, and they are not each by itself."""
    return bool(_split_over())


def placed(tree: Tree) -> tuple[list[Any], list[PartitionSpec], Any]:
    """The leaves of a worker's tree, how each is split here, and the tree's structure."""
    sizes, leaves, specs = _split_over(), [], []
    is_part = lambda x: isinstance(x, Part)
    for path, x in jax.tree_util.tree_leaves_with_path(tree, is_leaf=is_part):
        for leaf in jax.tree.leaves(x):
            leaves.append(leaf)
            if not sizes:
                specs.append(P())
            elif is_part(x):
                specs.append(P(x.axes) if x.axes else P())
            else:
                specs.append(spec_of(path, leaf.shape, sizes, in_force()))
    return leaves, specs, jax.tree.structure(tree)


def _split_over() -> dict[str, int]:
    """The axes inside a worker here, none if they have one device."""
    sizes = inside()
    return sizes if math.prod(sizes.values()) > 1 else {}


def _cut(flat: jax.Array, leaves: Sequence[Any]) -> list[jax.Array]:
    pieces = cut(flat, [x.size for x in leaves])
    return [y.reshape(*y.shape[:-1], *x.shape) for x, y in zip(leaves, pieces, strict=True)]


def _groups(
    leaves: Sequence[Any], specs: Sequence[PartitionSpec], flat: bool
) -> list[tuple[list[int], Names]]:
    """Which leaves are in one message, and over which axes they are split."""
    if flat:
        mine = [local(x, spec) for x, spec in zip(leaves, specs, strict=True)]
        return [(at, axes_of(specs[at[0]])) for at in _buckets(mine, specs, None)]
    by_axes: dict[Names, list[int]] = {}
    for i, spec in enumerate(specs):
        by_axes.setdefault(axes_of(spec), []).append(i)
    return [(at, axes) for axes, at in sorted(by_axes.items())]


def _buckets(
    leaves: Sequence[Any], specs: Sequence[PartitionSpec], large: int | None
) -> list[list[int]]:
    """Which leaves go together: of a type, split alike, of at most `LARGEST` elements in all."""
    buckets: list[list[int]] = []
    kinds = [(str(x.dtype), axes_of(spec)) for x, spec in zip(leaves, specs, strict=True)]
    for kind in sorted({*kinds}):
        held = LARGEST + 1
        for i in [i for i, of_leaf in enumerate(kinds) if of_leaf == kind]:
            if large is not None and leaves[i].size >= large:
                buckets.append([i])
                continue
            held += leaves[i].size
            if held > LARGEST:
                together: list[int] = []
                buckets.append(together)
                held = leaves[i].size
            together.append(i)
    return buckets
