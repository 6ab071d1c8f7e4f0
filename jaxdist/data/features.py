"""Data sets of float features or float images in memory, with their training statistics."""

import logging

import numpy as np

from jaxdist.data.sources import Dataset, TreeSource

log = logging.getLogger(__name__)

Part = tuple[np.ndarray, np.ndarray]

_CHUNK = 2**20  # numbers converted to float64 at a time


def moments(x: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """The mean and standard deviation for each index of the last axis, safe to divide by.

    Two passes in float64 keep the variance of values with a large offset. The deviation is at least
    the float32 resolution at the mean; for a constant it is max(1, |mean|).

    Example:
        >>> [each.tolist() for each in moments(np.float32([[1, 5], [5, 5]]))]
        [[3.0, 5.0], [2.0, 5.0]]
    """
    x = x.reshape(-1, x.shape[-1])
    mean = x.mean(0, dtype=np.float64)
    step = max(1, _CHUNK // x.shape[1])
    squares = sum(np.square(x[at : at + step] - mean).sum(0) for at in range(0, len(x), step))
    resolution = np.maximum(np.spacing(np.abs(mean).astype(np.float32)), 1e-30)
    std = np.maximum(np.sqrt(squares / len(x)), resolution)
    return mean, np.where(x.min(0) == x.max(0), np.maximum(1, np.abs(mean)), std)


def check_precision(what: str, values: np.ndarray) -> None:
    """Warns if rounding `[N, ...]` to float32 loses much of the variation of a feature."""
    if np.can_cast(values.dtype, np.float32) or values.ndim > 2:
        return
    low, high = (np.asarray(each, np.float64) for each in (values.min(0), values.max(0)))
    resolution = np.spacing(np.maximum(-low, high).astype(np.float32))
    if np.any((low < high) & (high - low < 100 * resolution)):
        log.warning(
            "%s varies too little for its magnitude to be stored accurately as float32; subtract "
            "a constant from it",
            what,
        )


def float_dataset(train: Part, test: Part, num_classes: int) -> Dataset:
    """A data set of raw float32 inputs, which its task standardises per feature or channel.

    Args:
        train: x `[N, D]`, or images `[N, H, W, C]` in [0, 1]; and y, integer classes or floats.
        test: the same for the test examples.
        num_classes: the number of classes, or of the numbers to predict.

    Raises:
        ValueError: if the parts differ in shape, or images are outside [0, 1].
    """
    shape = train[0].shape[1:]
    if test[0].shape[1:] != shape:
        raise ValueError(f"test examples are {test[0].shape[1:]}: expected {shape}, as in training")
    for x, _ in (train, test) if len(shape) > 1 else ():
        if not (x.min() >= 0 and x.max() <= 1):
            raise ValueError(
                f"images hold {x.min():g} to {x.max():g}: expected floats in [0, 1], or uint8"
            )
    mean, std = (tuple(each.tolist()) for each in moments(train[0]))
    first, second = (
        TreeSource((x, y), y if y.dtype.kind == "i" else None) for x, y in (train, test)
    )
    return Dataset(first, second, shape, num_classes, mean, std, scale=1.0)
