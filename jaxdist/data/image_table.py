"""Images in files, and a table of their labels, of which some may be missing."""

import dataclasses
import logging
import unicodedata
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Literal

import numpy as np

from jaxdist.checks import check_choice, local_path
from jaxdist.data.faces import BINS
from jaxdist.data.folder import reason
from jaxdist.data.images import Fit, Threads
from jaxdist.data.limits import check_memory
from jaxdist.data.sources import ArraySource, Dataset, TreeSource, head_class_names, image_dataset

if TYPE_CHECKING:
    from jaxdist.data.table_file import Table

log = logging.getLogger(__name__)

TABLE, FILE = "labels.csv", "file"
_ENDINGS = (".csv", ".CSV", ".tsv", ".csv.gz", ".parquet", ".xlsx")


def image_table(
    *,
    path: str | Path,
    size: int,
    classes: tuple[str, ...] = (),
    numbers: tuple[str, ...] = (),
    train: str = "train",
    test: str = "val",
    verbatim: tuple[str, ...] = (),
    decimal: Literal[".", ","] | None = None,
    encoding: str | None = None,
) -> Dataset:
    """Colour images with several labels: `path/train/labels.csv`, `path/val/labels.csv`.

    The column "file" of a table has the images' places in its folder, the others their labels, with
    an empty field for a missing one. y is float `[B, H]`, with a column for each name that is given
    here: a class 0..K-1, in the order of their names, or a number; NaN where it is missing. The
    images are decoded at once and stay in memory. It is for the task `multitask`. The tables are
    read as by `table`, and may also be `labels.tsv`, `labels.csv.gz` or `labels.parquet`.

    Args:
        path: root folder of the data set.
        size: side length in pixels to which each image is resized, as in `image_folder`.
        classes: names of the columns with class labels, which may be any text.
        numbers: names of the columns with regression targets in [-1, 1].
        train: subfolder of `path` with the training images.
        test: subfolder of `path` with the test images; their classes must occur in the training
            set.
        verbatim: columns of `classes` whose values are taken exactly as written, so that "a" and
            "A" differ and "NA" is a class.
        decimal: decimal mark of the numbers in the tables; None detects it.
        encoding: encoding of the tables; None detects UTF-8, UTF-16 and Windows-1252.

    Raises:
        ValueError: if no column is named, or a table, a column, an image or a label is missing,
            broken or not allowed; it names the file and the line.
    """
    from jaxdist.data import cells  # these need pyarrow
    from jaxdist.data.table_file import read_table

    root, names = local_path("path", path), (*classes, *numbers)
    if not names or len({*names, FILE}) <= len(names):
        raise ValueError(
            f"{classes=}, {numbers=}: allowed are labels, one or more, each given once"
        )
    if unknown := sorted({*verbatim} - {*classes}):
        raise ValueError(f"verbatim names {unknown[0]!r}, which is not one of {classes=}")
    check_choice("decimal", decimal, (".", ",", None))
    tables = [
        read_table(_table_in(root / part), FILE, encoding=encoding, decimal=decimal, pad=True)
        for part in (train, test)
    ]
    known, columns = {}, []
    for name in classes:
        known[name], values = _classes(tables, name, verbatim=name in verbatim)
        columns.append(values)
    for name in numbers:
        columns.append([cells.numbers(table, name) for table in tables])
        for table, column in zip(tables, columns[-1], strict=True):
            if (outside := np.abs(column) > 1).any():
                table.refuse(name, outside.argmax(), "expected numbers in [-1, 1]")
    for table in tables:
        for name in (name for name in names if name not in verbatim):
            if len(rows := cells.marked_missing(table, name)):
                log.warning(
                    "%s: %s=%r counts as a missing label (%d such cells in this column)",
                    *(table.place(rows[0]), name, cells.texts(table, name)[rows[0]], len(rows)),
                )
    labels = [np.stack(part, 1).astype(np.float32) for part in zip(*columns, strict=True)]
    images = [_images(table, cells.texts(table, FILE), Fit(3, size)) for table in tables]
    parts = [TreeSource(part) for part in zip(images, labels, strict=True)]
    heads = tuple((name, len(known[name]) if name in known else BINS) for name in names)
    pixels, others = (ArraySource(x, np.zeros(len(x), int)) for x in images)
    return dataclasses.replace(
        image_dataset(pixels, others, 1),
        train=parts[0],
        test=parts[1],
        num_classes=sum(dict(heads).values()),
        heads=heads,
        class_names=head_class_names(heads, known),
    )


def _table_in(folder: Path) -> Path:
    """The label table of a folder: `labels.csv`, or else the first file of another format."""
    files = [(folder / TABLE).with_suffix(ending) for ending in _ENDINGS]
    return next(filter(Path.is_file, files), files[0])


def _classes(
    tables: Sequence["Table"], name: str, *, verbatim: bool
) -> tuple[list[str], list[np.ndarray]]:
    """The classes of a column, and their indices in both tables with NaN where missing."""
    from jaxdist.data import cells

    known, (train, test) = cells.categories(tables, name, verbatim=verbatim)
    if (train < 0).all():
        raise ValueError(f"column {name!r} of {str(tables[0].file)!r} holds no class")
    if (unseen := (test >= 0) & ~np.isin(test, train)).any():
        learned = ", ".join(known[i] for i in np.unique(train[train >= 0])[:20])
        tables[1].refuse(name, unseen.argmax(), f"expected a class of the training set: {learned}")
    return known, [np.where(codes < 0, np.nan, codes) for codes in (train, test)]


def _images(table: "Table", names: Sequence[str], fit: Fit) -> np.ndarray:
    """The images, uint8 `[N, H, W, 3]`."""
    size = fit.size or 0
    check_memory(f"decoding the images of {table.file}", len(names) * 3 * size**2)

    def read(row: int) -> np.ndarray:
        name = names[row].strip()
        forms = [unicodedata.normalize(form, name.replace("\\", "/")) for form in ("NFC", "NFD")]
        files = [table.file.parent / each for each in (names[row], name, *forms)]
        try:
            return fit(next(filter(Path.is_file, files), files[0]).read_bytes())
        except Exception as error:  # Pillow has no common one for what it cannot decode
            raise ValueError(
                f"{table.place(row)}: {str(files[0])!r} cannot be read ({reason(error)})"
            ) from None

    return np.stack(Threads().map(read, range(len(names))))
