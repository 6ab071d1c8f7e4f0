"""Partitions in which clients differ by the classes that they hold.

Each goes by the labels of the source or, with `column`, by another column of classes: integers or
text, see `jaxdist.data.read_column`.
"""

from typing import Literal

import numpy as np

from jaxdist import checks
from jaxdist.data import Source, division, read_column

_FAILURES, _MORE = 20, 0.02  # of dirichlet_label
_DRAWS = 1000  # of dirichlet_quantity


def shards(
    source: Source, clients: int, seed: int, *, per_client: int = 2, column: str = "label"
) -> list[np.ndarray]:
    """Pathological non-IID split: examples are sorted by class and cut into N s equal shards.

    Each client has s random shards, so about s classes. Sizes of shards differ by at most one.

    Args:
        source: the training set.
        clients: number of clients, N.
        seed: decides who gets which shards; 0 or above.
        per_client: shards per client, s.
        column: the column that holds the class labels.

    Returns:
        N index arrays, which hold every example once.

    Raises:
        ValueError: if there are fewer examples than shards, no classes, or an argument is out of
            range.

    Example:
        >>> from jaxdist import data
        >>> source = data.digits().train
        >>> [np.unique(source.labels[part]).tolist() for part in shards(source, 5, seed=0)]
        [[4, 9], [6, 7, 8, 9], [3, 5], [0, 1], [2, 3, 5, 6]]

    Reference:
        McMahan et al. 2017, "Communication-efficient learning of deep networks from decentralized
        data": MNIST in 200 shards of 300, two for each of 100 clients. RECONSTRUCTED.
    """
    checks.check_integer("per_client", per_client, 1)
    _, classes = _classes(source, clients, seed, column)
    num = clients * per_client
    if num > len(classes):
        raise ValueError(
            f"clients={clients} with per_client={per_client} need {num} examples: allowed are at "
            f"most the {len(classes)} of the training set"
        )
    parts = np.array_split(np.argsort(classes, kind="stable"), num)
    dealt = division.generator(seed).permutation(num).reshape(clients, per_client)
    return [np.sort(np.concatenate([parts[shard] for shard in own])) for own in dealt.tolist()]


def class_shards(
    source: Source, clients: int, seed: int, *, per_client: int = 2, column: str = "label"
) -> list[np.ndarray]:
    """Pathological non-IID split: every class is cut into N s / C equal single-class shards.

    Each client has s random shards, so at most s classes, also where classes differ in size. Who
    gets which classes depends on N, s, C and the seed alone: the test part of a data set, divided
    with the same ones, gives each client the classes that it trains on.

    Args:
        source: the training set.
        clients: number of clients, N.
        seed: decides every draw; 0 or above.
        per_client: shards per client, s. For N clients, N s must be a multiple of the number of
            classes, C.
        column: the column that holds the class labels.

    Returns:
        N index arrays, which hold every example once.

    Raises:
        ValueError: if N s is no multiple of C, a class has fewer examples than shards, there are no
            classes, or an argument is out of range.

    Example:
        >>> from jaxdist import data
        >>> for source in data.digits().train, data.digits().test:
        ...     parts = class_shards(source, 5, seed=0)
        ...     [np.unique(source.labels[part]).tolist() for part in parts]
        [[4, 9], [7, 8], [3, 5], [0, 1], [2, 6]]
        [[4, 9], [7, 8], [3, 5], [0, 1], [2, 6]]

    Reference:
        Lee et al. 2022, "Preservation of the global knowledge by not-true distillation in federated
        learning": READ in the authors' code.
    """
    checks.check_integer("per_client", per_client, 1)
    names, classes = _classes(source, clients, seed, column)
    each, left = divmod(clients * per_client, len(names))
    if left:
        raise ValueError(
            f"clients={clients} with per_client={per_client} are {clients * per_client} shards: "
            f"allowed are multiples of the {len(names)} classes"
        )
    small = np.bincount(classes).argmin()
    if (least := int((classes == small).sum())) < each:
        raise ValueError(
            f"clients={clients} with per_client={per_client} cut each class into {each} shards: "
            f"allowed are at most {least}, the examples of class {names[small]}"
        )
    rng = division.generator(seed)
    dealt = rng.permutation(np.repeat(np.arange(len(names)), each))
    owners = np.empty((len(names), each), np.int64)  # of each class's shards
    for label in range(len(names)):
        owners[label] = np.flatnonzero(dealt == label) // per_client
    order, owner = [], []
    for label in range(len(names)):
        members = rng.permutation(np.flatnonzero(classes == label))
        sizes = [len(part) for part in np.array_split(members, each)]
        order.append(members)
        owner.append(np.repeat(owners[label], sizes))
    parts = division.group(np.concatenate(order), np.concatenate(owner), clients)
    return [np.sort(part) for part in parts]


