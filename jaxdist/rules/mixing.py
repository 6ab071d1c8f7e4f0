"""What the rules on graphs share: whose turn it is, and the fold over what neighbours send."""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
from jax import lax

from jaxdist import collectives, exchange, topology
from jaxdist._compat import names as old_names
from jaxdist.collectives import Axis
from jaxdist.rules import base
from jaxdist.steps import when
from jaxdist.topology import Topology

Tree = Any
Graphs = str | Topology | Sequence[Topology]
IsRun = Callable[[Any, Any, Any], Any]
"""Whether a round is run, of the step, its number and its chance; vectorised."""
ALWAYS: IsRun = lambda t, number, chance: chance > 0
Visit = Callable[[Tree, Tree, jax.Array, jax.Array], Tree]


class MixingState(NamedTuple):
    """State of the rules whose only memory is the parameters.

    Attributes:
        count: steps taken.
        metrics: spectral_gap in force at the last mixing (0: none yet).
    """

    count: base.Count
    metrics: dict[str, Any]


def init(params: Tree) -> MixingState:
    """The state at the start."""
    del params
    return MixingState(base.counter(), {"spectral_gap": jnp.float32(0)})


class Rounds(NamedTuple):
    """What a graph comes to at a mixing: R rounds, in which each worker hears from one at most.

    Attributes:
        sources: whom each worker receives from, -1 for nobody: int32 `[R, W]`.
        weights: of what it receives: float32 `[R, W]`.
        kept: the weight of what it has itself: float32 `[W]`.
        gap: the spectral gap in force, float32.
        chances: how probable it is that a round is run, float32 `[R]`; None if all are, always.
    """

    sources: Any
    weights: Any
    kept: Any
    gap: Any
    chances: Any = None


def rounds_of(graph: Topology, gap: float) -> Rounds:
    """The rounds of a topology, with its own weights."""
    sources = np.reshape(graph.rounds, (-1, graph.num_workers)).astype(np.int32)
    kept = graph.matrix.diagonal().astype(np.float32)
    return Rounds(sources, graph.round_weights.astype(np.float32), kept, np.float32(gap))


def note(state: Any, spectral_gap: Any, **others: jax.Array) -> Any:
    """The state that reports the spectral gap in force, and whatever else."""
    values = {"spectral_gap": jnp.float32(spectral_gap)} | others
    return state._replace(metrics=state.metrics | values)


def gap(graphs: Sequence[Topology]) -> float:
    """1 - ||W_T ... W_1 - J||_2^(1/T): by how much a mixing shrinks distances, over a whole turn.

    For one graph its spectral gap, 1 - ||W - J||_2.
    """
    return 1 - topology.contraction(graphs) ** (1 / len(graphs))


def gap_of_draws(graphs: Sequence[Topology]) -> float:
    """1 - ||E[W^T W] - J||_2^(1/2), where each mixing draws one of the graphs."""
    squares = np.mean([graph.matrix.T @ graph.matrix for graph in graphs], axis=0)
    return float(1 - np.linalg.norm(squares - 1 / len(squares), 2) ** 0.5)


def undirected(
    rule: str, argument: str, spec: Graphs, num: int, *, own_weights: bool = False
) -> tuple[Topology, ...]:
    """The graphs that `spec` names, all with symmetric weights whose rows sum to 1.

    Args:
        rule: who asks, and
        argument: by which argument, for the errors.
        spec: see `topology.make`.
        num: the number of workers.
        own_weights: whether the rule has weights of its own.

    Raises:
        ValueError: if a graph is directed, weights are not symmetric, not even the union of the
            graphs is connected, or mixing with their weights does not bring workers closer.
    """
    graphs = topology.make(spec, num)
    for graph in graphs:
        if graph.directed:
            raise ValueError(
                f"{argument}={graph.name!r}, which is directed: allowed for {rule} are undirected "
                f"graphs; use sgp, or one_peer_exponential"
            )
        if not (own_weights or graph.symmetric):
            raise ValueError(
                f"{argument}={graph.name!r} with weights that are not symmetric: allowed for "
                f"{rule} are symmetric ones, as weights='metropolis'"
            )
    topology.check_connected(graphs)
    if not own_weights:
        check_contracts(argument, graphs, topology.contraction(graphs))
    return graphs


