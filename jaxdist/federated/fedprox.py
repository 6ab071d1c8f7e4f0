"""FedProx."""

import jax

from jaxdist.checks import check_least
from jaxdist.federated.base import Algorithm, Reply, Weighting, difference
from jaxdist.federated.fedavg import mean_server
from jaxdist.federated.fields import check_weighting


def fedprox(*, mu: float = 0.01, weighting: Weighting = "examples") -> Algorithm:
    r"""FedProx: FedAvg with a proximal term that keeps clients near the server's model.

    Client i descends L_i(y) + mu / 2 \|\|y - x\|\|^2;   x <- sum_i p_i y_i

    Args:
        mu: strength of the proximal term, at least 0; 0 is FedAvg.
        weighting: client weights p_i: "examples" for weights proportional to the clients' numbers
            of examples, or "uniform".

    Raises:
        ValueError: for other values.

    Example:
        A client takes two steps on the loss w^2 / 2 from w = 1. FedAvg's update would be -0.75.

        >>> import jax, jax.numpy as jnp, optax
        >>> from jaxdist import federated, tasks
        >>> task = tasks.Task(None, lambda w, *_: (w**2 / 2, ()), None, None)
        >>> example = jnp.zeros(1), jnp.zeros(1, int)
        >>> batch = lambda t: (example, jnp.ones(1, bool), jax.random.key(0))
        >>> solver, x = federated.Solver(optax.sgd(0.5), lambda t: 0.5), jnp.float32(1)
        >>> counts = dict(examples=jnp.float32(1), steps=2, batches=1, number=0, rate=0.5)
        >>> local = federated.Local(x, **counts, first=(), task=task, solver=solver, batch=batch)
        >>> float(fedprox(mu=1.0).client(local, (), ()).mean)
        -0.5

    Reference: Li et al. 2020. Read in code of FedJAX.
    """
    check_least("mu", mu)
    check_weighting(weighting)

    def client(local, server, state):
        del server, state
        pull = lambda g, y, x: g + mu * (y - x)
        correct = lambda grads, params: jax.tree.map(pull, grads, params, local.params)
        params, loss = local.descend(correct=correct)
        return Reply(difference(params, local.params), loss=loss)

    return Algorithm(client, mean_server, weighting=weighting)
