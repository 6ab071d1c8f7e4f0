"""What becomes of the clients' changes on their way: compressed, clipped, or robustly combined.

Each makes another algorithm of one, whose clients send the mean nothing but their change. One of
them goes at a time.
"""

import jax
import jax.numpy as jnp

from jaxdist import compression, robust
from jaxdist.checks import check_above, check_fraction, check_integer, check_least
from jaxdist.compression import Compressor
from jaxdist.federated.accounting import epsilon
from jaxdist.federated.base import Algorithm, Privacy, Reply, Tree, zeros
from jaxdist.federated.cohorts import Cohort
from jaxdist.robust import Aggregate
from jaxdist.trees import wide


def compressed(algorithm: Algorithm, compress: str | Compressor) -> Algorithm:
    r"""Clients send their change compressed, with error feedback where the compressor needs it.

    d_i <- y_i - x + e_i;  C(d_i) is sent, and e_i <- d_i - C(d_i) stays with the client

    The server gets the mean of what arrives, weighted as before; sums go as they are. What is left
    out of a change waits until the client is drawn again. The sum over the workers of the
    simulation is in float32 as ever: `message_bytes` is what a client would send.

    Args:
        algorithm: the algorithm.
        compress: a compressor, or its name with options, as "int8" or "top_k(fraction=0.01)".

    Raises:
        ValueError: if the compressor cannot be read; by the run, if clients send the mean anything
            but their change.

    Example:
        >>> from jaxdist.federated import fedavg
        >>> compressed(fedavg(), "sign").client_state({"w": jnp.ones(2)})[1]
        {'w': Array([0., 0.], dtype=float32)}
    """
    compressor = compression.make(compress)
    if compressor is None:
        raise ValueError("compress=None: allowed is a compressor, or the name of one")

    def start(params):
        left = zeros(params) if compressor.feedback else ()
        return algorithm.client_state(params), left, compressor.init(wide(params))

    def client(local, server, state):
        own, left, memory = state
        reply = algorithm.client(local, server, own)
        wanted = _change(reply, local.params, "compress")
        if compressor.feedback:
            wanted = jax.tree.map(jnp.add, wanted, left)
        message, memory = compressor.encode(wanted, memory, local.number)
        sent = compressor.decode(message, wanted, local.number)
        if compressor.feedback:
            left = jax.tree.map(jnp.subtract, wanted, sent)
        return reply._replace(mean=sent, state=(reply.state, left, memory))

    return algorithm._replace(client=client, client_state=start, compressor=compressor)


def message_bytes(params: Tree, compress: str | Compressor | None = None) -> int:
    """The bytes of a client's change.

    Args:
        params: arrays, or their shapes.
        compress: as in `compressed`; None for float32.

    Example:
        >>> message_bytes({"w": jnp.zeros(1000)}), message_bytes({"w": jnp.zeros(1000)}, "int8")
        (4000, 1008)
    """
    compressor = compression.make(compress)
    like = jax.eval_shape(wide, params)
    message = like
    if compressor is not None:
        encode = lambda tree: compressor.encode(tree, compressor.init(tree), jnp.int32(0))[0]
        message = jax.eval_shape(encode, like)
    return sum(x.size * x.dtype.itemsize for x in jax.tree.leaves(message))


def robustly(algorithm: Algorithm, aggregate: str | Aggregate) -> Algorithm:
    """The server gets an aggregate of the clients' changes in place of their mean.

    Each worker combines a part of the coordinates of all clients, for which the changes of its
    clients are kept until the end of a round: an all-to-all, and the result by an all-reduce. Of
    the weights only who is left out counts.

    Args:
        algorithm: the algorithm.
        aggregate: an aggregate of `jaxdist.robust`, or its name with options, as "median" or
            "krum(bad=2)".

    Raises:
        ValueError: if the aggregate cannot be read; by the run, if a cohort is too small for it, or
            clients send the mean anything but their change.

    Example:
        >>> from jaxdist.federated import fedavg
        >>> robustly(fedavg(), "trimmed_mean(trim=2)").aggregate.bad
        2
    """
    chosen = robust.make(aggregate)
    if chosen is None:
        raise ValueError("aggregate=None: allowed is an aggregate, or the name of one")

    def client(local, server, state):
        reply = algorithm.client(local, server, state)
        return reply._replace(mean=_change(reply, local.params, "aggregate"))

    return algorithm._replace(client=client, aggregate=chosen)


