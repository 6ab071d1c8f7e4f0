"""FedAsync, and TAFedAvg."""

from typing import Literal

import jax
import jax.numpy as jnp

from jaxdist.checks import (
    check_above,
    check_between,
    check_choice,
    check_integer,
    check_least,
    check_unused,
)
from jaxdist.federated.base import Algorithm
from jaxdist.federated.fedbuff import Buffer
from jaxdist.federated.fedprox import fedprox


def fedasync(
    *,
    alpha: float = 0.6,
    decay: Literal["poly", "hinge", "constant"] = "poly",
    a: float = 0.5,
    b: float = 10.0,
    mu: float = 0.0,
    max_staleness: int | None = None,
) -> Algorithm:
    r"""FedAsync: the server mixes in each client's model on arrival, weighted by staleness.

    x <- (1 - alpha_s) x + alpha_s y_i,   alpha_s = alpha d(s)

    where client i began with the server's model s updates ago, near which `mu` holds it as in
    FedProx, and came to y_i. d(s) = (1 + s)^-a with "poly", 1 with "constant", and with "hinge" 1
    to s = b, then 1 / (a (s - b) + 1). A round of the run is a reply: of several workers one
    computes at a time.

    Args:
        alpha: mixing weight of a client model with no staleness, in (0, 1].
        decay: how the mixing weight decays with staleness s: "poly" is (1 + s)^-a, "constant" is 1,
            and "hinge" is 1 up to s = b, then 1 / (a (s - b) + 1).
        a: rate of the staleness decay, above 0.
        b: staleness at which the "hinge" decay begins, at least 0.
        mu: strength of the proximal term, at least 0.
        max_staleness: drop client updates more than this many server steps old, at least 0. None
            sets no limit.

    Raises:
        ValueError: for other values; by the run, if there is no virtual clock.

    Example:
        >>> from jaxdist.federated import Total
        >>> x, server = jnp.float32(0), fedasync(alpha=0.5).server
        >>> reply = Total(1.0, (), 1, 1, (), number=0, solver=None, key=None, start=x)
        >>> [float(server(x, (), reply._replace(staleness=s))[0]) for s in (0, 3)]
        [0.5, 0.25]
        >>> fedasync(alpha=1.5)
        Traceback (most recent call last):
        ValueError: alpha=1.5: allowed are numbers in [0, 1]

    Reference: Xie et al. 2019, from memory; the form read in code of FLSim.
    """
    check_above("alpha", alpha)
    check_between("alpha", alpha, 0, 1)
    check_choice("decay", decay, ("poly", "hinge", "constant"))
    check_above("a", a)
    check_least("b", b)
    unused = {"poly": {"b": b}, "constant": {"a": a, "b": b}}
    check_unused(fedasync, f"{decay=}", **unused.get(decay, {}))
    if max_staleness is not None:
        check_integer("max_staleness", max_staleness, 0)

    def server(params, state, total):
        s = jnp.float32(total.staleness)
        falls = {
            "poly": (1 + s) ** -a,
            "hinge": 1 / (a * jnp.maximum(s - b, 0) + 1),
            "constant": jnp.float32(1),
        }
        by = alpha * falls[decay]

        def mix(x, start, change):
            return (x + by * (start + change - x)).astype(x.dtype)

        return jax.tree.map(mix, params, total.start, total.mean), state

    agenda = lambda fleet: Buffer(fleet, 1, max_staleness)
    return fedprox(mu=mu)._replace(server=server, agenda=agenda)


def tafedavg(*, alpha: float = 0.6) -> Algorithm:
    r"""Totally asynchronous FedAvg: each client's model is averaged in on arrival, however stale.

    x <- (1 - alpha) x + alpha y_i

    Args:
        alpha: mixing weight of a client's model, in (0, 1].

    Raises:
        ValueError: for other values; by the run, if there is no virtual clock.

    Example:
        >>> tafedavg().weighting
        'examples'

    Reference: A baseline of Li et al. 2022 (FedHiSyn), of which only the name was available:
        reconstructed as `fedasync` with constant decay.
    """
    return fedasync(alpha=alpha, decay="constant")
