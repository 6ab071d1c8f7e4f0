"""FedOpt: adaptive optimizers, or any of optax, at the server."""

from collections.abc import Callable
from typing import Literal, NamedTuple

import jax
import jax.numpy as jnp
import optax

from jaxdist.checks import check_above, check_between, check_choice
from jaxdist.federated.base import Algorithm, Tree, Weighting, moved, zeros
from jaxdist.federated.fedavg import descend
from jaxdist.federated.fields import check_weighting
from jaxdist.names import make_one
from jaxdist.trees import wide

InitV = Literal["tau2", "zero"]


class Moments(NamedTuple):
    """The server's moments of the mean change."""

    m: Tree
    v: Tree


def _adaptive(
    second: Callable, rate: float, b1: float, tau: float, init_v: InitV, corrected, weighting
) -> Algorithm:
    """The FedOpt server with a second moment `v <- second(v, d)`."""
    check_above("server_rate", rate)
    check_between("b1", b1, 0, 1 - 1e-9)
    check_above("tau", tau)
    check_choice("init_v", init_v, ("tau2", "zero"))
    check_weighting(weighting)
    first = tau**2 if init_v == "tau2" else 0.0

    def start(params, solver):
        del solver
        return Moments(zeros(params), jax.tree.map(lambda z: z + first, zeros(params)))

    def server(params, state, total):
        m = jax.tree.map(lambda m, d: b1 * m + (1 - b1) * d, state.m, total.mean)
        v = jax.tree.map(second, state.v, total.mean)
        change = jax.tree.map(lambda m, v: m / (jnp.sqrt(v) + tau), m, v)
        return moved(params, change, rate * corrected(total.number + 1)), Moments(m, v)

    return Algorithm(descend, server, start, weighting=weighting)


def fedadagrad(
    *,
    server_rate: float = 0.1,
    b1: float = 0.0,
    tau: float = 1e-3,
    init_v: InitV = "tau2",
    weighting: Weighting = "examples",
) -> Algorithm:
    r"""FedAdagrad: FedAvg with Adagrad on the server.

    m <- b1 m + (1 - b1) d,   v <- v + d^2,   x <- x + server_rate m / (sqrt(v) + tau)

    where d = sum_i p_i (x_i - x).

    Args:
        server_rate: the server's learning rate, above 0.
        b1: decay rate of the server's first moment estimate, in [0, 1).
        tau: adaptivity constant added to the denominator of the server's step, above 0.
        init_v: initial second moment v: "tau2" for tau^2 as in the paper, or "zero" as in Flower.
        weighting: client weights p_i: "examples" for weights proportional to the clients' numbers
            of examples, or "uniform".

    Raises:
        ValueError: for other values.

    Example:
        >>> fedadagrad(tau=0.5).server_state(jnp.zeros(2), None).v.tolist()
        [0.25, 0.25]

    Reference: Reddi et al. 2021. Read in code of Flower.
    """
    second = lambda v, d: v + jnp.square(d)
    return _adaptive(second, server_rate, b1, tau, init_v, lambda t: 1.0, weighting)


def fedadam(
    *,
    server_rate: float = 0.01,
    b1: float = 0.9,
    b2: float = 0.99,
    tau: float = 1e-3,
    init_v: InitV = "tau2",
    bias_correction: bool = False,
    weighting: Weighting = "examples",
) -> Algorithm:
    r"""FedAdam: FedAvg with Adam on the server.

    m <- b1 m + (1 - b1) d,   v <- b2 v + (1 - b2) d^2,   x <- x + server_rate m / (sqrt(v) + tau)

    where d = sum_i p_i (x_i - x).

    Args:
        server_rate: the server's learning rate, above 0.
        b1: decay rate of the server's first moment estimate, in [0, 1).
        b2: decay rate of the server's second moment estimate, in [0, 1).
        tau: adaptivity constant added to the denominator of the server's step, above 0.
        init_v: initial second moment v: "tau2" for tau^2 as in the paper, or "zero" as in Flower.
        bias_correction: multiply the server learning rate by sqrt(1 - b2^t) / (1 - b1^t) in round t
            = 1, 2, ..., as Adam does. Flower uses t + 1 in place of t, so its steps differ.
        weighting: client weights p_i: "examples" for weights proportional to the clients' numbers
            of examples, or "uniform".

    Raises:
        ValueError: for other values.

    Example:
        >>> from jaxdist.federated import Total
        >>> algorithm, x = fedadam(server_rate=0.1), jnp.zeros(2)
        >>> total = Total(jnp.array([1.0, 100.0]), (), 1, 1, (), number=0, solver=None, key=None)
        >>> x, _ = algorithm.server(x, algorithm.server_state(x, None), total)
        >>> [round(float(each), 2) for each in x]  # mean updates of 1 and 100 give equal steps
        [0.1, 0.1]
        >>> fedadam(b2=1.0)
        Traceback (most recent call last):
        ValueError: b2=1.0: allowed are numbers in [0, 0.999999999]

    Reference: Reddi et al. 2021. Read in code of Flower.
    """
    check_between("b2", b2, 0, 1 - 1e-9)
    second = lambda v, d: b2 * v + (1 - b2) * jnp.square(d)

    def corrected(t):
        return jnp.sqrt(1 - b2**t) / (1 - b1**t) if bias_correction else 1.0

    return _adaptive(second, server_rate, b1, tau, init_v, corrected, weighting)


