"""Partitions that do not go by classes: equal parts, sizes, features, and natural clients."""

import numpy as np

from jaxdist import checks
from jaxdist.data import Source, division, read_column


def iid(source: Source, clients: int, seed: int) -> list[np.ndarray]:
    """IID clients: the shuffled examples are split equally among the N clients.

    Args:
        source: the training set.
        clients: number of clients, N.
        seed: decides the permutation; 0 or above.

    Returns:
        N index arrays whose sizes differ by at most one.

    Raises:
        ValueError: if there are fewer examples than clients, or an argument is out of range.

    Example:
        >>> from jaxdist import data
        >>> [len(part) for part in iid(data.digits().train, 5, seed=0)]
        [288, 288, 287, 287, 287]
    """
    _check(source, clients, seed)
    order = division.generator(seed).permutation(len(source))
    return [np.sort(part) for part in np.array_split(order, clients)]


def quantity(
    source: Source, clients: int, seed: int, *, beta: float = 0.5, minimum: int = 1
) -> list[np.ndarray]:
    """Quantity skew: clients get random examples, and their sizes are Dirichlet distributed.

    n_i = minimum + (n - N minimum) q_i, rounded so that the n_i sum to n, q ~ Dirichlet(beta 1_N)

    Args:
        source: the training set, n examples.
        clients: number of clients, N.
        seed: decides every draw; 0 or above.
        beta: concentration; small values give a few clients nearly everything.
        minimum: minimum examples per client.

    Returns:
        N index arrays.

    Raises:
        ValueError: if N minimum exceeds n, or an argument is out of range.

    Example:
        >>> from jaxdist import data
        >>> [len(part) for part in quantity(data.digits().train, 5, seed=0)]
        [1060, 267, 76, 3, 31]

    Reference:
        Li et al. 2022, "Federated learning on non-IID data silos", partition "iid-diff-quantity":
        RECONSTRUCTED. The minimum, which each client has before the rest is divided, is ours.
    """
    checks.check_above("beta", beta)
    _check(source, clients, seed, minimum)
    rng = division.generator(seed)
    return _in_proportion(rng.dirichlet(np.full(clients, beta)), len(source), minimum, rng)


def lognormal(
    source: Source, clients: int, seed: int, *, sigma: float = 1.0, minimum: int = 1
) -> list[np.ndarray]:
    """Quantity skew: clients get random examples, and their sizes are log-normally distributed.

    n_i = minimum + (n - N minimum) q_i, rounded so that the n_i sum to n, with
    q_i = exp(sigma z_i) / sum_j exp(sigma z_j) and z_i normal

    Args:
        source: the training set, n examples.
        clients: number of clients, N.
        seed: decides every draw; 0 or above.
        sigma: standard deviation of the log of the client sizes, at least 0; 0 gives equal sizes.
        minimum: minimum examples per client.

    Returns:
        N index arrays.

    Raises:
        ValueError: if N minimum exceeds n, or an argument is out of range.

    Example:
        >>> from jaxdist import data
        >>> [len(part) for part in lognormal(data.digits().train, 5, seed=0)]
        [602, 59, 298, 144, 334]

    Reference:
        Caldas et al. 2018, "LEAF: a benchmark for federated settings": READ in the code of its
        synthetic set, whose sizes are log-normal with sigma = 2 and cut to 5 to 1,000. To divide a
        given number of examples in these proportions, and the minimum, are ours.
    """
    checks.check_least("sigma", sigma)
    _check(source, clients, seed, minimum)
    rng = division.generator(seed)
    size = sigma * rng.standard_normal(clients)
    share = np.exp(size - size.max())
    return _in_proportion(share / share.sum(), len(source), minimum, rng)


