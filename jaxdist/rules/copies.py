"""A rule's own copies of the parameters (anchors, centres, references), taken at its first update.

Users often build the optimizer state first and load weights afterwards. Adam does not mind, since
its `init` reads only shapes, so rules must not mind either.
"""

from collections.abc import Callable
from typing import Any

import jax
import jax.numpy as jnp
from jax import lax
from jax.custom_batching import custom_vmap

from jaxdist.trees import vary

Tree = Any


def retaken(init: Callable[[Tree], Any], state: Any, params: Tree) -> Any:
    """The state, with what `init` computes from the parameters recomputed if its count is 0.

    Values that are not finite are not taken, so that a sync can still repair such a worker.
    Nothing is communicated, and later steps only pay for a branch that is not taken.
    """
    places = _computed_from_parameters(init, params)
    if not places:
        return state
    leaves, structure = jax.tree.flatten(state)
    fresh = jnp.asarray(state.count) == 0
    old = [jnp.asarray(leaves[i]) for i in places]

    def take(old: list[jax.Array]) -> list[jax.Array]:
        made = jax.tree.leaves(init(params))
        return [
            jnp.where(fresh & jnp.isfinite(made[i]), made[i].astype(x.dtype), x)
            for i, x in zip(places, old, strict=True)
        ]

    needed = _any_in_batch(fresh)
    if isinstance(needed, jax.core.Tracer):
        new = lax.cond(needed, take, lambda old: old, vary(old, (params, fresh)))
    else:
        new = take(old) if needed else old
    for i, x in zip(places, new, strict=True):
        leaves[i] = x
    return structure.unflatten(leaves)


def _computed_from_parameters(init: Callable[[Tree], Any], params: Tree) -> list[int]:
    """Which leaves of `init(params)` depend on the parameters' values, not just on their shapes."""
    jaxpr = jax.make_jaxpr(init)(params).jaxpr
    dependent = {id(v) for v in jaxpr.invars}
    for equation in jaxpr.eqns:
        if any(id(v) in dependent for v in equation.invars):
            dependent.update(map(id, equation.outvars))
    return [i for i, v in enumerate(jaxpr.outvars) if id(v) in dependent]


@custom_vmap
def _any_in_batch(flag: jax.Array) -> jax.Array:
    """The flag; under `vmap`, whether it holds in any row.

    The result is not batched, so a `cond` on it stays a branch instead of becoming a select.
    """
    return flag


@_any_in_batch.def_vmap
def _(size: int, batched: list[bool], flag: jax.Array) -> tuple[jax.Array, bool]:
    return _any_in_batch(flag.any()), False
