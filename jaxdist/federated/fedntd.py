"""FedNTD."""

import jax
import jax.numpy as jnp
from jax import lax

from jaxdist.checks import check_above, check_least
from jaxdist.federated.base import Algorithm, Reply, Weighting, difference
from jaxdist.federated.fedavg import mean_server
from jaxdist.federated.fields import check_labelled, check_weighting
from jaxdist.federated.local import mean


def fedntd(*, beta: float = 1.0, tau: float = 1.0, weighting: Weighting = "examples") -> Algorithm:
    r"""FedNTD: FedAvg whose clients distil the server model's predictions for the not-true classes.

    Client i descends L_i(y) + beta tau^2 mean_e KL(q_x(e) \|\| q_y(e))

    where q(e) is the softmax at temperature tau of the logits of example e without that of its
    class, and q_x that of the server's model. The outputs are those of evaluation mode.

    Args:
        beta: weight of the distillation loss, at least 0; 0 is FedAvg.
        tau: distillation temperature, above 0.
        weighting: client weights p_i: "examples" for weights proportional to the clients' numbers
            of examples, or "uniform".

    Raises:
        ValueError: for other values; by the run, for a task without `predict`.

    Example:
        The parameters are three logits, and the loss raises one that is not the label's. FedAvg's
        update after two steps would be [0, 1, 0].

        >>> import jax, jax.numpy as jnp, optax
        >>> from jaxdist import federated, tasks
        >>> task = tasks.Task(None, lambda w, *_: (-w[1], ()), None, None)
        >>> task = task._replace(predict=lambda w, *_: w[None])
        >>> example = jnp.zeros(1), jnp.zeros(1, int)
        >>> batch = lambda t: (example, jnp.ones(1, bool), jax.random.key(0))
        >>> solver, x = federated.Solver(optax.sgd(0.5), lambda t: 0.5), jnp.zeros(3)
        >>> counts = dict(examples=jnp.float32(1), steps=2, batches=1, number=0, rate=0.5)
        >>> local = federated.Local(x, **counts, first=(), task=task, solver=solver, batch=batch)
        >>> [round(float(d), 2) for d in fedntd().client(local, (), ()).mean]
        [0.0, 0.94, 0.06]
        >>> fedntd(beta=-1.0)
        Traceback (most recent call last):
        ValueError: beta=-1.0: allowed are finite numbers from 0

    Reference: Lee et al. 2022. Read in its authors' code.
    """
    check_least("beta", beta)
    check_above("tau", tau)
    check_weighting(weighting)

    def client(local, server, state):
        del server, state

        def objective(params, batch, real, key):
            mine, here = (local.task.predict(each, {}, batch) for each in (params, local.params))
            apart = tau**2 * _not_true(mine, lax.stop_gradient(here), batch[1], tau)
            return local.loss(params, batch, real, key) + beta * mean(apart, real)

        params, loss = local.descend(objective)
        return Reply(difference(params, local.params), loss=loss)

    check = lambda solver, task: check_labelled(solver, task, "fedntd")
    return Algorithm(client, mean_server, weighting=weighting, check=check)


def _not_true(student: jax.Array, teacher: jax.Array, y: jax.Array, tau: float) -> jax.Array:
    """The divergence of each example, `[B]`, of logits `[B, K]` and classes `[B]`."""
    others = jnp.arange(student.shape[-1])[None] != y[:, None]
    log_q = lambda z: jax.nn.log_softmax(jnp.where(others, z / tau, -jnp.inf), -1)
    there, here = log_q(teacher), log_q(student)
    finite = lambda log: jnp.where(others, log, 0)
    return jnp.where(others, jnp.exp(there) * (finite(there) - finite(here)), 0).sum(-1)
