"""MOON."""

import jax
import jax.numpy as jnp
from jax import lax

from jaxdist.checks import check_above, check_least
from jaxdist.federated.base import Algorithm, Reply, Weighting, difference
from jaxdist.federated.fedavg import mean_server
from jaxdist.federated.fields import check_weighting
from jaxdist.federated.local import mean

_TINY = 1e-12  # of squared lengths, so that a feature of zeros has a gradient


def moon(*, mu: float = 1.0, tau: float = 0.5, weighting: Weighting = "examples") -> Algorithm:
    r"""MOON: a contrastive loss pulls client features to the server's, away from their last ones.

    Client i descends L_i(y) + mu mean_e l_e(y),

    l_e = -log(exp(cos(z, z_x) / tau) / (exp(cos(z, z_x) / tau) + exp(cos(z, z_last) / tau)))

    where z, z_x and z_last are what the last layer gets of example e in y, in the server's model
    and in the client's model at the end of its last round (before its first, the initial model).

    Args:
        mu: weight of the contrastive loss, at least 0; 0 is FedAvg.
        tau: temperature of the contrastive loss, above 0.
        weighting: client weights p_i: "examples" for weights proportional to the clients' numbers
            of examples, or "uniform".

    Raises:
        ValueError: for other values; by the run, if the model has no layers by name.

    Example:
        The parameters are the features and the loss is 0, so only the contrastive term acts.

        >>> import jax, jax.numpy as jnp, optax
        >>> from jaxdist import federated, tasks
        >>> task = tasks.Task(None, lambda *_: (0.0, ()), None, None)
        >>> task = task._replace(features=lambda w, *_: w[None])
        >>> example = jnp.zeros(1), jnp.zeros(1, int)
        >>> batch = lambda t: (example, jnp.ones(1, bool), jax.random.key(0))
        >>> solver, x = federated.Solver(optax.sgd(0.5), lambda t: 0.5), jnp.array([1.0, 0.0])
        >>> counts = dict(examples=jnp.float32(1), steps=1, batches=1, number=0, rate=0.5)
        >>> local = federated.Local(x, **counts, first=(), task=task, solver=solver, batch=batch)
        >>> reply = moon().client(local, (), jnp.array([0.0, 1.0]))
        >>> round(float(reply.mean[1]), 2)  # away from the client's previous model, [0, 1]
        -0.12
        >>> moon(tau=0.0)
        Traceback (most recent call last):
        ValueError: tau=0.0: allowed are finite numbers above 0

    Reference: Li, He, Song 2021. Read in code of FedNTD; the default of mu is from memory.
    """
    check_least("mu", mu)
    check_above("tau", tau)
    check_weighting(weighting)

    def check(solver, task):
        del solver
        if task.features is None:
            raise ValueError("the model has no layers by name: allowed for moon are those with one")

    def client(local, server, last):
        del server

        def objective(params, batch, real, key):
            z, here, before = (
                _rows(local.task.features(each, {}, batch)) for each in (params, local.params, last)
            )
            near, far = (_cosine(z, lax.stop_gradient(other)) for other in (here, before))
            return local.loss(params, batch, real, key) + mu * mean(
                jax.nn.softplus((far - near) / tau), real
            )

        params, loss = local.descend(objective)
        return Reply(difference(params, local.params), (), params, loss)

    keep = lambda params: params
    return Algorithm(client, mean_server, client_state=keep, weighting=weighting, check=check)


def _rows(z: jax.Array) -> jax.Array:
    return z.reshape(len(z), -1)


def _cosine(a: jax.Array, b: jax.Array) -> jax.Array:
    squares = (jnp.square(a).sum(1) + _TINY) * (jnp.square(b).sum(1) + _TINY)
    return (a * b).sum(1) / jnp.sqrt(squares)
