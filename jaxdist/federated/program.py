"""A round as one program: each worker takes its clients one after the other, then all sum up."""

import functools
import math
from collections.abc import Callable
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
from jax import lax

from jaxdist import collectives, traffic
from jaxdist.federated.base import Algorithm, Reply, Solver, Total, Tree
from jaxdist.federated.local import Local
from jaxdist.federated.visiting import Sums, Visited, visited
from jaxdist.federated.work import About, Slots, Work
from jaxdist.robust import Aggregate
from jaxdist.tasks import Task
from jaxdist.tasks.split import bind
from jaxdist.trees import choose, vary, wide


class Server(NamedTuple):
    """What the server keeps; it is the same on all workers.

    Attributes:
        params: its model.
        state: the algorithm's.
        left_out: the replies since the start that were not finite.
    """

    params: Tree
    state: Tree
    left_out: jax.Array


class Shared(NamedTuple):
    """What a round is called with besides the workers' own.

    Attributes:
        number: the round, int32.
        key: of the run.
        server: what the server keeps.
        past: its models that clients may begin with, `[places, ...]`; () where that is the newest.
        about: what it is told about the round.
        frozen: the frozen weights, which server and clients all have; None without any.
    """

    number: jax.Array
    key: jax.Array
    server: Server
    past: Tree
    about: About
    frozen: Tree = None


def one_worker(
    algorithm: Algorithm,
    task: Task,
    solver: Solver,
    clients: int,
    axis: collectives.Axis,
    *,
    chained: bool = False,
) -> Callable[..., tuple[Any, Any]]:
    """The round of one worker, to be compiled.

    Args:
        algorithm: the algorithm.
        task: what is learned.
        solver: how clients descend.
        clients: N.
        axis: the workers' axis.
        chained: whether models go from client to client, see `agenda.Visits`.

    Returns:
        `round(shared, states, work) -> ((number + 1, server), (params, states, metrics))`: `states`
        are those of the clients that are at this worker, `[M, ...]`.
    """

    def round_(shared: Shared, states, work: Work):
        number, key, server, past, about, _ = shared
        # gradients with respect to what does not vary over the workers would be summed by JAX
        own, kept = vary((server, past), work.slots.steps)
        local = functools.partial(_local, task, solver, shared, work)
        model = lambda place: _kept(own.params, kept, place)
        visit = functools.partial(visited, work.slots, model, algorithm.weighting)
        first: Tree = ()
        if (begin := algorithm.first) is not None:
            early = lambda slot, params, _: Reply(begin(local(slot, params, ()), own.state))
            mine = visit(early, ()).sums
            first = _mean(*_summed((mine.mean, mine.weight), axis))
        of_clients = vary(first, work.slots.steps)

        def act(slot, params, state):
            return algorithm.client(local(slot, params, of_clients), own.state, state)

        mine = visit(act, states, each=algorithm.aggregate is not None, chained=chained)
        total = Sums(*_summed(mine.sums, axis))
        if algorithm.aggregate is None:
            mean = _mean(total.mean, total.weight)
        else:
            mean = _aggregated(algorithm.aggregate, mine, axis)
        noise = jax.random.fold_in(jax.random.fold_in(key, number), clients)  # no client's number
        result = Total(
            mean=mean,
            sum=total.sum,
            replies=total.replies,
            clients=clients,
            first=first,
            number=number,
            solver=solver,
            key=noise,
            start=_kept(server.params, past, about.model),
            staleness=about.staleness,
            group=about.group,
        )
        params, state = new = algorithm.server(server.params, server.state, result)
        if algorithm.privacy is None:  # a model left unchanged would reveal that nobody replied
            params, state = choose(total.replies > 0, new, (server.params, server.state))
        left_out = server.left_out + total.left_out.astype(jnp.int32)
        metrics = {
            "loss": total.loss / total.weight,  # NaN if there is no reply
            "clients": mine.sums.replies.astype(jnp.int32),
            "client_steps": mine.steps.astype(jnp.int32),
            "left_out": left_out,
        }
        params_here, metrics = vary((params, metrics), work.slots.steps)
        server = Server(params, state, left_out)
        return (number + 1, server), (params_here, mine.states, metrics)

    return round_


