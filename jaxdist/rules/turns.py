"""Graphs that take turns: which one is in force at a mixing, and the syncs of a rule on them."""

import functools
from collections.abc import Callable, Sequence
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

from jaxdist import collectives
from jaxdist.collectives import Axis
from jaxdist.rules import base, mixing
from jaxdist.steps import one_of
from jaxdist.traffic import Due

Tree = Any
Which = Callable[[Any], Any]
"""The number of the graph that is in force at mixing s; vectorised."""


def cycle(length: int) -> Which:
    """Graphs that take turns."""
    return lambda s: s % length


def drawn(seed: int, length: int) -> Which:
    """A graph drawn anew at each mixing, from (seed, mixing)."""

    def draw(s):
        key = jax.random.fold_in(jax.random.key(seed), s)
        return jax.random.randint(key, (), 0, length, jnp.int32)

    return lambda s: jnp.vectorize(draw)(jnp.asarray(s, jnp.int32))


def dues(period: int, which: Which, length: int) -> list[Due | None]:
    """When each of `length` graphs is in force; mixing s is that of the step (s + 1) period - 1."""
    if length == 1:
        return [base.every(period)]

    def when(number):
        return lambda t: ((t + 1) % period == 0) & (which((t + 1) // period - 1) == number)

    return [when(number) for number in range(length)]


def in_turn(
    axis: Axis,
    period: int,
    turns: Sequence[Tree],
    which: Which,
    act_on: Callable[[Any], base.Act],
    only: Sequence[bool] = (True,),
) -> list[tuple[Due | None, base.Act]]:
    """The syncs of a rule on graphs of which one is in force at each mixing.

    A branch for each graph, as who sends to whom is fixed in a program. On one device it is not,
    and there is one for all, which compiles in as much less time.

    Args:
        axis: the workers' axis.
        period: steps from one mixing to the next.
        turns: for each graph its rounds, or a tree of such.
        which: the one in force.
        act_on: what to do at a mixing, given its turn.
        only: at which mixings of a cycle, after which all comes again, this is done.
    """
    if not any(only):
        return []
    among = None
    if not all(only):
        among = lambda t: jnp.asarray(only)[((t + 1) // period - 1) % len(only)]
    if collectives.on_one_device(axis) and len(turns) > 1:

        def act(x, state, extra):
            now = which((extra.step + 1) // period - 1)
            return act_on(_chosen(turns, now))(x, state, extra)

        return [(_both(base.every(period), among), act)]
    syncs = []
    for number, due in enumerate(dues(period, which, len(turns))):
        here = [done for s, done in enumerate(only) if among and which(s) == number]
        if among is None or any(here):
            due = due if all(here) else _both(due, among)
            syncs.append((due, act_on(turns[number])))
    return syncs


def from_partner(
    axis: Axis, period: int, sources: np.ndarray, which: Which, message: Tree, step: jax.Array
) -> tuple[Tree, jax.Array]:
    """What this worker's partner sends at a mixing, and who that is; zeros and -1 without one.

    Only the permutation is a branch. For rules with a state, of which XLA would keep copies for
    each of the branches of `in_turn`.

    Args:
        axis: the workers' axis.
        period: steps from one mixing to the next.
        sources: for each graph whom each worker receives from, int32 `[graphs, W]`.
        which: the graph in force.
        message: this worker's.
        step: the shared step, that of a mixing.
    """
    sender = jnp.asarray(sources)[which((step + 1) // period - 1), collectives.index(axis)]
    if collectives.on_one_device(axis):
        return collectives.received(message, axis, sender), sender
    sends = [functools.partial(collectives.permute, axis=axis, source=each) for each in sources]
    if len(sends) == 1:
        return sends[0](message), sender
    cases = [*zip(dues(period, which, len(sends)), sends, strict=True)]
    return one_of(cases, step, lambda x: jax.tree.map(jnp.zeros_like, x), message), sender


def _both(due: Due | None, among: Due | None) -> Due | None:
    if due is None or among is None:
        return due or among
    return lambda t: due(t) & among(t)


def _chosen(turns: Sequence[Tree], number: jax.Array) -> Tree:
    """One of several turns, by a traced number: with as many rounds as the longest has."""

    def one(*turns):
        longest = max(len(turn.sources) for turn in turns)

        def padded(x, value):
            rows = [(0, longest - len(x)), *[(0, 0)] * (x.ndim - 1)]
            return np.pad(x, rows, constant_values=value)

        same = [
            turn._replace(
                sources=padded(turn.sources, -1),
                weights=padded(turn.weights, 0),
                chances=None if turn.chances is None else padded(turn.chances, 0),
            )
            for turn in turns
        ]
        return jax.tree.map(lambda *each: jnp.stack(each)[number], *same)

    return jax.tree.map(one, *turns, is_leaf=lambda turn: isinstance(turn, mixing.Rounds))
