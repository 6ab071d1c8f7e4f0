"""Turns the columns of tables into features, labels and the other arrays of a data set."""

import logging
import math
from collections.abc import Collection, Sequence
from typing import NamedTuple

import numpy as np

from jaxdist.data import cells, limits
from jaxdist.data.table_file import UNNAMED, Table

log = logging.getLogger(__name__)

MAX_CATEGORIES = 1000
"""A text column with more distinct values is one-hot encoded only on request."""

_FEW = 20  # distinct values that are accepted as categories however few rows there are
_INDEX = (f"{UNNAMED}0", "__index_level_0__")  # what pandas and R write before the columns


class Block(NamedTuple):
    """The values of one column in all tables, one after another.

    Attributes:
        name: the column.
        values: numbers `[N, ...]` with NaN where missing, or indices `[N]` with -1 where missing.
        categories: the text of each index; None for numbers.
    """

    name: str
    values: np.ndarray
    categories: list[str] | None = None

    def missing(self) -> np.ndarray:
        """Which rows lack a value, `[N]` bool."""
        if self.categories is not None:
            return self.values < 0
        return np.isnan(self.values).reshape(len(self.values), -1).any(1)

    def feature_names(self) -> list[str]:
        """A name for each feature that the column becomes."""
        if self.categories is not None:
            return [f"{self.name}={value}" for value in self.categories]
        if self.values.ndim == 1:
            return [self.name]
        return [f"{self.name}[{i}]" for i in range(math.prod(self.values.shape[1:]))]


def other_columns(table: Table, taken: Collection[str]) -> list[str]:
    """The columns that are features by default: all but `taken`, a row index and empty padding."""
    names = []
    for name in table.names:
        if name in taken:
            continue
        if name in _INDEX or name.startswith(UNNAMED):
            if not cells.categories([table], name, verbatim=True)[0]:
                continue
            if name not in _INDEX:
                raise ValueError(
                    f"{table.file}: column {name!r} has values but no name; name it, or list it "
                    f"in `features` or `exclude`"
                )
            log.warning("%s: column %r is taken for a row index, not a feature", table.file, name)
        else:
            names.append(name)
    return names


def categories(tables: Sequence[Table], name: str, *, verbatim: bool) -> Block:
    """A column of categories, in numerical order if all are numbers and otherwise sorted."""
    names, parts = cells.categories(tables, name, verbatim=verbatim)
    codes, numbers = np.concatenate(parts), [cells.as_number(each) for each in names]
    if not names or None in numbers:
        return Block(name, codes, names)
    order = np.argsort(np.array(numbers, object), kind="stable")
    ranks = np.append(np.argsort(order), -1).astype(np.int32)
    return Block(name, ranks[codes], [names[i] for i in order])


def classes(tables: Sequence[Table], name: str, *, verbatim: bool) -> Block:
    """A column of class labels.

    Raises:
        ValueError: if it looks like a regression target or an identifier, unless `verbatim`.
    """
    block = categories(tables, name, verbatim=verbatim)
    names = block.categories or []
    if verbatim or not names:
        return block
    advice = f"set regression=True to predict numbers, or verbatim=({name!r},) if they are classes"
    numbers = [cells.as_number(each) for each in names]
    for i, number in enumerate(numbers if None not in numbers else ()):
        if number is not None and number != int(number):
            table, row = locate(tables, int(np.argmax(block.values == i)))
            table.refuse(name, row, f"the labels are not whole numbers; {advice}")
    if len(names) > max(_FEW, len(block.values) / 2):
        raise ValueError(
            f"{tables[0].file}: label {name!r} has {len(names)} distinct values in "
            f"{len(block.values)} rows; {advice}"
        )
    if len(words := [i for i, each in enumerate(numbers) if each is None]) == 1 < len(names) - 1:
        rows = np.flatnonzero(block.values == words[0])
        if len(rows) == 1:
            table, row = locate(tables, int(rows[0]))
            table.refuse(name, row, f"all other labels are numbers; correct the file, {advice}")
    return block


def numbers(tables: Sequence[Table], name: str, hint: str = "") -> Block:
    """A column of numbers, of arrays, or of pixels written as text."""
    if cells.has_pixels(tables[0], name):
        parts = [cells.pixels(table, name) for table in tables]
    else:
        parts = [cells.numbers(table, name, hint) for table in tables]
    if parts[0].shape[1:] != parts[-1].shape[1:]:
        raise ValueError(
            f"{tables[-1].file}: {name!r} has shape {list(parts[-1].shape[1:])}, but "
            f"{list(parts[0].shape[1:])} in {tables[0].file}"
        )
    return Block(name, parts[0] if len(parts) == 1 else np.concatenate(parts))


def feature(tables: Sequence[Table], name: str, *, categorical: bool, verbatim: bool) -> Block:
    """A feature column: categories if it is declared so or holds only words, and else numbers."""
    hint = f"; if this is not a column of numbers, list {name!r} in `categorical` or `exclude`"
    if not categorical and not cells.is_text(tables[0], name):
        return numbers(tables, name, hint)
    block = categories(tables, name, verbatim=verbatim)
    count, rows = len(block.categories or ()), len(block.values)
    if not categorical and count > max(_FEW, min(MAX_CATEGORIES, rows / 2)):
        raise ValueError(
            f"{tables[0].file}: column {name!r} has {count} distinct texts in {rows} rows, like an "
            f"identifier or free text; list it in `exclude`, or in `categorical` to one-hot "
            f"encode it"
        )
    return block


def complete(tables: Sequence[Table], blocks: Sequence[Block], *, drop: bool) -> np.ndarray:
    """Which rows have every value, `[N]` bool.

    Raises:
        ValueError: if a value is missing and `drop` is not set, or a column has no value at all.
    """
    kept = np.ones(len(blocks[0].values), bool)
    for block in blocks:
        missing = block.missing()
        if missing.all():
            raise ValueError(f"{tables[0].file}: column {block.name!r} has no values")
        if missing.any() and not drop:
            table, row = locate(tables, int(missing.argmax()))
            literal = f", or verbatim=({block.name!r},) if this text is a category"
            table.refuse(
                block.name,
                row,
                f"a value is missing ({missing.sum()} in this column); fill it in, or set "
                f"missing='drop' to leave such rows out{literal * bool(block.categories)}",
            )
        kept &= ~missing
    if not kept.all():
        table, row = locate(tables, int(kept.argmin()))
        log.warning(
            "left out %d of %d rows with missing values, the first at %s",
            *((~kept).sum(), len(kept), table.place(row)),
        )
    return kept


def matrix(blocks: Sequence[Block], rows: np.ndarray) -> np.ndarray:
    """Some rows of the features as float32 `[n, D]`, with categories one-hot encoded."""
    widths = [len(b.categories) if b.categories else b.values[0].size for b in blocks]
    limits.check_memory(
        f"{len(rows):,} rows of {sum(widths):,} features", 4 * len(rows) * sum(widths)
    )
    x = np.zeros((len(rows), sum(widths)), np.float32)
    for block, start, width in zip(blocks, np.cumsum([0, *widths]), widths, strict=False):
        if block.categories:
            x[np.arange(len(rows)), start + block.values[rows]] = 1
        else:
            x[:, start : start + width] = block.values[rows].reshape(len(rows), width)
    return x


def locate(tables: Sequence[Table], row: int) -> tuple[Table, int]:
    """The table and its row for a row of a `Block`."""
    first = len(tables[0])
    return (tables[0], row) if row < first else (tables[1], row - first)
