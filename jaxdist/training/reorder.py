"""Moves workers between devices in an order that the host knows, each straight to its new place."""

import functools
from collections.abc import Sequence
from typing import NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
from jax import lax
from jax.sharding import NamedSharding

from jaxdist import collectives
from jaxdist.stacked import in_turn
from jaxdist.trees import vary


class Exchange(NamedTuple):
    """One collective-permute along the mesh axis "worker", which has D positions.

    Attributes:
        source: the position that each one receives from, or -1, `[D]`.
        take: the local rows that each position sends, `[D, n]`.
        put: the local rows that it stores what it receives in, `[D, n]`; past the end for padding.
    """

    source: np.ndarray
    take: np.ndarray
    put: np.ndarray


def plan(order: Sequence[int], before: int, after: int, positions: int) -> list[Exchange]:
    """The exchanges that make row `order[i]` of one array row i of another.

    Args:
        order: the rows to move, at most `after` of them.
        before: rows of the given array, a multiple of `positions`.
        after: rows of the result, a multiple of `positions`.
        positions: the size of the mesh axis "worker".

    Example:
        >>> [each.source.tolist() for each in plan([0, 1], before=4, after=2, positions=2)]
        [[0, -1], [-1, 0]]
    """
    messages: dict[tuple[int, int], list[tuple[int, int]]] = {}
    for new, old in enumerate(order):
        sender, take = divmod(old, before // positions)
        receiver, put = divmod(new, after // positions)
        messages.setdefault((sender, receiver), []).append((take, put))
    exchanges = []
    while messages:
        shape = positions, max(map(len, messages.values()))
        each = Exchange(np.full(positions, -1), np.zeros(shape, int), np.full(shape, after))
        busy = set()
        for sender, receiver in list(messages):
            if sender not in busy and each.source[receiver] < 0:
                busy.add(sender)
                rows = np.array(messages.pop((sender, receiver)))
                each.source[receiver] = sender
                each.take[sender, : len(rows)], each.put[receiver, : len(rows)] = rows.T
        exchanges.append(each)
    return exchanges


def reordered(
    x: jax.Array, exchanges: Sequence[Exchange], after: int, sharding: NamedSharding
) -> jax.Array:
    """The array of `after` rows that a `plan` makes of `x`; rows that it leaves out are zero.

    A device holds one message at a time. Indexing with an array would gather all rows on each.

    Args:
        x: `[before, ...]`.
        exchanges: the plan.
        after: rows of the result.
        sharding: of `x` and of the result.
    """
    if jnp.issubdtype(x.dtype, jax.dtypes.prng_key):
        data = reordered(jax.random.key_data(x), exchanges, after, sharding)
        return jax.random.wrap_key_data(data, impl=jax.random.key_impl(x))
    if not x.size:
        return jnp.zeros((after, *x.shape[1:]), x.dtype)

    def exchange(each: Exchange, block: jax.Array, out: jax.Array) -> jax.Array:
        here = collectives.index("worker")
        rows = collectives.permute(
            block[jnp.asarray(each.take)[here]], "worker", each.source.tolist()
        )
        return out.at[jnp.asarray(each.put)[here]].set(rows, mode="drop")

    def on_device(block: jax.Array) -> jax.Array:
        shape = after // sharding.mesh.shape["worker"], *block.shape[1:]
        steps = [functools.partial(exchange, each, block) for each in exchanges]
        out = vary(jnp.zeros(shape, block.dtype), block)
        if len(steps) == 1:
            return steps[0](out)
        return lax.fori_loop(0, len(steps), lambda i, out: lax.switch(i, steps, out), out)

    spec = sharding.spec
    move = jax.shard_map(on_device, mesh=sharding.mesh, in_specs=spec, out_specs=spec)
    return in_turn(move, x)