def one_reply(algorithm: Algorithm, task: Task, solver: Solver) -> Callable[..., tuple[Tree, Tree]]:
    """What a client sends, of what a round of one worker is called with: for the shapes.

    Returns:
        `reply(shared, states, work) -> (mean, others)`: what the server gets the mean of, and the
        rest.
    """

    def reply(shared: Shared, states, work: Work):
        slot, state = (jax.tree.map(lambda a: a[0], tree) for tree in (work.slots, states))
        server = shared.server
        local = functools.partial(_local, task, solver, shared, work, slot, server.params)
        first = () if algorithm.first is None else wide(algorithm.first(local(()), server.state))
        sent = algorithm.client(local(first), server.state, state)
        return sent.mean, (first, sent.sum)

    return reply


def _kept(newest: Tree, past: Tree, place: jax.Array) -> Tree:
    """The model that the server keeps at a place."""
    if not jax.tree.leaves(past):
        return newest
    return jax.tree.map(lambda a: lax.dynamic_index_in_dim(a, place, keepdims=False), past)


def _local(
    task: Task, solver: Solver, shared: Shared, work: Work, slot: Slots, params: Tree, first: Tree
) -> Local:
    """What the client of a slot can do."""
    of_client = jax.random.fold_in(jax.random.fold_in(shared.key, slot.turn), slot.client)
    number = vary(shared.number, slot.steps) - slot.staleness  # the round that its model is of
    rate = vary(jnp.asarray(solver.rate(number), jnp.float32), slot.steps)

    def batch(t):
        places = lax.dynamic_index_in_dim(work.table, slot.begin + t, keepdims=False)
        filled = jnp.maximum(jnp.where(places < 0, places[0], places), 0)  # with one of its own
        examples = jax.tree.map(lambda a: a[filled], work.rows)
        augment, rng = jax.random.split(jax.random.fold_in(of_client, t))
        if task.augment is not None:
            examples = task.augment(examples, augment)
        return examples, places >= 0, rng

    return Local(
        params=params,
        examples=slot.examples,
        steps=slot.steps,
        batches=slot.batches,
        number=number,
        rate=rate,
        first=first,
        task=bind(task, shared.frozen),
        solver=solver,
        batch=batch,
        staleness=slot.staleness,
    )


def _summed(tree: Tree, axis: collectives.Axis) -> Tree:
    """The sum over the workers, in one all-reduce."""
    with traffic.only_when():
        return collectives.sum(tree, axis)


def _mean(sums: Tree, weight: jax.Array) -> Tree:
    weight = jnp.where(weight > 0, weight, 1)
    return jax.tree.map(lambda m: m / weight, sums)


def _aggregated(chosen: Aggregate, replies: Visited, axis: collectives.Axis) -> Tree:
    """The aggregate of what all clients send, of which each worker combines a part."""
    rows, good = replies.rows
    num, me = collectives.size(axis), collectives.index(axis)
    with traffic.only_when():
        parts = jnp.pad(rows, ((0, 0), (0, -rows.shape[1] % num)))
        parts = jnp.moveaxis(parts.reshape(len(rows), num, -1), 1, 0)
        parts = collectives.all_to_all(parts, axis).reshape(-1, parts.shape[-1])
        slots = jnp.where(jnp.arange(num)[:, None] == me, good[None], False)
        everyone = collectives.sum(slots.astype(jnp.float32), axis).ravel() > 0
        total = lambda terms: collectives.sum(functools.reduce(jnp.add, terms), axis)
        (part,) = chosen.combine([jnp.where(everyone[:, None], parts, 0)], everyone, total)
        part = jnp.where(everyone.any(), part, 0)
        mine = jnp.where(jnp.arange(num)[:, None] == me, part[None], 0)
        whole = collectives.sum(mine, axis).ravel()[: rows.shape[1]]
    leaves, tree = jax.tree.flatten(replies.like)
    ends = np.cumsum([math.prod(x.shape) for x in leaves])
    cut = jnp.split(whole, ends[:-1])
    return tree.unflatten([part.reshape(x.shape) for part, x in zip(cut, leaves, strict=True)])
