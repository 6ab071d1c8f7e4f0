"""Gossip: every worker averages with its neighbours on a graph."""

from collections.abc import Sequence
from typing import Any, Literal, NamedTuple

import optax

from jaxdist import checks, exchange
from jaxdist import topology as graphs_of
from jaxdist.collectives import Axis
from jaxdist.compression import Compressor
from jaxdist.rules import base, mixing, turns
from jaxdist.topology import Topology
from jaxdist.topology.random_graphs import PAIRINGS

ORDERS = ("atc", "cta")


class GlobalState(NamedTuple):
    """State of `gossip_pga`: as `mixing.MixingState`, and the memory of the global average.

    Attributes:
        count: steps taken.
        metrics: spectral_gap, that of the gossip; 1 after a global average.
        memory: of the compressed average, () without compression.
    """

    count: base.Count
    metrics: dict[str, Any]
    memory: Any


def dpsgd(
    axis: Axis,
    *,
    topology: str | Topology | Sequence[Topology] = "ring",
    order: Literal["atc", "cta"] = "atc",
    period: int = 1,
    compress: str | Compressor | None = None,
) -> optax.GradientTransformationExtraArgs:
    """Decentralised SGD: every worker averages with its neighbours.

    atc (adapt, then combine): x_i <- sum_j W_ij (x_j + u_j)
    cta (combine, then adapt): x_i <- sum_j W_ij x_j + u_i

    u is the local optimizer's update. W is symmetric with rows that sum to 1, so the mean of the
    workers moves by the mean update. A neighbour that is not finite counts as the worker itself.
    Sends d numbers to each neighbour, one collective-permute for each matching of the graph.

    Args:
        axis: the workers' axis.
        topology: communication graph, such as "ring" or "torus(rows=2)" (see `jaxdist.topology`),
            or several graphs used in turn.
        order: "atc" (adapt then combine) averages with neighbours after the local step; "cta"
            (combine then adapt) averages before it.
        period: steps between gossip rounds.
        compress: compression of the parameters sent to neighbours, "int8" or "bf16"; None disables
            it. For sparse messages see `choco`.

    Raises:
        ValueError: if `period` < 1, `order` is neither, or the topology cannot be read; in
            `update`, if it does not fit the number of workers, is directed or not connected.

    Example:
        >>> import jax, jax.numpy as jnp, jaxdist
        >>> rule = jaxdist.rules.dpsgd("w", topology="ring")
        >>> step = lambda u, p: p + rule.update(u, rule.init(p), p)[0]
        >>> jax.vmap(step, axis_name="w")(jnp.array([3.0, 0.0, 0.0, 0.0]), jnp.zeros(4)).tolist()
        [1.0, 1.0, 0.0, 1.0]

    Reference:
        Lian et al. 2017; both orders read in code (Bluefog-Lib/bluefog optimizers.py).
    """
    _check(axis, order, period)
    graphs_of.check_spec(topology)
    wire = exchange.wire(compress, "dpsgd")

    def syncs(num):
        graphs = mixing.undirected("dpsgd", "topology", topology, num)
        return _in_turn(graphs, axis, order, period, wire)

    return base.rule_of_size(axis, mixing.init, syncs, exclusive=True)


def one_peer_exponential(
    axis: Axis,
    *,
    order: Literal["atc", "cta"] = "atc",
    period: int = 1,
    compress: str | Compressor | None = None,
) -> optax.GradientTransformationExtraArgs:
    """Gossip with one peer per step, at distances 1, 2, 4, ...; each worker sends one model.

    x_i <- (x_i + x_j) / 2, j = i - 2^(s mod K) (mod W), K = ceil(log2 W), at mixing s

    If W is a power of two, K mixings with zero updates make all workers equal to their mean.

    Args:
        axis: the workers' axis.
        order: "atc" (adapt then combine) averages with neighbours after the local step; "cta"
            (combine then adapt) averages before it.
        period: steps between gossip rounds.
        compress: compression of the parameters sent to neighbours, "int8" or "bf16"; None disables
            it.

    Raises:
        ValueError: if `period` < 1 or `order` is neither.

    Example:
        >>> import jax, jaxdist
        >>> workers = jaxdist.Workers.create(8, devices=jax.devices()[:1])
        >>> rule = jaxdist.rules.one_peer_exponential(workers.axis)

    Reference:
        Ying et al. 2021. The equation is from memory; the tests check the exact mean.
    """
    _check(axis, order, period)
    wire = exchange.wire(compress, "one_peer_exponential")

    def syncs(num):
        graphs = graphs_of.make("one_peer_exponential", num)
        return _in_turn(graphs, axis, order, period, wire)

    return base.rule_of_size(axis, mixing.init, syncs, exclusive=True)


