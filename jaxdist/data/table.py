"""A data set from a table of features and a label."""

import dataclasses
import logging
import math
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Literal

import numpy as np

from jaxdist.checks import check_choice, check_fraction, check_seed, local_path
from jaxdist.data.columns import WithColumns
from jaxdist.data.features import Part, check_precision, float_dataset, moments
from jaxdist.data.sources import ArraySource, Dataset, TreeSource, image_dataset

if TYPE_CHECKING:
    from jaxdist.data.table_examples import Block

log = logging.getLogger(__name__)

_TRAIN = ("train", "training")
_TEST = ("val", "valid", "validation", "dev", "publictest", "test", "testing")
_STREAM = (7,)  # apart from the random numbers of shards, samplers and label noise


def table(
    *,
    path: str | Path,
    label: str,
    regression: bool = False,
    features: tuple[str, ...] = (),
    exclude: tuple[str, ...] = (),
    categorical: tuple[str, ...] = (),
    verbatim: tuple[str, ...] = (),
    metadata: tuple[str, ...] = (),
    missing: Literal["error", "drop"] = "error",
    test: str | Path | None = None,
    split: str | None = None,
    split_values: tuple[str, ...] = (),
    test_fraction: float = 0.2,
    seed: int = 0,
    shape: tuple[int, ...] = (),
    names: tuple[str, ...] = (),
    decimal: Literal[".", ","] | None = None,
    encoding: str | None = None,
) -> Dataset:
    r"""Features and a label from a CSV, TSV, Parquet or `.npz` file.

    x is float32 `[B, D]`: the numbers as they are in the file, with columns of text one-hot
    encoded. The task standardises them with the data set's `mean` and `std`, so a trained model
    takes raw rows in the order of `feature_names`. y is the index into `class_names`, or float32
    for regression. A column of space-separated pixels, as in FER2013, is read as images.

    Args:
        path: the table. Its format, encoding, separator and header row are detected.
        label: name of the column to predict.
        regression: whether the label is a number (for the task `regression`) instead of a class.
        features: the input columns, in order; () uses every column that has no other role.
        exclude: columns to leave out of the default features, such as identifiers.
        categorical: feature columns to one-hot encode even though they hold numbers or many values.
        verbatim: label or categorical columns whose values are taken exactly as written, so that
            "a" and "A" differ and "NA" is a value.
        metadata: columns that are not features but can define clients; see `read_column`.
        missing: whether a missing value is an error, or its row is dropped with a warning.
        test: a second table with the test examples; None splits `path`.
        split: name of a column that assigns rows to training or testing. A table with the
            columns "pixels" and "Usage" is split by "Usage" by default.
        split_values: the values of `split` for training and for testing; () recognises common ones
            such as "train" and "test".
        test_fraction: fraction of each class held out at random, without `test` or `split`.
        seed: random seed of that split.
        shape: image shape, such as (28, 28), if the features are pixels from 0 to 255 or in [0, 1].
        names: column names for a text file that has no header row.
        decimal: decimal mark of the numbers in a text file; None detects it.
        encoding: encoding of a text file; None detects UTF-8, UTF-16 and Windows-1252.

    Raises:
        ValueError: if an option is invalid, or a file is malformed, ambiguous or too large. The
            message names the file, the line and the cause.

    Example:
        >>> import pathlib, tempfile
        >>> with tempfile.TemporaryDirectory() as folder:
        ...     file = pathlib.Path(folder, "moods.csv")
        ...     _ = file.write_text("sleep;city;mood\n" + "7,5;Rome;glad\n4;Oslo;sad\n" * 5)
        ...     dataset = table(path=file, label="mood")
        >>> dataset.feature_names, dataset.class_names
        (('sleep', 'city=Oslo', 'city=Rome'), ('glad', 'sad'))
        >>> dataset.test[np.flatnonzero(dataset.test.labels == 0)][0].tolist()
        [[7.5, 0.0, 1.0]]
    """
    from jaxdist.data import cells, table_examples  # these need pyarrow
    from jaxdist.data.table_file import read_table

    check_choice("missing", missing, ("error", "drop"))
    check_choice("decimal", decimal, (".", ",", None))
    check_fraction("test_fraction", test_fraction, "(0, 1)")
    check_seed(seed)
    if test is not None and split is not None:
        raise ValueError(f"test={str(test)!r} and split={split!r} exclude each other; give one")
    if shape and (len(shape) not in (2, 3) or min(shape) < 1):
        raise ValueError(f"shape={shape}: expected (H, W) or (H, W, C)")
    if isinstance(names, str):
        raise ValueError(f"names={names!r}: expected a tuple of column names")
    files = [local_path("path", path), *([] if test is None else [local_path("test", test)])]
    tables = [read_table(f, label, names=names, encoding=encoding, decimal=decimal) for f in files]
    first = tables[0]

    def found(given: Sequence[str]) -> list[str]:
        return [first.find(name) for name in ([given] if isinstance(given, str) else given)]

    label, one_hot, as_written = first.find(label), found(categorical), found(verbatim)
    if test is None and split is None and "pixels" in first and "Usage" in first:
        split = "Usage"
    if len(split_values) not in ((0,) if split is None else (0, 2)):
        raise ValueError(f"split_values={split_values}: expected two values of the column `split`")
    taken = {label, *found(exclude), *found(split or ())}
    inputs = found(features) or table_examples.other_columns(first, {*taken, *found(metadata)})
    if not features and len(inputs) > 1 and "pixels" in first and cells.has_pixels(first, "pixels"):
        raise ValueError(
            f"{first.file} has other columns beside its pixels; set features=('pixels',) to read "
            f"the images, or list every input column in `features`"
        )
    if not inputs or taken & {*inputs} or len({*found(inputs)}) < len(inputs):
        raise ValueError(
            f"{first.file}: the features are {inputs}; expected one or more columns, each named "
            f"once and none of them the label, the split or excluded"
        )
    if unused := sorted({*one_hot} - {*inputs}):
        raise ValueError(f"categorical names {unused[0]!r}, which is not a feature")

    def text(name: str) -> "Block":
        return table_examples.categories(tables, name, verbatim=name in as_written)

    blocks = [
        table_examples.feature(tables, n, categorical=n in one_hot, verbatim=n in as_written)
        for n in inputs
    ]
    if regression:
        target = table_examples.numbers(tables, label)
    else:
        target = table_examples.classes(tables, label, verbatim=label in as_written)
    kept_as = [metadata] if isinstance(metadata, str) else metadata
    beside = [text(first.find(name))._replace(name=name) for name in kept_as]
    marker = [*map(text, found(split or ()))]
    every = [target, *blocks, *beside, *marker]
    kept = table_examples.complete(tables, every, drop=missing == "drop")
    try:
        if marker:
            masks = _marked(marker[0], split_values)
        else:
            is_test = np.arange(len(kept)) >= len(first)
            if test is None:
                groups = target.values[kept] if target.categories else np.zeros(kept.sum(), int)
                is_test[kept] = held_out(groups, test_fraction, seed)
            masks = [~is_test, is_test]
        rows = [np.flatnonzero(mask & kept) for mask in masks]
        if not all(map(len, rows)):
            raise ValueError(
                f"there are {len(rows[0])} training and {len(rows[1])} test rows; both are needed"
            )
    except ValueError as error:
        raise ValueError(f"{first.file}: {error}") from None
    if target.categories is not None:
        learnable = np.isin(target.values[rows[1]], target.values[rows[0]])
        if not learnable.all():
            where, row = table_examples.locate(tables, rows[1][learnable.argmin()])
            where.refuse(label, row, "no training row has this class")
    if not shape and len(blocks) == 1 and cells.has_pixels(first, inputs[0]):
        shape = (math.isqrt(blocks[0].values.shape[1]),) * 2
    try:
        dataset = dataset_of(blocks, target, rows, shape)
    except ValueError as error:
        raise ValueError(f"{first.file}: {error}") from None
    if not beside:
        return dataset
    train, tested = (
        WithColumns(source, {b.name: np.array(b.categories)[b.values[at]] for b in beside})
        for source, at in zip((dataset.train, dataset.test), rows, strict=True)
    )
    return dataclasses.replace(dataset, train=train, test=tested)


