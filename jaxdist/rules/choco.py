"""CHOCO-SGD: gossip with any compressor, on copies that the neighbours keep."""

from collections.abc import Sequence
from typing import Any, Literal, NamedTuple

import jax
import jax.numpy as jnp
import networkx as nx
import numpy as np
import optax
from jax import lax

from jaxdist import checks, collectives, compression
from jaxdist import topology as graphs_of
from jaxdist.collectives import Axis
from jaxdist.compression import Compressor
from jaxdist.rules import base, mixing, turns
from jaxdist.topology import Topology
from jaxdist.trees import choose, wide

COPIES = ("own", "neighbour")


class ChocoState(NamedTuple):
    """State of `choco`, in float32 or wider.

    Attributes:
        count: steps taken.
        known: xhat_i, what the neighbours know of this worker; with copies="neighbour" a list of
            one for each neighbour, C of them with C matchings of all edges.
        mixed: sum_j W_ij xhat_j, of what this worker knows; with copies="neighbour" a list of each
            neighbour's xhat.
        memory: the compressor's state; with copies="neighbour" one for each neighbour.
        metrics: spectral_gap, that of the last mixing.
    """

    count: base.Count
    known: optax.Params
    mixed: optax.Params
    memory: Any
    metrics: dict[str, Any]


def choco(
    axis: Axis,
    *,
    topology: str | Topology | Sequence[Topology] = "ring",
    compress: str | Compressor = "top_k(fraction=0.1)",
    consensus_step: float = 0.1,
    copies: Literal["own", "neighbour"] = "own",
    period: int = 1,
) -> optax.GradientTransformationExtraArgs:
    """CHOCO-SGD: neighbours keep estimates of each other's parameters and send compressed updates.

    own:       q_i = C(x_i - xhat_i);  xhat_i <- xhat_i + q_i
               x_i <- x_i + consensus_step sum_j W_ij (xhat_j - xhat_i)
    neighbour: q_ij = C(x_i - xhat_ij);  xhat_ij <- xhat_ij + q_ij, for each edge {i, j} in force
               x_i <- x_i + consensus_step sum_j W_ij (xhat_ji - xhat_ij)

    x is that after the local step. Both conserve the mean. With "own" a worker remembers its copy
    and one sum over its neighbours' copies, which belongs to one W: the graph must not change. With
    "neighbour" both ends of an edge remember both copies, and graphs may take turns. What C leaves
    out is in the next difference. All workers must start from the same parameters. A neighbour that
    is not finite is left out with "neighbour"; with "own" its last copy stays in the sums, and goes
    on pulling.

    Args:
        axis: the workers' axis.
        topology: communication graph, such as "ring" or "torus(rows=2)" (see `jaxdist.topology`).
            Several graphs used in turn require copies="neighbour".
        compress: the compressor C for messages; any is supported, such as "top_k(fraction=0.01)" or
            "sign".
        consensus_step: step size towards the neighbours' estimates, in (0, 1]; strong compression
            needs a small value.
        copies: "own" keeps one estimate per worker; "neighbour" keeps a pair per edge. "neighbour"
            needs a graph object as `topology`, such as `topology.make("ring", 8)`, because the
            state's size depends on the graph.
        period: steps between gossip rounds.

    Raises:
        ValueError: if `period` < 1, `consensus_step` is outside (0, 1], `copies` is neither, graphs
            take turns with copies="own", or the graph is given by name with copies="neighbour"; in
            `init`, if the compressor cannot work on the leaves; in `update`, if the graph does not
            fit the number of workers, is directed or not connected.

    Example:
        >>> import jax, jaxdist
        >>> workers = jaxdist.Workers.create(8, devices=jax.devices()[:1])
        >>> rule = jaxdist.rules.choco(workers.axis, topology="torus", compress="sign")

    Reference:
        Koloskova et al. 2019; "own" read in code (HectorHHZ/Adjacent_Leader_Dencentralized_SGD
        communicator.py, whose sums do not survive its changing graphs); "neighbour" is ours.
    """
    base.check_axis(axis)
    checks.check_period("period", period)
    checks.check_choice("copies", copies, COPIES)
    checks.check_positive("consensus_step", consensus_step)
    checks.check_between("consensus_step", consensus_step, 0, 1)
    graphs_of.check_spec(topology)
    compressor = compression.make(compress)
    if compressor is None:
        raise ValueError("compress=None: allowed for choco is a compressor; use dpsgd without")
    if copies == "neighbour":
        return _with_copies(axis, topology, compressor, consensus_step, period)

    def init(params):
        x, none = wide(params), mixing.init(params)
        return ChocoState(none.count, x, x, compressor.init(x), none.metrics)

    def act_on(rounds):
        def act(x, state, extra):
            decode = lambda message: compressor.decode(message, state.known, extra.step)
            apart = jax.tree.map(jnp.subtract, wide(x), state.known)
            message, memory = compressor.encode(apart, state.memory, extra.step)
            own = decode(message)
            well = base.healthy(own)  # else the neighbours do not take it, nor does this worker
            memory = choose(well, memory, state.memory)

            def visit(total, arrived, sender, weight):
                total, arrived = lax.optimization_barrier((total, arrived))  # one decoded at a time
                q = decode(arrived)
                weight = jnp.where((sender >= 0) & base.healthy(q), weight, 0)
                return mixing.add(total, q, weight)

            here = jnp.where(well, jnp.asarray(rounds.kept)[collectives.index(axis)], 0)
            start = mixing.add(state.mixed, own, here)
            known = mixing.add(state.known, own, well.astype(jnp.float32))
            start, known = lax.optimization_barrier((start, known))
            mixed = mixing.fold(visit, start, message, rounds, axis, extra.step)
            pull = lambda m, k: consensus_step * (m - k)
            x = mixing.plus(x, jax.tree.map(pull, mixed, known))
            state = state._replace(known=known, mixed=mixed, memory=memory)
            return x, mixing.note(state, rounds.gap)

        return act

    def syncs(num):
        graphs = mixing.undirected("choco", "topology", topology, num)
        if len(graphs) > 1:
            raise ValueError(
                f"topology of {len(graphs)} graphs that take turns: allowed with copies='own' is "
                f"one, as choco sums its neighbours' copies under one W; use copies='neighbour'"
            )
        return [(base.every(period), act_on(mixing.rounds_of(graphs[0], graphs[0].spectral_gap)))]

    return base.rule_of_size(axis, init, syncs)