def private(
    algorithm: Algorithm, *, clip: float, noise: float, cohort: int, delta: float | None = None
) -> Algorithm:
    r"""Client-level differential privacy with a trusted server: clipped updates and Gaussian noise.

    x gets 1 / C (sum_i d_i min(1, clip / \|\|d_i\|\|) + N(0, (noise clip)^2)),   d_i = y_i - x

    C is the size of the cohort, whoever replies. A client that drops out or whose update is not
    finite contributes zero, and noise is added in every round. A run with noise reports "epsilon"
    and "delta" (see `epsilon`). They cover the server's models, not the logged training metrics or
    the checkpoints, and assume that the run's seed is secret, since it determines the noise.

    Args:
        algorithm: the algorithm; all clients get equal weights. Do not wrap the result further.
        clip: the largest norm of an update, above 0.
        noise: the noise multiplier, at least 0; 0 only clips, which gives no privacy.
        cohort: C.
        delta: at which a run reports its epsilon, in (0, 1). None for 1e-5, or 0.1 / N for N
            clients if that is smaller.

    Raises:
        ValueError: for other values, or an algorithm with a first pass or an agenda; by the run, if
            clients send anything but their update, or as `check_accounted`.

    Example:
        >>> from jaxdist.federated import fedavg
        >>> private(fedavg(), clip=1.0, noise=0.5, cohort=10).weighting
        'uniform'

    Reference: McMahan et al. 2018 (DP-FedAvg with a fixed denominator; from memory).
    """
    check_above("clip", clip)
    check_least("noise", noise)
    check_integer("cohort", cohort, 1)
    if delta is not None:
        check_fraction("delta", delta, "(0, 1)")
    if algorithm.first is not None:
        raise ValueError("clip: allowed are algorithms whose clients send once in a round")
    if algorithm.agenda is not None:
        raise ValueError("clip: allowed are algorithms that do not go by the clock")

    def client(local, server, state):
        reply = algorithm.client(local, server, state)
        if jax.tree.leaves(reply.sum):
            raise ValueError("clip: allowed are algorithms whose clients send only their change")
        change = _change(reply, local.params, "clip")
        squares = [jnp.square(d).sum() for d in jax.tree.leaves(change)]
        length = jnp.sqrt(jnp.stack(squares).sum())
        by = clip / jnp.maximum(length, clip)
        return reply._replace(mean=jax.tree.map(lambda d: by * d, change))

    def server(params, state, total):
        leaves, tree = jax.tree.flatten(total.mean)
        keys = jax.random.split(total.key, len(leaves))
        noisy = [
            (total.replies * d + noise * clip * jax.random.normal(key, d.shape, d.dtype)) / cohort
            for d, key in zip(leaves, keys, strict=True)
        ]
        # The wrapped server must see neither the number of replies nor the key of the noise.
        replies = jnp.full_like(total.replies, cohort)
        key = jax.random.fold_in(total.key, len(leaves)) if noise else total.key
        released = total._replace(mean=tree.unflatten(noisy), replies=replies, key=key)
        return algorithm.server(params, state, released)

    privacy = Privacy(noise, delta, client, server) if noise else algorithm.privacy
    return algorithm._replace(client=client, server=server, weighting="uniform", privacy=privacy)


def check_accounted(algorithm: Algorithm, cohort: Cohort) -> None:
    """Checks that `epsilon` covers rounds of an algorithm that adds noise.

    Raises:
        ValueError: if cohorts are not sampled uniformly, updates are aggregated robustly, or the
            algorithm was changed after `private`.
    """
    if (privacy := algorithm.privacy) is None:
        return
    if cohort.sampling != "uniform":
        raise ValueError(
            f"sampling={cohort.sampling!r} is unsupported with noise={privacy.noise}: the privacy "
            "accountant assumes that all clients are sampled equally often. Use "
            "sampling='uniform', or noise=0 to clip without a privacy guarantee."
        )
    if algorithm.aggregate is not None:
        raise ValueError(
            f"robust aggregation is unsupported with noise={privacy.noise}: the noise is "
            "calibrated to a sum of clipped updates. Use either robustly() or private()."
        )
    expected = {"client": privacy.client, "server": privacy.server, "weighting": "uniform"}
    for name, value in (expected | {"first": None, "agenda": None}).items():
        if getattr(algorithm, name) != value:
            raise ValueError(
                f"the algorithm's {name} was changed after private(), which voids the privacy "
                "guarantee. Apply private() last, after compressed() or any other change."
            )


def privacy_spent(
    privacy: Privacy, rounds: int, *, clients: int, cohort: int, stateful: bool
) -> dict[str, float]:
    """The "epsilon" and "delta" that a run reports.

    A stateful client's update depends on the earlier rounds in which it was sampled, so sampling
    is not independent between rounds and no amplification is claimed for it.
    """
    delta = min(1e-5, 0.1 / clients) if privacy.delta is None else privacy.delta
    sampled = clients if stateful else cohort
    spent = epsilon(rounds, clients=clients, cohort=sampled, noise=privacy.noise, delta=delta)
    return {"epsilon": spent, "delta": delta}


def _change(reply: Reply, params: Tree, argument: str) -> Tree:
    """What a client sends the mean, which must be like the parameters."""
    if jax.tree.map(jnp.shape, reply.mean) != jax.tree.map(jnp.shape, params):
        raise ValueError(f"{argument}: allowed are algorithms whose clients send only their change")
    return wide(reply.mean)