def held_out(groups: np.ndarray, fraction: float, seed: int) -> np.ndarray:
    """A random `fraction` of the rows of each class `[N]`; every class keeps a training row."""
    rng = np.random.default_rng(np.random.SeedSequence(seed, spawn_key=_STREAM))
    order = np.lexsort((rng.permutation(len(groups)), groups))
    sizes = np.bincount(groups)
    counts = np.diff(np.ceil(fraction * np.cumsum(sizes) - 1e-9), prepend=0)
    rank = np.arange(len(groups)) - np.repeat(np.cumsum(sizes) - sizes, sizes)
    is_test = np.zeros(len(groups), bool)
    is_test[order] = rank < np.repeat(np.minimum(counts, sizes - 1), sizes)
    return is_test


def _marked(marker: "Block", values: Sequence[str]) -> list[np.ndarray]:
    """The training and the test rows according to a column."""
    there = marker.categories or []
    spelled = {value.casefold(): value for value in there}
    usual = [next((spelled[v] for v in part if v in spelled), "") for part in (_TRAIN, _TEST)]
    values = values or usual
    if not {*values} <= {*there} or values[0] == values[1]:
        raise ValueError(
            f"split={marker.name!r} holds {', '.join(there[:10])}; set split_values to the value "
            f"of the training rows and the value of the test rows"
        )
    masks = [marker.values == there.index(value) for value in values]
    if unused := int((~masks[0] & ~masks[1]).sum()):
        log.warning(
            "training on %s=%r and testing on %r; the other %d rows are not used (see "
            "split_values)",
            *(marker.name, *values, unused),
        )
    return masks


