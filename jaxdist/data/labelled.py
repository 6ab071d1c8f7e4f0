"""Data sets of the labelled part of a folder or a table, with the labels from `jaxdist select`."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Literal

import numpy as np

from jaxdist.checks import check_choice, check_fraction, check_seed, local_path
from jaxdist.data import pools, sheets
from jaxdist.data.images import Fit
from jaxdist.data.sources import Dataset
from jaxdist.data.table import held_out


def labelled_images(
    *,
    path: str | Path,
    labels: str | Path | None = None,
    classes: tuple[str, ...] = (),
    size: int = 32,
    crop_fraction: float = 0.875,
    random_crop: float | None = 0.5,
    skip_broken: bool = False,
    test_fraction: float = 0.2,
    seed: int = 0,
) -> Dataset:
    """The images of a folder that have a label, from their class folder or from a sheet.

    Images in `path/CLASS` are labelled, and all others below `path` are not. If the class folders
    are in `path/train`, then `path/val` is the test set and `path/test` is left out.

    Args:
        path: root folder of the images.
        labels: a sheet with further labels, such as the `labels.csv` of `jaxdist select`.
        classes: names of the classes; () uses the subfolders other than "unlabelled".
        size: side length in pixels to which each image is resized.
        crop_fraction: fraction of the shorter side kept by the centre crop, in (0, 1].
        random_crop: minimum area fraction of the random crop in training; None disables it.
        skip_broken: replace each corrupt labelled image with the next of its class.
        test_fraction: fraction of each class held out at random if there is no `path/val`. With 0,
            the test metrics are those of the training examples.
        seed: random seed of that split.

    Raises:
        ValueError: if there are fewer than two classes, or an image or the sheet is invalid.
    """
    options = dict(locals())
    return _dataset(examples_of(options), labels, test_fraction, seed)


def labelled_table(
    *,
    path: str | Path,
    label: str,
    labels: str | Path | None = None,
    classes: tuple[str, ...] = (),
    id_column: str | None = None,
    exclude: tuple[str, ...] = (),
    categorical: tuple[str, ...] = (),
    verbatim: tuple[str, ...] = (),
    missing: Literal["error", "drop"] = "error",
    decimal: Literal[".", ","] | None = None,
    encoding: str | None = None,
    test_fraction: float = 0.2,
    seed: int = 0,
) -> Dataset:
    """The rows of a table that have a label, in the table itself or in a sheet.

    The file is read as by `table`. Features are encoded and standardised over all of its rows.

    Args:
        path: the table.
        label: name of the column with the classes, which is empty in unlabelled rows.
        labels: a sheet with further labels, such as the `labels.csv` of `jaxdist select`.
        classes: names of the classes; () uses those in the table.
        id_column: a column of unique identifiers, by which a row keeps its label when its other
            values change. It is not a feature. None identifies a row by all of its values.
        exclude: columns that are not features.
        categorical: feature columns to one-hot encode even though they hold numbers or many values.
        verbatim: label or categorical columns whose values are taken exactly as written.
        missing: whether a missing feature is an error, or its row is dropped with a warning.
        decimal: decimal mark of the numbers in a text file; None detects it.
        encoding: encoding of a text file; None detects UTF-8, UTF-16 and Windows-1252.
        test_fraction: fraction of each class held out at random. With 0, the test metrics are those
            of the training examples.
        seed: random seed of that split.

    Raises:
        ValueError: if there are fewer than two classes, or the table or the sheet is invalid.
    """
    options = dict(locals())
    return _dataset(examples_of(options), labels, test_fraction, seed)


def examples_of(options: Mapping[str, Any]) -> pools.Examples:
    """All examples, labelled or not, for the arguments of `labelled_images` or `labelled_table`."""
    path, classes = local_path("path", options["path"]), options["classes"]
    if "label" not in options:
        fit = Fit(3, options["size"], options["crop_fraction"], options["random_crop"])
        return pools.of_folder(path, classes, fit, skip_broken=options["skip_broken"])
    from jaxdist.data.table_file import read_table  # needs pyarrow

    check_choice("missing", options["missing"], ("error", "drop"))
    check_choice("decimal", options["decimal"], (".", ",", None))
    text = {name: options[name] for name in ("encoding", "decimal")}
    table = read_table(path, options["label"], pad=True, **text)
    roles = {name: options[name] for name in ("id_column", "exclude", "categorical", "verbatim")}
    drop = options["missing"] == "drop"
    return pools.of_table(table, options["label"], classes, drop=drop, **roles)


def class_indices(examples: pools.Examples, labels: Mapping[str, str]) -> np.ndarray:
    """Each example's class from labels by key, `[N]` int32; -1 where it has none."""
    index = {name: i for i, name in enumerate(examples.classes)}
    return np.array([index.get(labels.get(key, ""), -1) for key in examples.keys], np.int32)


def _dataset(
    examples: pools.Examples, labels: str | Path | None, test_fraction: float, seed: int
) -> Dataset:
    check_fraction("test_fraction", test_fraction, "[0, 1)")
    check_seed(seed)
    answers = list(examples.given.values())
    if labels is not None:
        names = dict(zip(examples.keys, examples.names, strict=True))
        by_name = names if examples.named_by == sheets.FILE else {}
        file = local_path("labels", labels)
        answers += sheets.read(file, examples.classes, names, by_name=by_name)
    y = class_indices(examples, {key: a.label for key, a in sheets.merged(answers).items()})
    if not len(known := np.flatnonzero(y >= 0)):
        raise ValueError("no example has a label; `labels` names a sheet with some")
    if examples.tested or not test_fraction:
        return examples.dataset(known, known, y)
    is_test = held_out(np.unique(y[known], return_inverse=True)[1], test_fraction, seed)
    if not is_test.any():
        raise ValueError(
            f"test_fraction={test_fraction} of {len(known)} labelled examples leaves none to test "
            f"on; label more, or set it to 0"
        )
    return examples.dataset(known[~is_test], known[is_test], y)