def dirichlet_quantity(
    source: Source,
    clients: int,
    seed: int,
    *,
    alpha: float = 0.5,
    minimum: int = 10,
    small: Literal["redraw", "fill"] = "redraw",
    column: str = "label",
) -> list[np.ndarray]:
    """Dirichlet over clients for each class: clients differ in their classes and in their sizes.

    For each class in turn draw q ~ Dirichlet(alpha 1_N) over the clients, put q_i = 0 for each that
    already holds n / N examples or more, and divide the class where the cumulative sum of
    q / sum(q) cuts it. All of it is drawn again until each client holds `minimum` examples.

    Args:
        source: the training set, n examples.
        clients: number of clients, N.
        seed: decides every draw; 0 or above.
        alpha: concentration; small values give each client few classes.
        minimum: minimum examples per client.
        small: how to handle clients below `minimum`. "redraw" resamples the partition, up to 1,000
            times. "fill" gives them random examples from the largest client, which always
            terminates, as in the workers' `dirichlet` shards.
        column: the column that holds the class labels.

    Returns:
        N index arrays, which hold every example once.

    Raises:
        ValueError: if no draw gives each client its minimum, N minimum exceeds n, there are no
            classes, or an argument is out of range.

    Example:
        >>> from jaxdist import data
        >>> parts = dirichlet_quantity(data.digits().train, 5, seed=0)
        >>> [len(part) for part in parts]
        [138, 400, 218, 332, 349]

    Reference:
        Li et al. 2022, "Federated learning on non-IID data silos", "noniid-labeldir": READ in the
        source code of NIID-Bench, as in FedML's and FedNTD's. "fill" and the limit are ours.
    """
    checks.check_above("alpha", alpha)
    checks.check_choice("small", small, ("redraw", "fill"))
    checks.check_integer("minimum", minimum, 1)
    _, classes = _classes(source, clients, seed, column, minimum)
    rng = division.generator(seed)
    best = 0
    for _ in range(_DRAWS):
        order, owner = division.by_class(classes, clients, alpha, rng)
        least = int(np.bincount(owner, minlength=clients).min())
        if least >= minimum or small == "fill":
            parts = division.group(order, owner, clients)
            division.fill(parts, minimum, rng)
            return [np.sort(part) for part in parts]
        best = max(best, least)
    raise ValueError(
        f"minimum={minimum}: of {_DRAWS} draws of dirichlet_quantity with alpha={alpha} and "
        f"clients={clients} none gave each client as many, the best {best}: allowed are a smaller "
        f"minimum, a larger alpha, fewer clients, or small='fill'"
    )


def dirichlet_label(
    source: Source,
    clients: int,
    seed: int,
    *,
    alpha: float = 0.5,
    size: int | None = None,
    column: str = "label",
) -> list[np.ndarray]:
    """Dirichlet over classes for each client: clients differ in their classes, not in their sizes.

    For each client in turn draw p ~ Dirichlet(alpha 1_C), and then its examples one by one without
    replacement: a class by p, and a random example of it that is left. Where none is left, draw a
    class again; after 20 `size` such failures p becomes (p + 0.02) / sum(p + 0.02), and so on.

    Args:
        source: the training set, n examples.
        clients: number of clients, N.
        seed: decides every draw; 0 or above.
        alpha: concentration; small values give each client few classes, except the last clients,
            which get the remaining examples.
        size: examples per client; None divides the n examples by the N clients, rounding down. The
            remaining n - N size examples are unused.
        column: the column that holds the class labels.

    Returns:
        N index arrays of `size` examples.

    Raises:
        ValueError: if N size exceeds n, there are no classes, or an argument is out of range.

    Example:
        >>> from jaxdist import data
        >>> source = data.digits().train
        >>> parts = dirichlet_label(source, 30, seed=0, alpha=0.1)
        >>> [np.bincount(source.labels[part], minlength=10).tolist() for part in parts[:2]]
        [[0, 0, 0, 0, 45, 0, 2, 0, 0, 0], [0, 13, 0, 0, 0, 8, 26, 0, 0, 0]]

    Reference:
        Hsu et al. 2019, "Measuring the effects of non-identical data distribution for federated
        visual classification": READ in the source code of pfl-research, which counts all draws
        where failures are counted here.
    """
    checks.check_above("alpha", alpha)
    names, classes = _classes(source, clients, seed, column)
    if size is None:
        size = len(classes) // clients
    checks.check_integer("size", size, 1)
    if clients * size > len(classes):
        raise ValueError(
            f"size={size}: allowed are 1 to {len(classes) // clients}, as {clients} clients share "
            f"{len(classes)} examples"
        )
    rng = division.generator(seed)
    members = [rng.permutation(np.flatnonzero(classes == label)) for label in range(len(names))]
    used = np.zeros(len(names), np.int64)
    sizes = np.array([*map(len, members)])
    parts = []
    for _ in range(clients):
        taken = _take(rng.dirichlet(np.full(len(names), alpha)), size, sizes - used, rng)
        own = [members[c][used[c] : used[c] + taken[c]] for c in np.flatnonzero(taken)]
        parts.append(np.sort(np.concatenate(own)))
        used += taken
    return parts


def _take(p: np.ndarray, size: int, left: np.ndarray, rng: np.random.Generator) -> np.ndarray:
    """How many examples of each class a client takes, `[C]`.

    As if drawn one by one: as many classes are drawn at a time as are needed at least, before the
    client has its examples or has failed so often.
    """
    taken, failures = np.zeros(len(p), np.int64), 0
    while (need := size - int(taken.sum())) > 0:
        cumulative = np.cumsum(p)
        cumulative[-1] = 1.0
        drawn = rng.random(min(need, _FAILURES * size - failures))
        counts = np.bincount(np.searchsorted(cumulative, drawn, "right"), minlength=len(p))
        got = np.minimum(counts, left - taken)
        taken += got
        failures += len(drawn) - int(got.sum())
        if failures == _FAILURES * size:
            p, failures = (p + _MORE) / (p + _MORE).sum(), 0
    return taken


def _classes(
    source: Source, clients: int, seed: int, column: str, minimum: int = 1
) -> tuple[np.ndarray, np.ndarray]:
    """The classes of a column, and which of them each example has, `[n]`."""
    checks.check_integer("clients", clients, 1)
    checks.check_integer("seed", seed, 0)
    division.check("clients", clients, len(source), seed, minimum)
    values = read_column(source, column)
    if values.dtype.kind == "f":
        raise ValueError(
            f"column={column!r} holds {values.dtype}: allowed are classes, integers or text "
            f"(the partition 'feature' goes by numbers)"
        )
    return np.unique(values, return_inverse=True)
