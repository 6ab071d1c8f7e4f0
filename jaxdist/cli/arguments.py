"""Numbers and data on the command lines of the commands that are no configurations."""

import argparse
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from jaxdist.config import Component
    from jaxdist.data import Dataset

SIDE = 32  # in pixels, to which the images of a folder are brought
DATA = f"images of your own, {SIDE} x {SIDE}: FOLDER, or \"image_folder(path='FOLDER', size=64)\""
"""The help of `--data`."""


def at_least(
    kind: type, least: float, *, multiple: int = 1, above: bool = False
) -> Callable[[str], float]:
    """A type for argparse: finite numbers from `least` on.

    Args:
        kind: int or float.
        least: the least that is allowed.
        multiple: they must be multiples of it.
        above: `least` itself is not allowed.

    Example:
        >>> at_least(int, 1)("4")
        4
    """

    def read(text: str) -> float:
        value = kind(text)
        fits = value > least if above else value >= least
        if not fits or not value < float("inf") or (multiple > 1 and value % multiple):
            of = f"multiples of {multiple}" if multiple > 1 else "numbers"
            raise argparse.ArgumentTypeError(
                f"{text}: allowed are {of} {'above' if above else 'from'} {least}"
            )
        return value

    read.__name__ = kind.__name__  # which argparse names where the text is no number
    return read


POSITIVE = at_least(int, 1)
NATURAL = at_least(int, 0)


def read_data(text: str, columns: Mapping[str, tuple[str, ...]] | None = None) -> "Component":
    """What `--data` says: a folder of images, or one of `jaxdist.data.DATASETS` with its options.

    Args:
        text: a folder with `train/CLASS/*.png` and `val/CLASS/*.png`, or as "idx(path='FOLDER')".
        columns: of images with several labels: the options of `image_table`, which then reads the
            folder.

    Returns:
        What makes the data set when it is called.

    Raises:
        ValueError: if there is no such data set or option.

    Example:
        >>> read_data("photos/").path, read_data("digits(size=16)").size
        ('photos/', 16)
    """
    from jaxdist.config import component, read_component
    from jaxdist.data import DATASETS

    if "(" in text or text in DATASETS or not (os.sep in text or Path(text).is_dir()):
        return read_component(f"data={text}")[1]
    reader = "image_folder" if columns is None else "image_table"
    return component("data", reader, path=text, size=SIDE, **(columns or {}))


def images(text: str, columns: Mapping[str, tuple[str, ...]] | None = None) -> "Dataset":
    """The data set of `--data`, as `read_data` has it.

    Raises:
        ValueError: as there, and if it is not one of images that have a class each, or several
            labels with `columns`.
    """
    import numpy as np

    found = read_data(text, columns)()
    labels = 1 if columns is None else 2
    if len(found.input_shape) != 3 or np.ndim(found.train[np.zeros(1, np.int64)][1]) != labels:
        kind = "a class each" if columns is None else "several labels"
        raise ValueError(f"--data={text!r}: allowed are images with {kind}")
    return found
