"""Shards: which examples each worker trains on.

Every factory is `factory(source, workers, seed, **options) -> W index arrays`: sorted, disjoint,
and together every example exactly once.
"""

import numpy as np

from jaxdist.checks import check_above
from jaxdist.data import division
from jaxdist.data.interfaces import Source


def iid(source: Source, workers: int, seed: int) -> list[np.ndarray]:
    """IID shards: the shuffled examples are split equally among the workers.

    Args:
        source: the training set, N examples.
        workers: number of shards, W.
        seed: decides the permutation; 0 or above.

    Returns:
        W index arrays whose sizes differ by at most one.

    Raises:
        ValueError: if W is below 1 or above N, or the seed is negative.

    Example:
        >>> from jaxdist.data import ArraySource, shards
        >>> source = ArraySource(np.zeros((5, 2, 2, 1), np.uint8), np.arange(5))
        >>> [len(shard) for shard in shards.iid(source, 2, seed=0)]
        [3, 2]
    """
    division.check("workers", workers, len(source), seed)
    order = division.generator(seed).permutation(len(source))
    return [np.sort(part) for part in np.array_split(order, workers)]


def dirichlet(
    source: Source, workers: int, seed: int, *, alpha: float = 0.5, minimum: int = 1
) -> list[np.ndarray]:
    """Non-IID shards of unequal size: each class is split among workers in Dirichlet proportions.

    For each class c in turn draw q ~ Dirichlet(alpha, ..., alpha) over the workers, put q_w = 0 for
    each worker that already holds N / W examples or more, and divide the class in proportion to q.
    Then, while a worker holds fewer than `minimum`, it takes a random example of the largest shard.

    Args:
        source: the training set, N labelled examples.
        workers: number of shards, W.
        seed: decides every draw; 0 or above.
        alpha: concentration; small values give each worker few classes, large ones all of them.
        minimum: minimum examples per shard; training needs at least the batch size.

    Returns:
        W index arrays.

    Raises:
        ValueError: if alpha is not a positive finite number, W * minimum exceeds N, or the source
            has no labels.

    Example:
        >>> from jaxdist.data import ArraySource, shards
        >>> source = ArraySource(np.zeros((9, 2, 2, 1), np.uint8), np.arange(9) % 3)
        >>> sum(len(shard) for shard in shards.dirichlet(source, 2, seed=0, alpha=0.1))
        9

    Reference:
        Li et al. 2022, "Federated learning on non-IID data silos", partition "noniid-labeldir":
        READ in the source code of NIID-Bench, which draws everything again until each shard holds
        10 examples; the repair of small shards instead, which always ends, is ours.
    """
    check_above("alpha", alpha)
    division.check("workers", workers, len(source), seed, minimum)
    rng = division.generator(seed)
    parts = division.group(*division.by_class(source.labels, workers, alpha, rng), workers)
    division.fill(parts, minimum, rng)
    return [np.sort(part) for part in parts]
