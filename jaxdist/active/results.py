"""What a budget of labels was worth: one number a run, and runs of the same seeds compared."""

from typing import NamedTuple

import numpy as np
from numpy.typing import ArrayLike


class Paired(NamedTuple):
    """How much more one strategy gives than another, on the same seeds.

    Attributes:
        mean: of the differences.
        error: the standard error of that mean; NaN of one seed.
        better: the share of seeds on which it gives more; NaN if a seed has no result.
    """

    mean: float
    error: float
    better: float


def aubc(accuracies: ArrayLike, labelled: ArrayLike) -> np.ndarray:
    """The area under the curve of accuracy against budget, over its width: a mean accuracy.

        1/(n_R - n_0) sum_r (n_r - n_(r-1)) (a_r + a_(r-1)) / 2

    Args:
        accuracies: a, `[..., R + 1]`.
        labelled: n, how many examples were labelled then, `[R + 1]`, growing.

    Returns:
        `[...]`.

    Raises:
        ValueError: if there are not as many of both, from two on, or n does not grow.

    Example:
        >>> round(float(aubc([0.5, 0.7, 0.8], [10, 20, 30])), 3)
        0.675

    Reference: Zhan et al. 2021, "A comparative survey: benchmarking for pool-based active
    learning", from memory; the trapezoid was READ in the code of POAL.
    """
    a, n = np.asarray(accuracies, float), np.asarray(labelled, float)
    if n.ndim != 1 or len(n) < 2 or a.shape[-1:] != n.shape or (np.diff(n) <= 0).any():
        raise ValueError(
            f"accuracies of shape {list(a.shape)}, labelled={n}: allowed are [..., R + 1] and "
            f"R + 1 growing numbers, R >= 1"
        )
    return np.trapezoid(a, n) / (n[-1] - n[0])


def paired(ours: ArrayLike, theirs: ArrayLike) -> Paired:
    """Compares two strategies seed by seed, which cancels what a seed makes easy or hard.

    Args:
        ours: a number for each seed, `[S]`.
        theirs: likewise, of the same seeds.

    Raises:
        ValueError: if they are not of one length.

    Example:
        >>> [round(number, 3) for number in paired([0.75, 0.5, 1.0], [0.5, 0.5, 0.5])]
        [0.25, 0.144, 0.667]
    """
    a, b = np.asarray(ours, float), np.asarray(theirs, float)
    if a.ndim != 1 or a.shape != b.shape or not len(a):
        raise ValueError(f"shapes {a.shape} and {b.shape}: allowed are [S] for both")
    apart = a - b
    error = apart.std(ddof=1) / np.sqrt(len(apart)) if len(apart) > 1 else np.nan
    better = np.heaviside(apart, 0).mean()
    return Paired(float(apart.mean()), float(error), float(better))