def feature(
    source: Source, clients: int, seed: int, *, column: str, mixing: float = 0.0
) -> list[np.ndarray]:
    """Feature skew: each client gets the examples in one range of a column's values.

    The examples in order of the column, of which a share `mixing`, chosen at random, change places
    among themselves, are cut into N equal parts: client 0 has the smallest values.

    Args:
        source: the training set.
        clients: number of clients, N.
        seed: decides which examples change places, and how; 0 or above.
        column: the column to sort the examples by, such as "x/0"; see `jaxdist.data.read_column`.
        mixing: fraction of the examples that are shuffled after sorting, in [0, 1]; 1 is equivalent
            to `iid`.

    Returns:
        N index arrays whose sizes differ by at most one.

    Raises:
        ValueError: if there is no such column, there are fewer examples than clients, or an
            argument is out of range.

    Example:
        >>> from jaxdist import data
        >>> source = data.diabetes().train
        >>> age = data.read_column(source, "x/0")
        >>> [round(float(age[part].mean()), 1) for part in feature(source, 3, seed=0, column="x/0")]
        [-1.2, 0.1, 1.1]

    Reference:
        OURS.
    """
    checks.check_between("mixing", mixing, 0, 1)
    _check(source, clients, seed)
    rng = division.generator(seed)
    order = np.argsort(read_column(source, column), kind="stable")
    moved = rng.permutation(len(order))[: round(mixing * len(order))]
    order[moved] = order[rng.permutation(moved)]
    return [np.sort(part) for part in np.array_split(order, clients)]


def natural(
    source: Source, clients: int, seed: int, *, column: str = "client", minimum: int = 1
) -> list[np.ndarray]:
    """Natural partition: one client for each distinct value of a column, in sorted order.

    Args:
        source: the training set.
        clients: number of clients, N: as many as the column has values, or 0, which means that.
        seed: decides nothing.
        column: the column that identifies each example's client, such as "client" in
            `jaxdist.data.leaf`; see `jaxdist.data.read_column`.
        minimum: clients with fewer examples than this are dropped, together with their examples.

    Returns:
        N index arrays.

    Raises:
        ValueError: if there is no such column, it has another number of values, or no client has
            `minimum` examples.

    Example:
        >>> from jaxdist import data
        >>> source = data.diabetes().train
        >>> [len(part) for part in natural(source, 0, seed=0, column="x/1")]  # the sex
        [184, 169]

    Reference:
        Caldas et al. 2018, "LEAF: a benchmark for federated settings": clients are the writers,
        speakers and users that the data comes from.
    """
    checks.check_integer("clients", clients, 0)
    checks.check_integer("minimum", minimum, 1)
    _, owner, sizes = np.unique(
        read_column(source, column), return_inverse=True, return_counts=True
    )
    parts = division.group(np.arange(len(owner)), owner, len(sizes))
    parts = [part for part in parts if len(part) >= minimum]
    if not parts:
        raise ValueError(
            f"minimum={minimum}: allowed are 1 to {sizes.max()}, the examples of the largest client"
        )
    if clients not in (0, len(parts)):
        of = f"with {minimum} examples or more" if minimum > 1 else "in all"
        raise ValueError(
            f"clients={clients}: allowed are {len(parts)}, the values of column {column!r} {of}, "
            f"and 0 for as many"
        )
    return parts


def _check(source: Source, clients: int, seed: int, minimum: int = 1) -> None:
    checks.check_integer("clients", clients, 1)
    checks.check_integer("minimum", minimum, 1)
    checks.check_integer("seed", seed, 0)
    division.check("clients", clients, len(source), seed, minimum)


def _in_proportion(
    share: np.ndarray, num: int, minimum: int, rng: np.random.Generator
) -> list[np.ndarray]:
    """Random examples, `minimum` of them for each client and the rest in proportion to `share`."""
    free = num - minimum * len(share)
    cuts = np.rint(np.cumsum(share)[:-1] * free).astype(np.int64)
    cuts = np.minimum(cuts, free) + minimum * np.arange(1, len(share))
    return [np.sort(part) for part in np.split(rng.permutation(num), cuts)]
