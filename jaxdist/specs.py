"""Partition specs: how a worker's arrays are sharded across the mesh axes within the worker."""

import contextlib
import contextvars
import dataclasses
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import jax
from jax.sharding import PartitionSpec

from jaxdist.checks import check_choice
from jaxdist.trees import path_name

P = PartitionSpec
Names = tuple[str, ...]
Shape = Sequence[int]


@dataclasses.dataclass(frozen=True)
class Specs:
    """How a worker's arrays are split over the axes inside it, as the user says.

    Attributes:
        names: of these axes.
        table: the spec of each path of the parameters. It is that of all whose path ends so, as of
            a momentum.
        of: a function of the path as text ("dense/kernel") that gives a spec, or None.
    """

    names: Names
    table: tuple[tuple[Names, PartitionSpec], ...] = ()
    of: Callable[[str], PartitionSpec | None] | None = None

    @classmethod
    def read(cls, specs: Any, names: Names) -> "Specs | None":
        """Of a tree of specs like the parameters, or a function of a path.

        Raises:
            ValueError: if one is no spec, or names an axis that is not there, or one twice.
        """
        if specs is None or _is_function(specs):
            return None if specs is None else cls(names, of=specs)
        is_spec = lambda x: isinstance(x, PartitionSpec)
        table = []
        for path, spec in jax.tree_util.tree_leaves_with_path(specs, is_leaf=is_spec):
            _check_spec(path_name(path), spec, names)
            table.append((_keys(path), spec))
            if (bare := _unboxed(path)) and bare != path:  # for the same array outside its box
                table.append((_keys(bare), spec))
        return cls(names, tuple(table))

    def find(self, path: Any, ndim: int) -> PartitionSpec | None:
        """The spec for an array, None if there is none or it is for more axes than there are."""
        if self.of is not None:
            if (spec := self.of(path_name(path))) is None and _unboxed(path) != path:
                spec = self.of(path_name(_unboxed(path)))
            if spec is not None:
                _check_spec(path_name(path), spec, self.names)
        else:
            whole, bare, table = _keys(path), _keys(_unboxed(path)), dict(self.table)
            ends = (keys[n:] for n in range(len(whole) + 1) for keys in (whole, bare))
            spec = next((table[end] for end in ends if end in table), None)
        return None if spec is None or len(spec) > ndim else spec


def _is_function(specs: Any) -> bool:
    """Whether `specs` is a function of a path. A model that holds specs is callable too."""
    if isinstance(specs, jax.tree_util.Partial):
        return True
    return callable(specs) and jax.tree_util.all_leaves([specs])


def _unboxed(path: Any) -> Any:
    """The path without the attribute `value`, in which Flax's boxes keep their arrays."""
    return path[:-1] if path and path[-1] == jax.tree_util.GetAttrKey("value") else path


def _keys(path: Any) -> Names:
    return tuple(path_name((key,)) for key in path)


def _check_spec(path: str, spec: Any, names: Names) -> None:
    if not isinstance(spec, PartitionSpec):
        raise ValueError(f"specs[{path!r}]={spec!r}: allowed are PartitionSpecs, or None")
    named = [name for entry in spec for name in entry_names(entry)]
    for name in named:
        check_choice(f"specs[{path!r}]", name, names)
    if len(set(named)) < len(named):
        raise ValueError(f"specs[{path!r}]={spec}: allowed is each axis once")


def tensor_parallel(params: Any, axis_of: Callable[[str], int | None], devices: int) -> Any:
    """The specs of parameters of which some are split over an axis "tensor".

    Args:
        params: a tree of arrays or their shapes.
        axis_of: gives for a path as text the axis along which its leaf is split, from the last on,
            which is -1, or None for a whole leaf. One that the devices do not divide is whole, too.
        devices: along "tensor".

    Example:
        >>> import jax.numpy as jnp
        >>> params = {"norm": jnp.ones(4), "odd": jnp.ones((4, 7)), "up": jnp.ones((4, 8))}
        >>> columns = lambda path: None if path == "norm" else -1
        >>> [tuple(spec) for spec in tensor_parallel(params, columns, 2).values()]
        [(), (), (None, 'tensor')]
    """

    def one(path, x):
        at = axis_of(path_name(path))
        if at is None or x.shape[at] % devices:
            return P()
        return P(*[None] * (x.ndim + at), "tensor")

    return jax.tree_util.tree_map_with_path(one, params)


def fully_sharded(
    params: Any, specs: Any, devices: int, layer_axis: Callable[[str], int | None] | None = None
) -> Any:
    """Adds the axis "fsdp" to specs, on each leaf's longest dimension that is not split yet.

    A leaf keeps its spec if the devices divide no such dimension.

    Args:
        params: a tree of arrays or their shapes.
        specs: a `PartitionSpec` for each leaf, as from `tensor_parallel`.
        devices: along "fsdp".
        layer_axis: gives for a path the axis along which its leaf stacks layers, or None. That axis
            stays whole, because a loop over the layers would gather it.

    Example:
        >>> import jax.numpy as jnp
        >>> params = {"bias": jnp.ones(8), "norm": jnp.ones(4), "up": jnp.ones((4, 8))}
        >>> specs = {"bias": P("tensor"), "norm": P(), "up": P(None, "tensor")}
        >>> [tuple(spec) for spec in fully_sharded(params, specs, 2).values()]
        [('tensor',), ('fsdp',), ('fsdp', 'tensor')]
    """

    def one(path, x, spec):
        entries = [*spec, *[None] * (x.ndim - len(spec))]
        layers = None if layer_axis is None else layer_axis(path_name(path))
        free = [i for i, entry in enumerate(entries) if entry is None and i != layers]
        if not (fitting := [i for i in free if x.shape[i] % devices == 0]):
            return spec
        entries[max(fitting, key=lambda i: x.shape[i])] = "fsdp"
        return P(*entries)

    return jax.tree_util.tree_map_with_path(one, params, specs)


_SPECS: contextvars.ContextVar[Specs | None] = contextvars.ContextVar("specs", default=None)


@contextlib.contextmanager
def split_by(specs: Specs | None) -> Iterator[None]:
    """What is traced inside has its arrays split so."""
    token = _SPECS.set(specs)
    try:
        yield
    finally:
        _SPECS.reset(token)


def in_force() -> Specs | None:
    """Those of the innermost `split_by`."""
    return _SPECS.get()


def spec_of(path: Any, shape: Shape, sizes: Mapping[str, int], specs: Specs | None) -> P:
    """How a worker's array is split over the axes inside it, of some sizes.

    As the user says; else over all of them along the longest axis that they divide, the first of
    equals, and not at all without such an axis. So layers that are stacked are not split along the
    stack, which a loop over them would gather.

    Raises:
        ValueError: if the user's spec does not divide the shape.
    """
    given = None if specs is None else specs.find(path, len(shape))
    if given is None:
        devices = math.prod(sizes.values())
        fitting = [i for i, n in enumerate(shape) if n and n % devices == 0]
        if devices == 1 or not fitting:
            return P()
        return P(*[None] * max(fitting, key=lambda i: shape[i]), tuple(sizes))
    for n, entry in zip(shape, given, strict=False):
        if n % (parts := math.prod(sizes[name] for name in entry_names(entry))):
            raise ValueError(
                f"specs[{path_name(path)!r}]={given} for an array of shape {[*shape]}: allowed is "
                f"what divides it, and {parts} does not divide {n}"
            )
    return given


def entry_names(entry: Any) -> Names:
    """The names in an entry of a spec."""
    if entry is None:
        return ()
    return (entry,) if isinstance(entry, str) else tuple(entry)
