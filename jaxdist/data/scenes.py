"""Drawn images with the bundled digits somewhere in them, whose pixels have classes."""

import dataclasses
from typing import Literal

import numpy as np

from jaxdist.checks import check_choice, check_integer, check_seed
from jaxdist.data.bundled import digits
from jaxdist.data.interfaces import Source
from jaxdist.data.sources import ArraySource, Dataset, TreeSource, image_dataset

SIDE, DIGIT = 32, 16


def scenes(
    *,
    label: Literal["mask", "class"] = "mask",
    train: int = 1000,
    test: int = 400,
    seed: int = 0,
) -> Dataset:
    """Synthetic scenes: 16 x 16 digits at random positions on cloudy 32 x 32 backgrounds.

    With masks y is `[B, 32, 32]`: 0 for the background, 1 + d for a pixel of the digit d; so there
    are 11 classes. Digits of the training part are in training images only.

    Args:
        label: "mask" labels every pixel (segmentation); "class" labels the image with its digit.
        train: number of training images.
        test: number of test images.
        seed: random seed of the synthetic data.

    Raises:
        ValueError: if an option is out of range.

    Example:
        >>> dataset = scenes(train=200, test=10)
        >>> x, y = dataset.test[np.arange(3)]
        >>> x.shape, y.shape, dataset.num_classes
        ((3, 32, 32, 1), (3, 32, 32), 11)
    """
    check_choice("label", label, ("mask", "class"))
    check_integer("train", train, 1)
    check_integer("test", test, 1)
    check_seed(seed)
    whole, rng = digits(size=DIGIT), np.random.default_rng(seed)
    drawn = [_draw(part, n, rng) for part, n in ((whole.train, train), (whole.test, test))]
    learned, tested = (ArraySource(images, classes) for images, _, classes in drawn)
    dataset = image_dataset(learned, tested, num_classes=10)
    if label == "class":
        return dataset
    masked = [TreeSource((images, masks), classes) for images, masks, classes in drawn]
    return dataclasses.replace(dataset, train=masked[0], test=masked[1], num_classes=11)


def _draw(
    source: Source, num: int, rng: np.random.Generator
) -> tuple[np.ndarray, np.ndarray, np.ndarray]:
    """Images uint8 `[N, 32, 32, 1]`, masks int32 `[N, 32, 32]` and classes int32 `[N]`."""
    ink, classes = source[rng.integers(0, len(source), num)]
    ink = ink[..., 0] / 255
    clouds = rng.normal(size=(num, 8, 8)).repeat(4, 1).repeat(4, 2)
    images = 0.3 + 0.08 * clouds + 0.05 * rng.normal(size=(num, SIDE, SIDE))
    images = np.clip(images, 0, 0.65)
    masks = np.zeros((num, SIDE, SIDE), np.int32)
    for i, (row, column) in enumerate(rng.integers(0, SIDE - DIGIT + 1, (num, 2))):
        at = i, slice(row, row + DIGIT), slice(column, column + DIGIT)
        inside = ink[i] > 0.25
        images[at] = np.where(inside, 0.25 + 0.75 * ink[i], images[at])
        masks[at] = np.where(inside, 1 + classes[i], 0)
    return np.rint(255 * images).astype(np.uint8)[..., None], masks, classes.astype(np.int32)
