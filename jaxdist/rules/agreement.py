"""Whether workers started from the same parameters, as the stacked state of their rule shows it.

Some rules exchange only differences from a copy of the parameters that all workers are meant to
share. If these copies differ at the start, they differ for ever, and so do the workers.
"""

import math
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

from jaxdist.exchange import Memory
from jaxdist.rules.choco import ChocoState

DIFFERENT_STARTS = (
    "workers must start from the same parameters, but this rule's copies of them differ between "
    "workers, so the workers will never agree. Initialise all workers with one seed, or copy the "
    "first worker's parameters to the others before tx.init: "
    "params = jax.tree.map(lambda x: x.at[:].set(x[0]), params)"
)
TOLERANCE = 1e-3
"""Relative differences below this are put down to rounding."""
SMALL = 2**16
"""Up to this many numbers are summarised on the host, which needs no compilation."""


def started_apart(state: Any) -> bool:
    """Whether a rule's state shows that its workers started from different parameters.

    Args:
        state: of one rule, stacked, with all its arrays on this host. Its property `shared`, if it
            has one, is the tree that must be the same on all workers. Workers with NaN or infinite
            values are ignored.
    """
    if isinstance(state, ChocoState):
        return _edges_differ(state) if _is_per_edge(state) else _mixing_stalled(state)
    memory = getattr(state, "memory", ())
    reference = memory.reference if isinstance(memory, Memory) else ()
    found = _summaries((getattr(state, "shared", ()), reference))
    return any(_differ(leaf, leaf[:1]) for leaf in map(_finite_rows, found))


def _is_per_edge(state: ChocoState) -> bool:
    """Whether it is of copies="neighbour"; parameters can be a list, but a memory is not one."""
    lists = all(type(x) is list for x in (state.known, state.memory))
    return lists and not any(hasattr(x, "shape") for x in state.memory)


def _edges_differ(state: ChocoState) -> bool:
    """Both ends of an edge hold the same two copies, so `mixed` is a permutation of `known`."""
    known, mixed = np.split(_summaries((state.known, state.mixed)), 2)
    return any(
        _differ(np.sort(a, axis=0), np.sort(b, axis=0))
        for a, b in zip(known, mixed, strict=True)
        if np.isfinite([a, b]).all()
    )


def _mixing_stalled(state: ChocoState) -> bool:
    """`mixed` should be W `known`, whose spread over the workers is smaller by the spectral gap."""
    gap = float(np.max(np.asarray(state.metrics["spectral_gap"])))
    known, mixed = np.split(_summaries((state.known, state.mixed)), 2)
    return gap > 0 and any(
        # Rounding errors accumulate in `mixed`, so a small spread proves nothing.
        a[:, 0].std() > max(10 * TOLERANCE * np.abs(a).max(), 1e-4)
        and b[:, 0].std() > (1 - gap / 2) * a[:, 0].std()
        for a, b in zip(known, mixed, strict=True)
        if np.isfinite([a, b]).all()
    )


def _finite_rows(rows: np.ndarray) -> np.ndarray:
    return rows[np.isfinite(rows).all(1)]


def _differ(a: np.ndarray, b: np.ndarray) -> bool:
    return bool(a.size and np.abs(a - b).max() > TOLERANCE * np.abs(a).max() + 1e-7)


def _summaries(tree: Any) -> np.ndarray:
    """Two numbers for each leaf and worker, `[leaves, W, 2]`; large trees stay on their devices."""
    leaves = [x for x in jax.tree.leaves(tree) if x.size]
    if not leaves:
        return np.zeros((0, 0, 2))
    if sum(x.size for x in leaves) > SMALL and all(isinstance(x, jax.Array) for x in leaves):
        return np.array(jax.device_get(_summarise_on_devices(leaves)), np.float64)
    with np.errstate(all="ignore"):
        return np.array([_summarise(np, np.asarray(x)) for x in leaves], np.float64)


def _summarise(xp: Any, x: Any) -> Any:
    """Each worker's sum and norm, both divided by the square root of its number of elements."""
    x, axes = x.astype(np.float32), tuple(range(1, x.ndim))
    both = xp.stack([x.sum(axes), xp.sqrt(xp.square(x).sum(axes))], axis=-1)
    return both / math.sqrt(math.prod(x.shape[1:]))


@jax.jit
def _summarise_on_devices(leaves: list[jax.Array]) -> jax.Array:
    return jnp.stack([_summarise(jnp, x) for x in leaves])