def ad_psgd(
    axis: Axis,
    *,
    period: int = 1,
    seed: int = 0,
    compress: str | Compressor | None = None,
    pairing: Literal["xor", "circle"] = "xor",
) -> optax.GradientTransformationExtraArgs:
    """AD-PSGD's random pairwise averaging on a deterministic schedule; each worker sends one model.

    x_i <- (x_i + x_j) / 2 + u_i, the pairs {i, j} drawn anew at each mixing

    The pairs are one of the W - 1 perfect matchings into which the complete graph splits, drawn
    from (seed, mixing); of an odd number of workers one rests. As in AD-PSGD gradients belong to
    the parameters before the averaging; nothing else of its asynchrony is here.

    Args:
        axis: the workers' axis.
        period: steps from one averaging to the next.
        seed: random seed for pairing the workers.
        compress: compression of the parameters sent to neighbours, "int8" or "bf16"; None disables
            it.
        pairing: how workers are paired when their number is a power of two: "xor" (i with i xor r,
            which sends less between TPU slices) or "circle" (round robin, as in jaxdist 0.1.0).

    Raises:
        ValueError: if `period` < 1, or `pairing` is unknown.

    Example:
        >>> import jax, jaxdist
        >>> workers = jaxdist.Workers.create(8, devices=jax.devices()[:1])
        >>> rule = jaxdist.rules.ad_psgd(workers.axis, seed=1)

    Reference:
        Lian et al. 2018; pair averaging read in code (facebookresearch/stochastic_gradient_push
        ad_psgd.py); the schedule is a reconstruction.
    """
    _check(axis, "cta", period)
    checks.check_choice("pairing", pairing, PAIRINGS)
    wire = exchange.wire(compress, "ad_psgd")

    def syncs(num):
        graphs = graphs_of.make(f"random_pairs(seed={seed}, pairing={pairing!r})", num)
        gap, which = mixing.gap_of_draws(graphs), turns.drawn(seed, len(graphs))
        rounds = [mixing.rounds_of(graph, gap) for graph in graphs]
        return turns.in_turn(axis, period, rounds, which, _acts(axis, "cta", wire))

    return base.rule_of_size(axis, mixing.init, syncs, exclusive=True)


def gossip_pga(
    axis: Axis,
    *,
    topology: str | Topology | Sequence[Topology] = "ring",
    global_period: int = 16,
    order: Literal["atc", "cta"] = "atc",
    compress: str | Compressor | None = None,
) -> optax.GradientTransformationExtraArgs:
    """Gossip-PGA: decentralised SGD with a periodic global average over all workers.

    x_i <- mean_j (x_j + u_j) when (step + 1) % global_period == 0, else the mixing of `dpsgd`

    The global average takes the place of that step's gossip, in either order.

    Args:
        axis: the workers' axis.
        topology: communication graph, such as "ring" or "torus(rows=2)" (see `jaxdist.topology`),
            or several graphs used in turn; steps with a global average also take a turn.
        global_period: steps from one global average to the next.
        order: "atc" (adapt then combine) averages with neighbours after the local step; "cta"
            (combine then adapt) averages before it.
        compress: compression of the parameters sent to neighbours, "int8" or "bf16". A global
            average compresses the difference from the previous one. None disables compression.

    Raises:
        ValueError: if `global_period` < 1, `order` is neither, or the topology cannot be read; in
            `update`, if it does not fit the number of workers, is directed or not connected.

    Example:
        >>> import jax, jaxdist
        >>> workers = jaxdist.Workers.create(8, devices=jax.devices()[:1])
        >>> rule = jaxdist.rules.gossip_pga(workers.axis, topology="torus", global_period=32)

    Reference:
        Chen et al. 2021; the method read in the abstract, details from memory.
    """
    _check(axis, order, 1)
    checks.check_period("global_period", global_period)
    graphs_of.check_spec(topology)
    wire, means = exchange.wire(compress, "gossip_pga"), exchange.means(axis, compress)

    def init(params):
        return GlobalState(*mixing.init(params), means.init(params))

    def average(x, state, extra):
        mean, _, memory = means.mean(x, state.memory, extra.step, base.healthy(x))
        return mean, mixing.note(state, 1.0)._replace(memory=memory)

    def syncs(num):
        graphs = mixing.undirected("gossip_pga", "topology", topology, num)
        mixings = _in_turn(graphs, axis, order, 1, wire)
        unless = lambda due: (
            lambda t: ((t + 1) % global_period != 0) & (True if due is None else due(t))
        )
        return [
            *((unless(due), act) for due, act in mixings),
            (base.every(global_period), average),
        ]

    return base.rule_of_size(axis, init, syncs)


def _in_turn(graphs, axis, order, period, wire):
    """The syncs of gossip on graphs that take turns."""
    gap = mixing.gap(graphs)
    rounds = [mixing.rounds_of(graph, gap) for graph in graphs]
    act_on = _acts(axis, order, wire)
    return turns.in_turn(axis, period, rounds, turns.cycle(len(graphs)), act_on)


def _acts(axis, order, wire):
    def on(rounds):
        def act(x, state, extra):
            if order == "atc":
                x = mixing.mix(x, rounds, axis, wire, extra.step)
            else:
                mixed = mixing.mix(extra.params, rounds, axis, wire, extra.step)
                x = optax.apply_updates(mixed, extra.update)
            return x, mixing.note(state, rounds.gap)

        return act

    return on


def _check(axis, order, period):
    base.check_axis(axis)
    checks.check_choice("order", order, ORDERS)
    checks.check_period("period", period)
