"""MATCHA: gossip over a random part of a graph's matchings, drawn anew at each mixing."""

from collections.abc import Sequence

import numpy as np
import optax

from jaxdist import checks, exchange
from jaxdist import topology as graphs_of
from jaxdist.collectives import Axis
from jaxdist.compression import Compressor
from jaxdist.rules import base, mixing, turns
from jaxdist.topology import Topology
from jaxdist.topology.matcha import activation


def matcha(
    axis: Axis,
    *,
    topology: str | Topology | Sequence[Topology] = "erdos_renyi(p=0.5)",
    budget: float = 0.5,
    period: int = 1,
    seed: int = 0,
    compress: str | Compressor | None = None,
) -> optax.GradientTransformationExtraArgs:
    """MATCHA: decentralised SGD that activates each matching of a graph with its own probability.

    x_i <- x_i + a sum_{j: {i, j} in an active matching} (x_j - x_i), x after the local step

    The probabilities maximise the connectivity lambda_2 of the expected Laplacian under
    sum_j p_j <= budget q for q matchings, and a minimises the expected distance to the mean: see
    `topology.matcha.activation`. The draws depend on (seed, mixing, matching): all workers agree.
    Expected volume: the budget's part of what D-PSGD sends; where no matching is active, nothing.

    Args:
        axis: the workers' axis.
        topology: base communication graph, or several used in turn; edge weights are ignored.
        budget: communication budget: the expected fraction of active matchings, in (0, 1].
        period: steps between gossip rounds.
        seed: random seed for sampling the matchings.
        compress: compression of the parameters sent to neighbours, "int8" or "bf16"; None disables
            it.

    Raises:
        ValueError: if `budget` is outside (0, 1], `period` < 1, or the topology cannot be read; in
            `update`, if it does not fit the number of workers, is directed or not connected.

    Example:
        >>> import jax, jaxdist
        >>> workers = jaxdist.Workers.create(8, devices=jax.devices()[:1])
        >>> rule = jaxdist.rules.matcha(workers.axis, topology="torus", budget=0.5)

    Reference:
        Wang et al. 2019; read in the authors' code (JYWa/MATCHA graph_manager.py). The spectral gap
        it reports is that of the expectation, 1 - ||E[W^T W] - J||_2^(1/2).
    """
    base.check_axis(axis)
    checks.check_period("period", period)
    graphs_of.check_spec(topology)
    checks.check_fraction("budget", budget)
    wire = exchange.wire(compress, "matcha")

    is_run = mixing.draws(period, seed)

    def act_on(rounds):
        def act(x, state, extra):
            x = mixing.mix(x, rounds, axis, wire, extra.step, is_run)
            return x, mixing.note(state, rounds.gap)

        return act

    def syncs(num):
        graphs = mixing.undirected("matcha", "topology", topology, num, own_weights=True)
        rounds = [activated(graph, budget) for graph in graphs]
        return turns.in_turn(axis, period, rounds, turns.cycle(len(graphs)), act_on)

    return base.rule_of_size(axis, mixing.init, syncs, exclusive=True)


def activated(graph: Topology, budget: float) -> mixing.Rounds:
    """The rounds of an undirected graph, run now and then, with one weight for all its edges.

    Args:
        graph: its own weights are not used.
        budget: the expected part of the rounds that is run.
    """
    chances, weight, contraction = activation(graph, budget)
    rounds = mixing.rounds_of(graph, 1 - contraction)
    return rounds._replace(
        weights=np.where(rounds.sources < 0, 0, weight).astype(np.float32),
        chances=chances.astype(np.float32),
    )
