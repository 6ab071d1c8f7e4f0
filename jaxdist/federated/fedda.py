"""FedDA, momentum decoupling: a reconstruction."""

from typing import Literal, NamedTuple

import jax
import jax.numpy as jnp
import optax
from jax import lax

from jaxdist.checks import (
    check_above,
    check_between,
    check_choice,
    check_integer,
    check_least,
    check_unused,
)
from jaxdist.federated.base import Algorithm, Reply, Tree, Weighting, difference, moved, zeros
from jaxdist.federated.fields import check_weighting
from jaxdist.trees import wide

Base = Literal["sgdm", "adam", "adagrad"]


class Momenta(NamedTuple):
    """The server's momentum M, and second moment V, () with "sgdm"."""

    m: Tree
    v: Tree


def fedda(
    *,
    base: Base = "sgdm",
    b1: float = 0.9,
    b2: float = 0.99,
    tau: float = 1e-3,
    eps: float = 1e-8,
    server_rate: float = 1.0,
    precond: Literal["lagged", "server"] = "lagged",
    full_batch_from: int | None = None,
    weighting: Weighting = "uniform",
) -> Algorithm:
    r"""FedDA: local steps use the global momentum; clients send their part of it. RECONSTRUCTED.

    A RECONSTRUCTION from the abstract of the paper; not its algorithm step by step. (Another
    method of that name, for constrained problems, has nothing to do with it.)

    Momentum that begins at M is b1^(k+1) M + P_(k+1): the first part is the same at all clients.

    Client: P <- b1 P + (1 - b1) g,   y <- y - eta (b1^(k+1) M + P) / D   from y = x, P = 0

    Server: M <- b1^K M + sum_i p_i P_i,   x <- x + server_rate sum_i p_i (y_i - x)

    sgdm:     D = 1
    adam:     D = sqrt(V) + eps,   V <- b2 V + (1 - b2) gbar^2
    adagrad:  D = sqrt(V) + eps,   V <- V + gbar^2

    with gbar = sum_i p_i P_i / (1 - b1^K), V = tau^2 before the first round, the same for all in a
    round. Where clients take unequal steps, b1^K is their mean. In the rounds of the end a client
    takes one step with the gradient of all its examples; with all clients that is the centralised
    optimizer with full batches.

    Args:
        base: the centralised optimizer that the algorithm emulates.
        b1: decay of the momentum, in [0, 1).
        b2: decay rate of the second moment V with base="adam", in [0, 1).
        tau: square root of the initial second moment V, above 0.
        eps: constant added to the square root of the second moment V, at least 0.
        server_rate: the server's learning rate, above 0.
        precond: where the preconditioner is applied. "lagged" uses the previous round's V in the
            local steps. "server" (not with "sgdm") sets x <- x - server_rate eta M / (sqrt(V) +
            eps) with the new M and V, so that one local step equals Adam or Adagrad without bias
            correction.
        full_batch_from: first round of the final phase, in which each client takes one full-batch
            step; None uses the last tenth of the run.
        weighting: client weights p_i: "uniform", or "examples" for weights proportional to the
            clients' numbers of examples.

    Raises:
        ValueError: for other values; by the run, if clients do not descend by SGD without momentum.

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
        >>> algorithm = fedda(b1=0.5)
        >>> reply = algorithm.client(local, algorithm.server_state(x, solver), ())
        >>> float(reply.mean["change"]), float(reply.mean["own"])  # the update, and its momentum P
        (-0.5625, 0.625)
        >>> fedda(precond="server")
        Traceback (most recent call last):
        ValueError: precond='server': allowed with base='sgdm' is 'lagged'

    Reference: Jin et al., ICML 2022: RECONSTRUCTED.
    """
    check_choice("base", base, ("sgdm", "adam", "adagrad"))
    for name, value in {"b1": b1, "b2": b2}.items():
        check_between(name, value, 0, 1 - 1e-9)
    check_above("tau", tau)
    check_least("eps", eps)
    check_above("server_rate", server_rate)
    check_choice("precond", precond, ("lagged", "server"))
    if base == "sgdm" and precond == "server":
        raise ValueError("precond='server': allowed with base='sgdm' is 'lagged'")
    unused = {"sgdm": {"b2": b2, "tau": tau, "eps": eps}, "adagrad": {"b2": b2}}
    check_unused(fedda, f"{base=}", **unused.get(base, {}))
    if full_batch_from is not None:
        check_integer("full_batch_from", full_batch_from, 0)
    check_weighting(weighting)
    divided = base != "sgdm"

    def check(solver, task):
        del task
        if solver.momentum != 0:
            raise ValueError(
                "fedda has a momentum of its own: allowed as the clients' optimizer is sgd without "
                "momentum"
            )

    def precondition(tree, v):
        if not divided:
            return tree
        return jax.tree.map(lambda x, v: x / (jnp.sqrt(v) + eps), tree, v)

    def client(local, server, state):
        del state
        tx = optax.with_extra_args_support(local.solver.tx)
        at_end = _at_end(local.number, full_batch_from, local.solver.rounds)
        steps = jnp.where(at_end, 1, local.steps)

        def of_batch(params, t):
            value, grads = jax.value_and_grad(local.loss)(params, *local.batch(t))
            return value.astype(jnp.float32), wide(grads)

        def step(t, carry):
            params, opt_state, P, power, total = carry
            value, g = lax.cond(at_end, lambda p, _: local.whole(p), of_batch, params, t)
            P = jax.tree.map(lambda p, g: b1 * p + (1 - b1) * g, P, g)
            power = b1 * power
            way = precondition(jax.tree.map(lambda m, p: power * m + p, server.m, P), server.v)
            way = jax.tree.map(lambda d, y: d.astype(y.dtype), way, params)
            updates, opt_state = tx.update(
                way, opt_state, params, step=local.number, value=value, grad=way
            )
            return optax.apply_updates(params, updates), opt_state, P, power, total + value

        one, none = jnp.ones((), jnp.float32), jnp.zeros((), jnp.float32)
        start = local.params, tx.init(local.params), zeros(local.params), one, none
        params, _, P, power, total = local.loop(steps, step, start)
        mean = {"change": difference(params, local.params), "own": P, "power": power}
        if divided:
            mean["gradient"] = jax.tree.map(lambda p: p / (1 - power), P)
        return Reply(mean, loss=total / steps)

    def server(params, state, total):
        of = total.mean
        m = jax.tree.map(lambda m, p: of["power"] * m + p, state.m, of["own"])
        v = state.v
        if base == "adam":
            v = jax.tree.map(lambda v, g: b2 * v + (1 - b2) * jnp.square(g), v, of["gradient"])
        elif base == "adagrad":
            v = jax.tree.map(lambda v, g: v + jnp.square(g), v, of["gradient"])
        change, rate = of["change"], server_rate
        if precond == "server":
            change = precondition(m, v)
            rate = -server_rate * total.solver.rate(total.number)
        return moved(params, change, rate), Momenta(m, v)

    def start(params, solver):
        del solver
        v = jax.tree.map(lambda z: z + tau**2, zeros(params)) if divided else ()
        return Momenta(zeros(params), v)

    return Algorithm(client, server, start, weighting=weighting, whole=True, check=check)


def _at_end(number: jax.Array, begin: int | None, rounds: int | None) -> jax.Array:
    """Whether this is one of the rounds with full batches."""
    if begin is None:
        if rounds is None:
            return number < 0
        begin = rounds - rounds // 10
    return number >= begin
