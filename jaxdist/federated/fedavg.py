"""FedAvg, with and without momentum at the server."""

import jax

from jaxdist.checks import check_above, check_between
from jaxdist.federated.base import Algorithm, Reply, Weighting, difference, moved, zeros
from jaxdist.federated.fields import check_weighting


def fedavg(
    *, server_rate: float = 1.0, momentum: float = 0.0, weighting: Weighting = "examples"
) -> Algorithm:
    r"""Federated averaging (FedAvg): clients train locally and the server averages their updates.

    m <- momentum m + sum_i p_i (x_i - x),   x <- x + server_rate m

    where p_i is the client's share of the cohort's examples. With momentum this is FedAvgM.

    Args:
        server_rate: the server's learning rate, above 0.
        momentum: server momentum (FedAvgM), in [0, 1).
        weighting: client weights p_i: "examples" for weights proportional to the clients' numbers
            of examples, or "uniform".

    Raises:
        ValueError: for other values.

    Example:
        >>> import jax.numpy as jnp
        >>> algorithm = fedavg()
        >>> algorithm.client_state({"w": jnp.ones(3)}), algorithm.weighting
        ((), 'examples')

    Reference: McMahan et al. 2017, with momentum Hsu et al. 2019. Read in code of FedJAX, FedNTD.
    """
    check_above("server_rate", server_rate)
    check_between("momentum", momentum, 0, 1 - 1e-9)
    check_weighting(weighting)

    def server(params, m, total):
        if not momentum:
            return moved(params, total.mean, server_rate), m
        m = jax.tree.map(lambda m, d: momentum * m + d, m, total.mean)
        return moved(params, m, server_rate), m

    start = lambda params, solver: zeros(params) if momentum else ()
    return Algorithm(descend, server, start, weighting=weighting)


def descend(local, server, state):
    """The client of FedAvg: its local steps, and how far it came."""
    del server, state
    params, loss = local.descend()
    return Reply(difference(params, local.params), loss=loss)


def mean_server(params, state, total):
    """The server of FedAvg without momentum: x <- x + the mean of the replies."""
    return moved(params, total.mean), state
