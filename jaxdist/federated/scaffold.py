"""SCAFFOLD."""

from typing import Literal

import jax
import jax.numpy as jnp

from jaxdist.checks import check_above, check_choice
from jaxdist.federated.base import Algorithm, Reply, Weighting, difference, moved, zeros
from jaxdist.federated.fednova import effective_steps
from jaxdist.federated.fields import check_weighting


def scaffold(
    *, option: Literal[1, 2] = 2, server_rate: float = 1.0, weighting: Weighting = "uniform"
) -> Algorithm:
    r"""SCAFFOLD: control variates correct the local steps for client drift on non-IID data.

    Client: y <- y - eta (g - c_i + c) from y = x, K steps; then

    option 1: c_i+ = grad F_i(x), over all its examples
    option 2: c_i+ = c_i - c + (x - y) / (a eta),  a = K, with momentum what K steps add up to

    Server: x <- x + server_rate sum_i p_i (y_i - x),   c <- c + 1 / N sum_{i in S} (c_i+ - c_i)

    Every c begins at 0. Clients keep c_i; they send twice what they send in FedAvg. Option 2 can be
    unstable where rates are large; in a round of rate 0 it keeps c_i.

    Args:
        option: how a client updates its control variate: 1 computes its full gradient at the
            server's model; 2 derives it from the local update.
        server_rate: the server's learning rate, above 0.
        weighting: client weights p_i: "uniform", or "examples" for weights proportional to the
            clients' numbers of examples.

    Raises:
        ValueError: for other values; for option 2, by the run, if clients do not descend by SGD
            without Nesterov's momentum.

    Example:
        >>> import jax.numpy as jnp
        >>> scaffold(option=1).client_state({"w": jnp.ones(2)})
        {'w': Array([0., 0.], dtype=float32)}

    Reference: Karimireddy et al. 2020. Read in code of FedNTD and pfl-research.
    """
    check_choice("option", option, (1, 2))
    check_above("server_rate", server_rate)
    check_weighting(weighting)

    def client(local, c, state):
        steer = lambda g, own, c: (g - own + c).astype(g.dtype)
        correct = lambda grads, params: jax.tree.map(steer, grads, state, c)
        params, loss = local.descend(correct=correct)
        change = difference(params, local.params)
        if option == 1:
            new = local.gradient(local.params)
        else:
            by = effective_steps(local) * local.rate
            some = jnp.where(by != 0, by, 1)  # a warm-up begins with rate 0
            of = lambda own, c, d: jnp.where(by != 0, own - c - d / some, own)
            new = jax.tree.map(of, state, c, change)
        return Reply(change, difference(new, state), new, loss)

    def server(params, c, total):
        c = jax.tree.map(lambda c, d: c + d / total.clients, c, total.sum)
        return moved(params, total.mean, server_rate), c

    return Algorithm(
        client,
        server,
        lambda params, solver: zeros(params),
        zeros,
        weighting=weighting,
        whole=option == 1,
        sgd=option == 2,
    )
