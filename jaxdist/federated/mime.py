"""Mime and MimeLite."""

import jax
import jax.numpy as jnp
import optax

from jaxdist.checks import check_above
from jaxdist.federated.base import Algorithm, Reply, Weighting, difference, moved
from jaxdist.federated.fields import check_weighting


def mime(*, server_rate: float = 1.0, weighting: Weighting = "examples") -> Algorithm:
    r"""Mime: clients step with the server's frozen optimizer state and drift-corrected gradients.

    c = sum_i p_i grad F_i(x), each over all examples of the client: a pass before the steps

    Client: y <- U(y, g(y) - g(x) + c, s), both gradients on the same batch

    Server: x <- x + server_rate sum_i p_i (y_i - x),   s <- V(s, c)

    where U is a step of the clients' optimizer and V what becomes of its state, which clients do
    not change. A round is two all-reduces: the clients need c.

    Args:
        server_rate: the server's learning rate, above 0.
        weighting: client weights p_i: "examples" for weights proportional to the clients' numbers
            of examples, or "uniform".

    Raises:
        ValueError: for other values.

    Example:
        >>> mime().first is not None, mimelite().first is None
        (True, True)

    Reference: Karimireddy et al. 2021. Read in code of FedJAX.
    """
    return _mime(server_rate, weighting, corrected=True)


def mimelite(*, server_rate: float = 1.0, weighting: Weighting = "examples") -> Algorithm:
    r"""MimeLite: clients step with the server's frozen optimizer state, without drift correction.

    Client: y <- U(y, g(y), s)

    Server: x <- x + server_rate sum_i p_i (y_i - x),   s <- V(s, sum_i p_i grad F_i(x))

    where U is a step of the clients' optimizer and V what becomes of its state.

    Args:
        server_rate: the server's learning rate, above 0.
        weighting: client weights p_i: "examples" for weights proportional to the clients' numbers
            of examples, or "uniform".

    Raises:
        ValueError: for other values.

    Example:
        A client takes two steps on the loss w^2 / 2 from w = 1, both with the server's momentum 1.

        >>> import jax, jax.numpy as jnp, optax
        >>> from jaxdist import federated, tasks
        >>> task = tasks.Task(None, lambda w, *_: (w**2 / 2, ()), None, None)
        >>> example = jnp.zeros(1), jnp.zeros(1, int)
        >>> batch = lambda t: (example, jnp.ones(1, bool), jax.random.key(0))
        >>> solver, x = federated.Solver(optax.sgd(0.5, 0.5), lambda t: 0.5), jnp.float32(1)
        >>> counts = dict(examples=jnp.float32(1), steps=2, batches=1, number=0, rate=0.5)
        >>> local = federated.Local(x, **counts, first=(), task=task, solver=solver, batch=batch)
        >>> frozen = jax.tree.map(jnp.ones_like, solver.tx.init(x))
        >>> update, gradient = mimelite().client(local, frozen, ()).mean
        >>> float(update), float(gradient)
        (-1.125, 1.0)
        >>> mimelite(server_rate=0.0)
        Traceback (most recent call last):
        ValueError: server_rate=0.0: allowed are finite numbers above 0

    Reference: Karimireddy et al. 2021. Read in code of FedJAX.
    """
    return _mime(server_rate, weighting, corrected=False)


def _mime(server_rate: float, weighting: Weighting, *, corrected: bool) -> Algorithm:
    check_above("server_rate", server_rate)
    check_weighting(weighting)

    def first(local, server):
        del server
        return local.gradient(local.params)

    def client(local, server, state):
        del state
        tx = optax.with_extra_args_support(local.solver.tx)

        def step(t, carry):
            params, total = carry
            batch = local.batch(t)
            value, grads = jax.value_and_grad(local.loss)(params, *batch)
            if corrected:
                here = jax.grad(local.loss)(local.params, *batch)
                steer = lambda g, h, c: (g - h + c).astype(g.dtype)
                grads = jax.tree.map(steer, grads, here, local.first)
            updates, _ = tx.update(
                grads, server, params, step=local.number, value=value, grad=grads
            )
            return optax.apply_updates(params, updates), total + value.astype(total.dtype)

        start = local.params, jnp.zeros((), jnp.float32)
        params, total = local.loop(local.steps, step, start)
        change = difference(params, local.params)
        reply = change if corrected else (change, local.gradient(local.params))
        return Reply(reply, loss=total / local.steps)

    def server(params, state, total):
        change, c = (total.mean, total.first) if corrected else total.mean
        c = jax.tree.map(lambda g, x: g.astype(x.dtype), c, params)
        tx = optax.with_extra_args_support(total.solver.tx)
        value = jnp.zeros((), jnp.float32)
        _, state = tx.update(c, state, params, step=total.number, value=value, grad=c)
        return moved(params, change, server_rate), state

    return Algorithm(
        client,
        server,
        lambda params, solver: solver.tx.init(params),
        first=first if corrected else None,
        weighting=weighting,
        whole=True,
    )