def dataset_of(
    blocks: Sequence["Block"], target: "Block", rows: Sequence[np.ndarray], shape: tuple[int, ...]
) -> Dataset:
    """The data set of the training and the test rows."""
    from jaxdist.data.table_examples import matrix

    if target.categories is None:
        ys = [matrix([target], at) for at in rows]
        num_classes, class_names = ys[0].shape[1], ()
        ys = [y[:, 0] if num_classes == 1 else y for y in ys]
    else:
        used = np.unique(target.values[rows[0]])
        ys = [np.searchsorted(used, target.values[at]).astype(np.int32) for at in rows]
        num_classes, class_names = len(used), tuple(target.categories[i] for i in used)
    if len(blocks) == 1 and blocks[0].values.ndim > 2:
        shape = shape or blocks[0].values.shape[1:]
    if shape:
        if any(block.categories for block in blocks):
            raise ValueError(f"shape={shape} needs pixels, but a feature is categorical")
        is_bytes = len(blocks) == 1 and blocks[0].values.dtype == np.uint8
        xs = [blocks[0].values[at] if is_bytes else matrix(blocks, at) for at in rows]
        dataset = _images([*zip(xs, ys, strict=True)], num_classes, shape)
    else:
        for block in (*blocks, target):
            if block.categories is None:
                check_precision(f"column {block.name!r}", block.values[rows[0]])
        train, test = ((matrix(blocks, at), y) for at, y in zip(rows, ys, strict=True))
        dataset = _named(float_dataset(train, test, num_classes), blocks)
    if target.categories is None:
        mean, std = (tuple(each.tolist()) for each in moments(ys[0].reshape(-1, num_classes)))
        return dataclasses.replace(dataset, target_mean=mean, target_std=std)
    return dataclasses.replace(dataset, class_names=class_names)


def _named(dataset: Dataset, blocks: Sequence["Block"]) -> Dataset:
    """The data set with its feature names, and with one-hot features left as 0 and 1."""
    pairs = [(name, b.categories is not None) for b in blocks for name in b.feature_names()]
    names, is_one_hot = zip(*pairs, strict=True)
    return dataclasses.replace(
        dataset,
        mean=tuple(np.where(is_one_hot, 0.0, dataset.mean).tolist()),
        std=tuple(np.where(is_one_hot, 1.0, dataset.std).tolist()),
        feature_names=names,
    )


def _images(parts: Sequence[Part], num_classes: int, shape: tuple[int, ...]) -> Dataset:
    """A data set of uint8 images if the features are pixels from 0 to 255, and else of floats."""
    if (count := parts[0][0][0].size) != math.prod(shape):
        raise ValueError(
            f"a row has {count} pixels, which do not make an image of {list(shape)}; set `shape`"
        )
    train, test = ((x.reshape(-1, *shape, *[1] * (len(shape) == 2)), y) for x, y in parts)
    xs = train[0], test[0]
    is_bytes = xs[0].dtype == np.uint8 or (
        max(x.max() for x in xs) > 1
        and all(x.min() >= 0 and x.max() <= 255 and not (x % 1).any() for x in xs)
    )
    if not is_bytes:
        return float_dataset(train, test, num_classes)
    train, test = ((x.astype(np.uint8, copy=False), y) for x, y in (train, test))
    if train[1].dtype.kind == "i":
        return image_dataset(ArraySource(*train), ArraySource(*test), num_classes)
    first, second = (ArraySource(x, np.zeros(len(x), int)) for x, _ in (train, test))
    return dataclasses.replace(
        image_dataset(first, second, num_classes), train=TreeSource(train), test=TreeSource(test)
    )
