"""A run's frozen weights on its devices.

They are no part of `TrainState`. Each worker's devices hold one copy, sharded as the worker's own
parameters would be, and workers on the same devices share it. Programs get it as an argument.
"""

import hashlib
import math
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import jax
import numpy as np

from jaxdist.tasks.split import division_key
from jaxdist.training.portable import add_to_digest, flatten, replaced
from jaxdist.training.run import Run
from jaxdist.workers import Workers

Tree = Any


class Layout(NamedTuple):
    """What the shapes tell of a run with frozen weights. Names are those of `portable.flatten`.

    Attributes:
        whole: the shapes and shardings of the whole model's (params, state).
        frozen: those of the frozen tree.
        origins: for each leaf of the whole model that is frozen as it is, apart from its type, its
            name in the frozen tree.
    """

    whole: tuple[Tree, Tree]
    frozen: Tree
    origins: dict[str, str]


class Held(NamedTuple):
    """The frozen weights on the devices.

    Attributes:
        tree: the weights.
        read: the keys of `Layout.origins` that were read from the run's start.
        sha256: the hash of those leaves, as they are held.
    """

    tree: Tree
    read: tuple[str, ...] = ()
    sha256: str = ""


def frozen_weights(run: Run) -> Tree:
    """The run's frozen weights on its devices, placed once; None if its task has no split.

    They come from `run.base` if there is one, and otherwise from its start and its initialiser.

    Raises:
        ValueError: if they cannot be read, or are not those that the run was trained with.
    """
    return None if run.task.split is None else held(run).tree


def abstract_frozen(run: Run) -> Tree:
    """The shapes, types and shardings of `frozen_weights(run)`, for which nothing is read."""
    return None if run.task.split is None else layout(run).frozen


def held(run: Run) -> Held:
    """`frozen_weights` of a run with a split, and where they came from."""
    if "held" not in vars(run):
        if run.base is None:
            begin(run)
        else:
            like = by_name(abstract_frozen(run))
            leaves = {name: put(x, like[name].sharding) for name, x in run.base(run)}
            vars(run)["held"] = Held(filled(run, leaves))
    return vars(run)["held"]


def begin(run: Run) -> dict[str, jax.Array]:
    """Places the frozen weights of step 0, and returns the start's leaves on the devices, by name.

    A leaf that is frozen is cast on the host, so the devices hold it once, in its final type.
    """
    vars(run).pop("held", None)
    whole, frozen, origins = layout(run)
    of_whole, like, digest = flatten(whole), by_name(frozen), hashlib.sha256()

    def place(name: str, x: np.ndarray) -> jax.Array:
        if name in origins:
            x = narrowed(name, x, like[origins[name]].dtype)
            add_to_digest(digest, name, x)
        return put(x, of_whole[name].sharding)

    given = {} if run.start is None else run.start.given(whole, place)
    read = tuple(sorted(given.keys() & origins.keys()))
    leaves = {origins[name]: given[name] for name in read}
    if rest := [name for name in like if name not in leaves]:
        leaves |= jax.block_until_ready(computation(run, rest)(given))
    vars(run)["held"] = Held(filled(run, leaves), read, digest.hexdigest())
    return given


def computation(run: Run, names: list[str]) -> jax.stages.Wrapped:
    """The program that computes some frozen leaves, by name, from the leaves of the start."""

    def compute(given: Mapping[str, Any]) -> dict[str, jax.Array]:
        every = by_name(divided(run, given)[1])
        return {name: every[name] for name in names}

    like = by_name(abstract_frozen(run))
    return jax.jit(compute, out_shardings={name: like[name].sharding for name in names})


