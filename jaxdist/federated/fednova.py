"""FedNova."""

import math

import jax
import jax.numpy as jnp

from jaxdist.checks import check_least
from jaxdist.federated.base import Algorithm, Reply, Weighting, difference, moved
from jaxdist.federated.fields import check_weighting

_SMALL = 1e-30
"""What eta mu must be above to count."""


def effective_steps(local, mu: float = 0.0) -> jax.Array:
    """a_i, what the client's K steps of SGD add up to, in steps without momentum.

    K;  with heavy-ball momentum b (K - b (1 - b^K) / (1 - b)) / (1 - b);
    with a proximal term (1 - (1 - eta mu)^K) / (eta mu)
    """
    steps = local.steps.astype(jnp.float32)
    if mu:
        shrink = jnp.asarray(local.rate * mu)
        some = jnp.where(shrink > _SMALL, shrink, 1.0)
        # 1 - (1 - shrink)^K, without cancellation where shrink is small
        precise = -jnp.expm1(steps * jnp.log1p(-jnp.minimum(some, 0.5)))
        total = jnp.where(some < 0.5, precise, 1 - (1 - some) ** steps) / some
        return jnp.where(shrink > _SMALL, total, steps)
    if b := local.solver.momentum:
        # 1 - b^K, without cancellation where b is near 1
        return (steps + b * jnp.expm1(steps * math.log(b)) / (1 - b)) / (1 - b)
    return steps


def fednova(*, mu: float = 0.0, weighting: Weighting = "examples") -> Algorithm:
    r"""FedNova: FedAvg with client updates normalised by their numbers of local steps.

    d_i = (x - x_i) / (eta a_i),   x <- x - eta (sum_i p_i a_i) sum_i p_i d_i

    where a_i is the number of steps that those of the client add up to: K_i, or with heavy-ball
    momentum b, (K_i - b (1 - b^K_i) / (1 - b)) / (1 - b). If all a_i are equal it is FedAvg.

    Args:
        mu: strength of a proximal term mu / 2 \|\|y - x\|\|^2 in the clients' loss, at least 0.
            With it the normaliser is a_i = (1 - (1 - eta mu)^K_i) / (eta mu) (reconstructed from
            memory), and momentum is unsupported.
        weighting: client weights p_i: "examples" for weights proportional to the clients' numbers
            of examples, or "uniform".

    Raises:
        ValueError: for other values; by the run, if clients do not descend by SGD without
            Nesterov's momentum, or with momentum and mu.

    Example:
        >>> fednova().sgd
        True

    Reference: Wang et al. 2020. Read in code of FedNTD; the proximal form is from memory.
    """
    check_least("mu", mu)
    check_weighting(weighting)

    def check(solver, task):
        del task
        if mu and solver.momentum:
            raise ValueError(f"mu={mu}: allowed with momentum of the clients is 0")

    def client(local, server, state):
        del server, state
        pull = lambda g, y, x: g + mu * (y - x)
        correct = lambda grads, params: jax.tree.map(pull, grads, params, local.params)
        params, loss = local.descend(correct=correct if mu else None)
        steps = effective_steps(local, mu)
        change = jax.tree.map(lambda d: d / steps, difference(params, local.params))
        return Reply({"change": change, "steps": steps}, loss=loss)

    def server(params, state, total):
        return moved(params, total.mean["change"], total.mean["steps"]), state

    return Algorithm(client, server, weighting=weighting, sgd=True, check=check)
