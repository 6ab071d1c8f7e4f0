"""Images in files, and a table of their labels, of which some may be missing."""

import csv
import dataclasses
from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np

from jaxdist.checks import local_path, reject
from jaxdist.data.faces import BINS
from jaxdist.data.folder import reason
from jaxdist.data.images import Fit, Threads
from jaxdist.data.sources import ArraySource, Dataset, TreeSource, image_dataset

TABLE, FILE = "labels.csv", "file"

Line = Mapping[str, str]
Known = dict[str, list[str] | None]
"""The classes of each column, None for one of numbers."""


def image_table(
    *,
    path: str,
    size: int,
    classes: tuple[str, ...] = (),
    numbers: tuple[str, ...] = (),
    train: str = "train",
    test: str = "val",
) -> Dataset:
    """Colour images with several labels: `path/train/labels.csv`, `path/val/labels.csv`.

    The column "file" of a table has the images' places in its folder, the others their labels, with
    an empty field for a missing one. y is float `[B, H]`, with a column for each name that is given
    here: a class 0..K-1, in the order of their names, or a number; NaN where it is missing. The
    images are decoded at once and stay in memory. It is for the task `multitask`.

    Args:
        path: root folder of the data set.
        size: side length in pixels to which each image is resized, as in `image_folder`.
        classes: names of the columns with class labels, which may be any text.
        numbers: names of the columns with regression targets in [-1, 1].
        train: subfolder of `path` with the training images.
        test: subfolder of `path` with the test images; their classes must occur in the training
            set.

    Raises:
        ValueError: if no column is named, or a table, a column, an image or a label is missing,
            broken or not allowed; it names the file and the line.
    """
    root, names = local_path("path", path), (*classes, *numbers)
    if not names or len({*names, FILE}) <= len(names):
        raise ValueError(
            f"{classes=}, {numbers=}: allowed are labels, one or more, each given once"
        )
    tables = [root / part / TABLE for part in (train, test)]
    lines = [_lines(table, names) for table in tables]
    known: Known = dict.fromkeys(names)
    for name in classes:
        known[name] = sorted({line[name] for line in lines[0]} - {""})
        if not known[name]:
            raise ValueError(f"column {name!r} of {str(tables[0])!r} is empty: allowed are classes")
    labels = [_labels(*part, known) for part in zip(tables, lines, strict=True)]
    images = [_images(*part, Fit(3, size)) for part in zip(tables, lines, strict=True)]
    parts = [TreeSource(part) for part in zip(images, labels, strict=True)]
    heads = tuple((name, BINS if each is None else len(each)) for name, each in known.items())
    pixels, others = (ArraySource(x, np.zeros(len(x), int)) for x in images)
    num_classes = sum(dict(heads).values())
    return dataclasses.replace(
        image_dataset(pixels, others, 1),
        train=parts[0],
        test=parts[1],
        num_classes=num_classes,
        heads=heads,
    )


def _lines(table: Path, names: Sequence[str]) -> Sequence[Line]:
    """Those of a table, which has these columns."""
    if not table.is_file():
        raise ValueError(f"{str(table)!r} is no file: allowed is a table of images and labels")
    with table.open(newline="", encoding="utf-8-sig") as stream:
        reader = csv.DictReader(stream, restval="")
        lines, there = list(reader), reader.fieldnames or []
    for name in (FILE, *names):
        if name not in there:
            raise ValueError(f"column {name!r}: allowed in {str(table)!r} are {', '.join(there)}")
    if not lines:
        raise ValueError(f"{str(table)!r} has no image: allowed is a line for each")
    return lines


def _labels(table: Path, lines: Sequence[Line], known: Known) -> np.ndarray:
    """The labels as numbers, `[N, H]`."""
    return np.array(
        [
            [_label(f"{table}:{i}: {name}", line[name], of) for name, of in known.items()]
            for i, line in enumerate(lines, 2)
        ],
        np.float32,
    )


def _label(name: str, text: str, known: Sequence[str] | None) -> float:
    if not text:
        return np.nan
    if known is not None:
        if text not in known:
            reject(name, text, f"the classes of the training images, {', '.join(known)}")
        return known.index(text)
    try:
        value = float(text)
    except ValueError:
        value = np.nan
    if not -1 <= value <= 1:
        reject(name, text, "numbers in [-1, 1]")
    return value


def _images(table: Path, lines: Sequence[Line], fit: Fit) -> np.ndarray:
    """The images, uint8 `[N, H, W, 3]`."""

    def read(line: Line) -> np.ndarray:
        file = table.parent / line[FILE]
        try:
            return fit(file.read_bytes())
        except Exception as error:  # Pillow has no common one for what it cannot decode
            raise ValueError(f"{str(file)!r} cannot be read ({reason(error)})") from None

    return np.stack(Threads().map(read, lines))