def check_contracts(argument: str, graphs: Sequence[Topology], factor: float) -> None:
    """Raises a ValueError unless what a turn of the graphs leaves of distances is below 1."""
    if factor > 1 - 1e-9:
        raise ValueError(
            f"{argument}={', '.join(repr(graph.name) for graph in graphs)}, which leave "
            f"{factor:.6g} of the distance from the mean: allowed are weights that leave less than "
            f"1"
        )


def draws(period: int, seed: int) -> IsRun:
    """Each round is run or not at each mixing by itself: from (seed, mixing, round)."""

    def is_run(s, number, chance):
        key = jax.random.fold_in(jax.random.fold_in(jax.random.key(seed), s), number)
        return jax.random.uniform(key, (), jnp.float32) < chance

    return lambda t, number, chance: jnp.vectorize(is_run)(
        jnp.asarray((t + 1) // period - 1, jnp.int32), number, chance
    )


def fold(
    visit: Visit,
    carry: Tree,
    message: Tree,
    rounds: Rounds,
    axis: Axis,
    step: jax.Array,
    is_run: IsRun = ALWAYS,
) -> Tree:
    """Sends `message` to all neighbours and folds what arrives, one round after the other.

    carry <- visit(carry, arrived, sender, weight) for each round: one collective-permute each.

    Args:
        visit: is also called where nobody sends: then `arrived` is 0, `sender` -1, `weight` 0.
        carry: what is folded.
        message: this worker's.
        rounds: of the graph in force.
        axis: the workers' axis.
        step: the shared step.
        is_run: decides where the rounds have chances.
    """
    me = collectives.index(axis)
    if collectives.on_one_device(axis):  # the rounds are a loop, compiled once
        run = None
        if rounds.chances is not None:
            run = is_run(step, jnp.arange(len(rounds.chances)), rounds.chances)

        def one(carry, each):
            source, weight, run = each
            receive = lambda carry: visit(
                carry, collectives.received(message, axis, source[me]), source[me], weight[me]
            )
            return (receive(carry) if run is None else lax.cond(run, receive, _same, carry)), None

        return lax.scan(one, carry, (rounds.sources, rounds.weights, run))[0]

    for number, (source, weight) in enumerate(zip(rounds.sources, rounds.weights, strict=True)):

        def receive(carry, message, source=source, weight=weight):
            arrived = collectives.permute(message, axis, source)
            return visit(carry, arrived, jnp.asarray(source)[me], jnp.asarray(weight)[me])

        due = None
        if rounds.chances is not None and (chance := rounds.chances[number]) < 1:
            due = lambda t, number=number, chance=chance: is_run(t, number, chance)
        carry = when(due, step, receive, lambda carry, _: carry, carry, message)
    return carry


def _same(carry: Tree) -> Tree:
    return carry


def mix(
    x: Tree,
    rounds: Rounds,
    axis: Axis,
    wire: exchange.Wire,
    step: jax.Array,
    is_run: IsRun = ALWAYS,
) -> Tree:
    """One gossip step: x_i + sum_j W_ij (Q(x_j) - Q(x_i)), with Q what the wire makes of x.

    Whatever Q is, a doubly stochastic W conserves the mean. A neighbour that is not finite counts
    as this worker itself.
    """
    message, own = wire.send(x, step)

    def visit(total, arrived, sender, weight):
        y = wire.read(arrived, own, step)
        weight = jnp.where((sender >= 0) & base.healthy(y), weight, 0)
        return add(total, jax.tree.map(jnp.subtract, y, own), weight)

    moved = fold(visit, jax.tree.map(jnp.zeros_like, own), message, rounds, axis, step, is_run)
    return plus(x, moved)


def add(total: Tree, y: Tree, weight: jax.Array) -> Tree:
    """Returns total + weight y, and total where the weight is 0, whatever y is."""
    return jax.tree.map(lambda s, y: s + jnp.where(weight == 0, 0, weight * y), total, y)


def plus(x: Tree, moved: Tree) -> Tree:
    """Returns x + moved in the types of x."""
    return jax.tree.map(lambda a, m: (a.astype(m.dtype) + m).astype(a.dtype), x, moved)


old_names.keep(__name__)
