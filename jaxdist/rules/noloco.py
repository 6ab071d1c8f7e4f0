"""NoLoCo: outer steps in random pairs, with no collective at all."""

import functools
from typing import Any, Literal, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
import optax

from jaxdist import checks, exchange
from jaxdist import topology as graphs_of
from jaxdist.collectives import Axis
from jaxdist.compression import Compressor
from jaxdist.rules import base, turns
from jaxdist.topology.random_graphs import PAIRINGS
from jaxdist.trees import choose, wide


class NolocoState(NamedTuple):
    """State of `noloco`.

    Attributes:
        count: steps taken.
        slow: phi, this worker's slow parameters, in float32 or wider.
        momentum: m, of the outer steps.
        metrics: partner, the index of the last one (-1: none yet).
    """

    count: base.Count
    slow: optax.Params
    momentum: optax.Params
    metrics: dict[str, Any]


def noloco(
    axis: Axis,
    *,
    period: int = 50,
    outer_lr: float = 0.7,
    momentum: float = 0.9,
    coupling: float = 0.7,
    seed: int = 0,
    compress: str | Compressor | None = None,
    pairing: Literal["xor", "circle"] = "xor",
) -> optax.GradientTransformationExtraArgs:
    """NoLoCo: DiLoCo's outer step within random pairs instead of over all workers.

    D = mean of x - phi, phibar = mean of phi, both over the pair
    m_i <- momentum m_i + outer_lr D + coupling (phibar - phi_i)
    phi_i <- phi_i + m_i;  x_i <- phi_i

    With these defaults, those of the code read, the momentum of the coupling lets few workers drift
    apart where periods are short: with 8 on the digits at period 8, a momentum of 0.5 held them
    together and 0.9 did not. Pairs are drawn like those of `ad_psgd`; a worker without a
    partner, or with one that is not finite, is a pair by itself. Sends d numbers a sync, to one
    worker: z = coupling phi + outer_lr (x - phi), as what m_i gains is outer_lr (x_i - phi_i) +
    (z_j - z_i) / 2.

    Args:
        axis: the workers' axis.
        period: local steps from one sync to the next.
        outer_lr: the outer step size, above 0.
        momentum: decay of the outer momentum m, in [0, 1].
        coupling: strength of the pull towards the pair's mean, in [0, 1]; the reference code sets
            it equal to `outer_lr`.
        seed: random seed for pairing the workers.
        compress: compression of the message z sent to the partner, "int8" or "bf16"; None disables
            it.
        pairing: how workers are paired when their number is a power of two: "xor" (i with i xor r,
            which sends less between TPU slices) or "circle" (round robin, as in jaxdist 0.1.0).

    Raises:
        ValueError: if `period` < 1, a coefficient is outside its range, or `pairing` is unknown.

    Example:
        >>> import jax, jaxdist
        >>> workers = jaxdist.Workers.create(8, devices=jax.devices()[:1])
        >>> rule = jaxdist.rules.noloco(workers.axis, period=100)

    Reference:
        arXiv 2506.10911; read in the first author's code (jkolehm/noloco sparse_optimizer_c.py),
        with plain heavy-ball momentum as there; a coefficient of its own for the coupling is from
        memory of the paper.
    """
    base.check_axis(axis)
    checks.check_period("period", period)
    checks.check_between("momentum", momentum, 0, 1)
    checks.check_between("coupling", coupling, 0, 1)
    checks.check_positive("outer_lr", outer_lr)
    checks.check_choice("pairing", pairing, PAIRINGS)
    wire = exchange.wire(compress, "noloco")

    def init(params):
        zeros = jax.tree.map(jnp.zeros_like, wide(params))
        return NolocoState(base.counter(), wide(params), zeros, {"partner": jnp.int32(-1)})

    def sync(meet, x, state, extra):
        apart = jax.tree.map(jnp.subtract, wide(x), state.slow)
        z = jax.tree.map(lambda phi, d: coupling * phi + outer_lr * d, state.slow, apart)
        message, own = wire.send(z, extra.step)
        arrived, sender = meet(message, extra.step)
        theirs = wire.read(arrived, own, extra.step)
        met = (sender >= 0) & base.healthy(theirs)
        theirs, partner = choose(met, (theirs, sender), (own, jnp.int32(-1)))
        outer = lambda m, d, own, theirs: momentum * m + outer_lr * d + (theirs - own) / 2
        m = jax.tree.map(outer, state.momentum, apart, own, theirs)
        phi = jax.tree.map(jnp.add, state.slow, m)
        m, phi = choose(base.healthy((m, phi)), (m, phi), (state.momentum, state.slow))
        x = jax.tree.map(lambda x, p: p.astype(x.dtype), x, phi)
        return x, state._replace(slow=phi, momentum=m, metrics={"partner": partner})

    def syncs(num):
        graphs = graphs_of.make(f"random_pairs(seed={seed}, pairing={pairing!r})", num)
        sources = np.array([graph.rounds[0] if num > 1 else [-1] for graph in graphs], np.int32)
        which = turns.drawn(seed, len(graphs))
        meet = functools.partial(turns.from_partner, axis, period, sources, which)
        return [(base.every(period), functools.partial(sync, meet))]

    return base.rule_of_size(axis, init, syncs)