def divided(run: Run, given: Mapping[str, Any]) -> tuple[Tree, Tree, Tree]:
    """The trained parameters, frozen parameters and model state of step 0.

    Args:
        run: a run with a split.
        given: leaves that replace the initialiser's, by name.
    """
    assert run.task.split is not None
    key = init_key(run)
    model = run.task.init(key)
    like = flatten(model)
    params, state = replaced(model, {n: x.astype(like[n].dtype) for n, x in given.items()})
    trained, frozen = run.task.split.divide(params, division_key(key))
    return trained, frozen, state


def init_key(run: Run) -> jax.Array:
    """The key of the run's initialiser."""
    return jax.random.split(jax.random.key(run.seed))[0]


def layout(run: Run) -> Layout:
    """The `Layout` of a run with a split; traced once."""
    if "layout" not in vars(run):
        assert run.task.split is not None
        key = jax.eval_shape(lambda: init_key(run))
        whole = tuple(jax.eval_shape(run.task.init, key))
        shapes, origins = _traced(run.task.split.divide, whole[0], key)
        whole, (frozen,) = sharded(run.workers, whole), sharded(run.workers, (shapes,))
        of_whole, like = flatten(whole), by_name(frozen)
        as_origin = {
            name: like[name].update(sharding=of_whole[origin].sharding)
            for origin, name in origins.items()
        }
        vars(run)["layout"] = Layout(whole, replaced((frozen, {}), as_origin).params, origins)
    return vars(run)["layout"]


def _traced(divide: Callable[..., Any], params: Tree, key: Any) -> tuple[Tree, dict[str, str]]:
    """The shapes of the frozen tree and `Layout.origins`, which the jaxpr of `divide` shows."""
    trace = jax.make_jaxpr(lambda params, key: divide(params, key)[1], return_shape=True)
    program, shapes = trace(params, key)
    source = {id(x): name for x, name in zip(program.jaxpr.invars, by_name(params), strict=False)}
    source |= {
        id(equation.outvars[0]): source[id(equation.invars[0])]
        for equation in program.eqns
        if equation.primitive.name == "convert_element_type" and id(equation.invars[0]) in source
    }
    results = zip(by_name(shapes), program.jaxpr.outvars, strict=True)
    return shapes, {source[id(x)]: name for name, x in results if id(x) in source}


def sharded(workers: Workers, tree: Tree) -> Tree:
    """The shapes of one model's arrays, each sharded within a worker as a worker's own is."""
    rows = jax.tree.map(lambda x: jax.ShapeDtypeStruct((workers.num, *x.shape), x.dtype), tree)

    def one(x: Any, stacked: jax.NamedSharding) -> jax.ShapeDtypeStruct:
        sharding = jax.NamedSharding(workers.mesh, jax.P(*stacked.spec[1:]))
        return jax.ShapeDtypeStruct(x.shape, x.dtype, sharding=sharding)

    return jax.tree.map(one, tree, workers.shardings(rows))


def put(x: np.ndarray, sharding: jax.sharding.Sharding) -> jax.Array:
    """An array that every process has, on the devices; each device receives only its shard."""
    placed = jax.make_array_from_callback(x.shape, sharding, lambda index: x[index])
    return placed.block_until_ready()  # so that the host's copy is freed before the next


def narrowed(name: str, x: np.ndarray, dtype: Any) -> np.ndarray:
    """A leaf in the type in which it is frozen.

    Raises:
        ValueError: if a value is beyond that type's range.
    """
    try:
        with np.errstate(over="raise"):
            return x.astype(dtype, copy=False)
    except FloatingPointError:
        raise ValueError(f"{name} is too large to be frozen in {dtype}: use bfloat16") from None


def by_name(params: Tree) -> dict[str, Any]:
    """The leaves of parameters by their names, "params/..."."""
    return flatten((params, {}))


def filled(run: Run, leaves: Mapping[str, Any]) -> Tree:
    """The frozen tree with these leaves."""
    return replaced((abstract_frozen(run), {}), leaves).params


def count(run: Run) -> int:
    """The number of frozen parameters."""
    return sum(math.prod(x.shape) for x in jax.tree.leaves(abstract_frozen(run)))