def _with_copies(axis, spec, compressor, consensus_step, period):
    """`choco` with a pair of copies for each edge; slot c of them is for the edge of colour c."""
    if isinstance(spec, str):
        raise ValueError(
            f"topology={spec!r}: allowed with copies='neighbour' is the graph itself, "
            f"jaxdist.topology.make({spec!r}, W)"
        )
    num = _size(spec)
    graphs = mixing.undirected("choco", "topology", spec, num)
    slot_of, slots = _slots(graphs)
    gap = mixing.gap(graphs)

    def init(params):
        x, none = wide(params), mixing.init(params)
        copies, memory = [x] * slots, [compressor.init(x)] * slots
        return ChocoState(none.count, copies, copies, memory, none.metrics)

    def act_on(graph):
        def act(x, state, extra):
            me, before = collectives.index(axis), wide(x)
            decode = lambda message: compressor.decode(message, before, extra.step)
            for source, weights in zip(graph.rounds, graph.round_weights, strict=True):
                sender = jnp.asarray(source, jnp.int32)[me]
                slot = jnp.asarray(slot_of)[me, sender]
                kept = state.known, state.mixed, state.memory
                mine, theirs, memory = (_slot(copies, slot) for copies in kept)
                apart = jax.tree.map(jnp.subtract, before, mine)
                message, memory = compressor.encode(apart, memory, extra.step)
                arrived = decode(collectives.permute(message, axis, source))
                met = (sender >= 0) & base.healthy((arrived, before))
                mine, theirs = (
                    mixing.add(mine, decode(message), met),
                    mixing.add(theirs, arrived, met),
                )
                weight = consensus_step * jnp.asarray(weights, jnp.float32)[me]
                pull = lambda t, m, w=weight, met=met: jnp.where(met, w * (t - m), 0)
                x = mixing.plus(x, jax.tree.map(pull, theirs, mine))
                new = mine, theirs, memory
                known, mixed, memory = (
                    _with_slot(copies, slot, met, one)
                    for copies, one in zip(kept, new, strict=True)
                )
                state = state._replace(known=known, mixed=mixed, memory=memory)
            return x, mixing.note(state, gap)

        return act

    def syncs(workers):
        if workers != num:
            raise ValueError(f"topology of {num} workers: allowed are {workers}, those on the axis")
        dues = turns.dues(period, turns.cycle(len(graphs)), len(graphs))
        return list(zip(dues, map(act_on, graphs), strict=True))

    return base.rule_of_size(axis, init, syncs)


def _slot(copies, slot):
    """One of the copies, by a number that differs between workers."""
    return jax.tree.map(lambda *each: lax.select_n(slot, *each), *copies)


def _with_slot(copies, slot, met, new):
    """The copies with a new one in its place, if the neighbour was met."""
    return [choose(met & (slot == i), new, copy) for i, copy in enumerate(copies)]


def _size(spec):
    """W of a graph, or of the first of several."""
    if isinstance(spec, Topology):
        return spec.num_workers
    return len(spec) if isinstance(spec, nx.Graph) else _size(spec[0])


def _slots(graphs):
    """The slot of each pair of workers `[W, W]`, and how many there are: an edge colouring."""
    colours = graphs_of.matchings(nx.compose_all([graph.graph for graph in graphs]))
    slot_of = np.zeros([graphs[0].num_workers] * 2, np.int32)
    for slot, pairs in enumerate(colours):
        for i, j in pairs:
            slot_of[i, j] = slot_of[j, i] = slot
    return slot_of, max(1, len(colours))
