"""FedDyn."""

import jax

from jaxdist.checks import check_above
from jaxdist.federated.base import Algorithm, Reply, Weighting, difference, zeros
from jaxdist.federated.fields import check_weighting


def feddyn(*, alpha: float = 0.1, weighting: Weighting = "uniform") -> Algorithm:
    r"""FedDyn: dynamic regularisation aligns each client's optimum with the global optimum.

    Client: descends L_i(y) - <g_i, y> + alpha / 2 \|\|y - x\|\|^2 from y = x;
    g_i <- g_i - alpha (y_i - x)

    Server: h <- h - alpha / N sum_{i in S} (y_i - x),   x <- sum_i p_i y_i - h / alpha

    g and h begin at 0. At a fixed point grad F_i(x) = g_i, and the g_i add up to 0.

    Args:
        alpha: strength of the dynamic regulariser, above 0.
        weighting: client weights p_i: "uniform" as in the paper, or "examples" for weights
            proportional to the clients' numbers of examples.

    Raises:
        ValueError: for other values.

    Example:
        >>> import jax.numpy as jnp
        >>> feddyn().client_state({"w": jnp.ones(2)})
        {'w': Array([0., 0.], dtype=float32)}

    Reference: Acar et al. 2021. Read in code of FedNTD.
    """
    check_above("alpha", alpha)
    check_weighting(weighting)
    alike = weighting == "uniform"  # then the sum is the mean times the replies

    def client(local, server, g):
        del server
        steer = lambda grad, own, y, x: (grad - own + alpha * (y - x)).astype(grad.dtype)
        correct = lambda grads, params: jax.tree.map(steer, grads, g, params, local.params)
        params, loss = local.descend(correct=correct)
        change = difference(params, local.params)
        new = jax.tree.map(lambda own, d: own - alpha * d, g, change)
        return Reply(change, () if alike else change, new, loss)

    def server(params, h, total):
        added = jax.tree.map(lambda d: d * total.replies, total.mean) if alike else total.sum
        h = jax.tree.map(lambda h, d: h - alpha / total.clients * d, h, added)
        new = lambda x, d, h: (x + d - h / alpha).astype(x.dtype)
        return jax.tree.map(new, params, total.mean, h), h

    start = lambda params, solver: zeros(params)
    return Algorithm(client, server, start, zeros, weighting=weighting)