def fedyogi(
    *,
    server_rate: float = 0.01,
    b1: float = 0.9,
    b2: float = 0.99,
    tau: float = 1e-3,
    init_v: InitV = "tau2",
    weighting: Weighting = "examples",
) -> Algorithm:
    r"""FedYogi: FedAvg with Yogi on the server.

    m <- b1 m + (1 - b1) d,   v <- v - (1 - b2) d^2 sign(v - d^2),
    x <- x + server_rate m / (sqrt(v) + tau)

    where d = sum_i p_i (x_i - x).

    Args:
        server_rate: the server's learning rate, above 0.
        b1: decay rate of the server's first moment estimate, in [0, 1).
        b2: Yogi's second moment coefficient, in [0, 1); larger values adapt more slowly.
        tau: adaptivity constant added to the denominator of the server's step, above 0.
        init_v: initial second moment v: "tau2" for tau^2 as in the paper, or "zero" as in Flower.
        weighting: client weights p_i: "examples" for weights proportional to the clients' numbers
            of examples, or "uniform".

    Raises:
        ValueError: for other values.

    Example:
        >>> fedyogi(tau=0.5).server_state(jnp.zeros(1), None).v.tolist()
        [0.25]

    Reference: Reddi et al. 2021. Read in code of Flower.
    """
    check_between("b2", b2, 0, 1 - 1e-9)

    def second(v, d):
        square = jnp.square(d)
        return v - (1 - b2) * square * jnp.sign(v - square)

    return _adaptive(second, server_rate, b1, tau, init_v, lambda t: 1.0, weighting)


def _sgd(*, rate: float = 1.0, momentum: float = 0.0, nesterov: bool = False):
    check_above("rate", rate)
    check_between("momentum", momentum, 0, 1 - 1e-9)
    return optax.sgd(rate, momentum or None, nesterov)


def _adam(*, rate: float = 0.01, b1: float = 0.9, b2: float = 0.99, eps: float = 1e-3):
    check_above("rate", rate)
    return optax.adam(rate, b1, b2, eps)


def _adamw(
    *, rate: float = 0.01, b1: float = 0.9, b2: float = 0.99, eps: float = 1e-3, decay: float = 1e-4
):
    check_above("rate", rate)
    return optax.adamw(rate, b1, b2, eps, weight_decay=decay)


def _lamb(*, rate: float = 0.01, b1: float = 0.9, b2: float = 0.99, eps: float = 1e-3):
    check_above("rate", rate)
    return optax.lamb(rate, b1, b2, eps)


def _lion(*, rate: float = 1e-3, b1: float = 0.9, b2: float = 0.99):
    check_above("rate", rate)
    return optax.lion(rate, b1, b2)


SERVERS: dict[str, Callable[..., optax.GradientTransformation]] = {
    "sgd": _sgd,
    "adam": _adam,
    "adamw": _adamw,
    "lamb": _lamb,
    "lion": _lion,
}
"""Optimizers that text can name for the server of `fedopt`."""


def fedopt(
    *, server: str | optax.GradientTransformation = "sgd", weighting: Weighting = "examples"
) -> Algorithm:
    """FedOpt: FedAvg with any optax optimizer on the server.

    x <- x + u,   u = update(-d),   d = sum_i p_i (x_i - x)

    Args:
        server: the server optimizer, or its name with options, such as "adam(rate=0.1)" or
            "sgd(momentum=0.9)"; see `SERVERS`.
        weighting: client weights p_i: "examples" for weights proportional to the clients' numbers
            of examples, or "uniform".

    Raises:
        ValueError: if the text cannot be read, or for another weighting.

    Example:
        >>> fedopt(server="adam(rate=0.1)").weighting
        'examples'
        >>> fedopt(server=optax.rmsprop(0.1)).weighting
        'examples'

    Reference: Reddi et al. 2021, of which this is the general form.
    """
    check_weighting(weighting)
    tx = make_one(SERVERS, server, optax.GradientTransformation, "server")
    if tx is None:
        raise ValueError("server=None: allowed is an optimizer, or the name of one")
    tx = optax.with_extra_args_support(tx)

    def act(params, state, total):
        against = jax.tree.map(jnp.negative, total.mean)
        updates, state = tx.update(against, state, wide(params), step=total.number)
        return moved(params, updates), state

    start = lambda params, solver: tx.init(wide(params))
    return Algorithm(descend, act, start, weighting=weighting)
