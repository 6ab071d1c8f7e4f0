"""FedAT."""

import jax
import jax.numpy as jnp

from jaxdist.checks import check_integer
from jaxdist.federated.base import Algorithm, Weighting, moved
from jaxdist.federated.fedprox import fedprox
from jaxdist.federated.tiers import Tiers


def fedat(*, tiers: int = 5, mu: float = 0.01, weighting: Weighting = "examples") -> Algorithm:
    r"""FedAT: tiers of clients with similar speeds each run FedProx and update asynchronously.

    When a tier m is through with a round that it began with x', whose clients end at y_i:

    x_m <- sum_i p_i y_i,   T_m <- T_m + 1,   x <- sum_m T_(M+1-m) / (T_1 + ... + T_M) x_m

    so the fewer updates a tier had, the more its model weighs. Tier 1 is the fastest. All x_m begin
    as the first model: x is near that until the slowest tier has been through. A round of the run
    is one of any tier.

    Args:
        tiers: number of tiers M that the cohort is divided into, from 1 to the cohort size; 1 is
            FedProx.
        mu: strength of the proximal term mu / 2 \|\|y - x'\|\|^2, at least 0.
        weighting: client weights p_i: "examples" for weights proportional to the clients' numbers
            of examples, or "uniform".

    Raises:
        ValueError: for other values; when a run begins, for more tiers than clients in a cohort,
            or without a virtual clock.

    Example:
        The fast tier reaches 2 three times and the slow tier reaches 4 once, so 4 has weight 3/4.

        >>> from jaxdist.federated import Total
        >>> algorithm, x = fedat(tiers=2), jnp.float32(0)
        >>> state = algorithm.server_state(x, None)
        >>> for tier, update in [(0, 2.0), (0, 2.0), (0, 2.0), (1, 4.0)]:
        ...     total = Total(update, (), 1, 2, (), 0, None, None, jnp.float32(0), group=tier)
        ...     x, state = algorithm.server(x, state, total)
        >>> float(x)
        3.5
        >>> fedat(tiers=0)
        Traceback (most recent call last):
        ValueError: tiers=0: allowed are integers from 1

    Reference: Chai et al. 2021. From memory, without the compression of its messages, for which
        there is `federated.compressed`.
    """
    check_integer("tiers", tiers, 1)

    def start(params, solver):
        return jax.tree.map(lambda x: jnp.stack([x] * tiers), params), jnp.zeros(tiers, jnp.int32)

    def server(params, state, total):
        models, updates = state
        new = moved(total.start, total.mean)
        models = jax.tree.map(lambda all_, x: all_.at[total.group].set(x), models, new)
        updates = updates.at[total.group].add(1)
        weights = updates[::-1] / updates.sum()
        mean = lambda all_: jnp.tensordot(weights, all_, 1, precision="highest")
        params = jax.tree.map(lambda all_, x: mean(all_).astype(x.dtype), models, params)
        return params, (models, updates)

    algorithm = fedprox(mu=mu, weighting=weighting)
    return algorithm._replace(
        server=server, server_state=start, agenda=lambda fleet: Tiers(fleet, tiers)
    )
