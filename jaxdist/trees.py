"""Pytree helpers: dtype widening, matching types, and varying over mesh axes."""

import functools
from collections.abc import Callable, Sequence
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
from jax import lax

from jaxdist._compat import names as old_names

Tree = Any
Count = Any
"""An int32 `jax.Array`: tuples have a method `count`, so a field of this name has no type."""
LARGEST = 2**31 - 1


def is_real(x: Any) -> bool:
    """Whether an array, or the description of one, holds real floating-point numbers."""
    return jnp.issubdtype(x.dtype if hasattr(x, "dtype") else jnp.result_type(x), jnp.floating)


def path_name(path: Sequence[Any]) -> str:
    r"""A leaf's path as text, as "dense/kernel"; "/" within a name is written "\/".

    Example:
        >>> [(path, _)] = jax.tree_util.tree_leaves_with_path({"a/b": {"c": 1}})
        >>> print(path_name(path))
        a\/b/c
    """
    keystr = jax.tree_util.keystr
    return "/".join(keystr((key,), simple=True).replace("/", "\\/") for key in path)


def wide(tree: Tree) -> Tree:
    """The tree in float32 or wider."""

    def one(x):
        wider = jnp.promote_types(x.dtype, jnp.float32)
        return lax.convert_element_type(x, jax.dtypes.canonicalize_dtype(wider))

    return jax.tree.map(one, tree)


def apart(make: Callable[[Tree], Tree], params: Tree) -> Tree:
    """`make(params)`, a tree that `optax.tree.map_params` must not take for parameters.

    optax asks what a state makes of a tree without leaves: here that is one array, and stands for
    whatever is in its place.
    """
    return make(params) if jax.tree.leaves(params) else jnp.zeros(0)


def check_alike(tree: Tree, like: Tree, name: str, other: str) -> None:
    """Raises a ValueError unless `tree` has the structure and the shapes of `like`."""
    if (actual := jax.tree.structure(tree)) != (wanted := jax.tree.structure(like)):
        raise ValueError(f"{name} is {actual}: allowed is the structure of {other}, {wanted}")
    pairs = zip(jax.tree.leaves_with_path(tree), jax.tree.leaves(like), strict=True)
    for (path, x), y in pairs:
        if jnp.shape(x) != jnp.shape(y):
            where = f"{name}{jax.tree_util.keystr(path)}"
            raise ValueError(
                f"{where} of shape {list(jnp.shape(x))}: allowed is that of {other}, "
                f"{list(jnp.shape(y))}"
            )


def choose(condition: jax.Array, x: Tree, y: Tree) -> Tree:
    """Returns x where the condition, a scalar, holds, else y."""
    return jax.tree.map(lambda a, b: select(condition, a, b), x, y)


def select(condition: jax.Array, x: jax.Array, y: jax.Array) -> jax.Array:
    """`jnp.where`, as one operation where the condition is a scalar and the others are alike."""
    if jnp.ndim(condition) or x.shape != y.shape or x.dtype != y.dtype:
        return jnp.where(condition, x, y)
    return lax.select(condition, x, y)


def all_hold(conditions: Sequence[jax.Array]) -> jax.Array:
    """Whether all scalars hold, as one for each leaf.

    Sorting finds the least: XLA writes a reduction of many scalars into each operation that uses
    it, and then compiles for minutes.
    """
    return lax.sort(jnp.stack(conditions))[0] if conditions else jnp.bool_(True)


def vary(tree: Tree, like: Tree) -> Tree:
    """Casts `tree` to vary over the mesh axes over which `like` varies (see `jax.lax.pcast`)."""
    wanted = frozenset().union(*(_varying(x) for x in jax.tree.leaves(like)))

    def one(x):
        missing = tuple(sorted(wanted - _varying(x)))
        return lax.pcast(x, missing, to="varying") if missing else x

    return jax.tree.map(one, tree)


def varies(tree: Tree, axis: str) -> bool:
    """Whether `shard_map` tracks any leaf as varying over this mesh axis."""
    return any(axis in _varying(x) for x in jax.tree.leaves(tree))


def join(parts: Sequence[jax.Array]) -> jax.Array:
    """The concatenation of flat arrays."""
    if len(parts) == 1:
        return parts[0]
    return once(lambda *parts: jnp.concatenate(parts), *parts)


def cut(flat: jax.Array, sizes: Sequence[int]) -> list[jax.Array]:
    """Pieces of these sizes along the last axis, from its beginning."""
    begins = np.cumsum([0, *sizes[:-1]]).tolist()
    at_once = lambda flat: [
        lax.slice_in_dim(flat, at, at + size, axis=-1)
        for at, size in zip(begins, sizes, strict=True)
    ]
    if len(sizes) == 1 or flat.shape[-1] > LARGEST:
        return at_once(flat)

    def on_cpu(flat):
        flat, places = _once(lambda flat: (flat, [jnp.int32(at) for at in begins]), flat)
        *lead, _ = flat.shape
        take = functools.partial(lax.dynamic_slice, allow_negative_indices=False)
        return [
            take(flat, [np.int32(0)] * len(lead) + [at], (*lead, size))
            for at, size in zip(places, sizes, strict=True)
        ]

    return lax.platform_dependent(flat, cpu=on_cpu, default=at_once)


def once(make: Callable, *args: Any) -> Any:
    """`make(*args)`, on a CPU not fused with what uses it."""
    if not isinstance(lax.optimization_barrier(True), jax.core.Tracer):  # nothing is compiled
        return make(*args)
    return lax.platform_dependent(*args, cpu=functools.partial(_once, make), default=make)


def _once(make: Callable, *args: Any) -> Any:
    """`make(*args)` for XLA's CPU compiler, which otherwise makes it anew wherever it is used.

    For n arrays that are joined and cut again these are n^2 operations, and minutes of compiling.
    What comes out of a branch is made once, if the compiler does not know that it is always taken.
    Nor does it know numbers from there: pieces that begin at such places are cut by one program.
    """
    never = lambda *args: jax.tree.map(jnp.zeros_like, make(*args))
    return lax.cond(lax.optimization_barrier(True), make, never, *args)


def _varying(x: Any) -> frozenset[str]:
    kind = getattr(jax.typeof(x), "manual_axis_type", None)
    return kind.varying if kind is not None else frozenset()


old_names.keep(__name__)
