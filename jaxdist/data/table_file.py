"""Reads a CSV, TSV, Parquet or `.npz` file as named columns; the content decides the format."""

import dataclasses
import logging
import unicodedata
import zipfile
from collections.abc import Sequence
from pathlib import Path
from typing import NoReturn, TypeAlias

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from jaxdist.data import containers, delimited, limits

log = logging.getLogger(__name__)

UNNAMED = "Unnamed: "
"""A column without a name is called this, followed by its position from 0, as in pandas."""

TEXT_OVERHEAD = 4
"""Parsing a text table takes at least this many times its size in memory."""

_TOTALS = ("total", "totals", "grand total", "sum", "summe", "gesamt")

Column: TypeAlias = pa.ChunkedArray | np.ndarray


@dataclasses.dataclass(eq=False)
class Table:
    """The columns of a file, not yet converted to numbers or categories.

    Attributes:
        file: the path, for messages.
        names: the name of each column.
        columns: Arrow arrays, or NumPy arrays `[N, ...]` for the numbers of a `.npz` archive.
        lines: the line on which each row of a text file starts; None for other formats.
        separator: the field separator of a text file; "" for other formats.
        decimal: the decimal mark of numbers written as text; None detects it.
        marks: the decimal marks that the columns show beyond doubt; None until they are needed.
    """

    file: Path
    names: list[str]
    columns: list[Column]
    lines: np.ndarray | None = None
    separator: str = ""
    decimal: str | None = None
    marks: set[str] | None = None

    def __post_init__(self) -> None:
        self.names = [
            unicodedata.normalize("NFC", name.strip()) or f"{UNNAMED}{i}"
            for i, name in enumerate(self.names)
        ]
        self._positions: dict[str, list[int]] = {}
        for i, name in enumerate(self.names):
            self._positions.setdefault(delimited.folded(name), []).append(i)

    def __len__(self) -> int:
        return len(self.columns[0]) if self.columns else 0

    def __contains__(self, name: str) -> bool:
        return delimited.folded(name) in self._positions

    def __getitem__(self, name: str) -> Column:
        return self.columns[self._position(name)]

    def find(self, name: str) -> str:
        """The name of a column as the file spells it; letter case matters only to break a tie.

        Raises:
            ValueError: if no column, or more than one, has this name.
        """
        return self.names[self._position(name)]

    def place(self, row: int) -> str:
        """Where a row is, as "FILE:LINE" or "FILE, row INDEX"."""
        return f"{self.file}, row {row}" if self.lines is None else f"{self.file}:{self.lines[row]}"

    def refuse(self, name: str, row: int | np.integer, cause: str) -> NoReturn:
        """Raises the ValueError for a cell: its file, line, column and value, and the cause."""
        cell = self[name][int(row)]
        text = str(cell.as_py() if isinstance(cell, pa.Scalar) else cell)
        shown = text if len(text) <= 60 else f"{text[:57]}..."
        raise ValueError(f"{self.place(int(row))}: {name}={shown!r}: {cause}")

    def _position(self, name: str) -> int:
        found = self._positions.get(delimited.folded(name), [])
        found = [i for i in found if self.names[i] == name] or found
        if len(found) > 1:
            raise ValueError(f"{self.file} has {len(found)} columns named {name!r}; rename them")
        if not found:
            shown = ", ".join(self.names[:20]) + ", ..." * (len(self.names) > 20)
            raise ValueError(f"{self.file} has no column {name!r}; found {shown}")
        return found[0]


def read_table(
    file: Path,
    key: str,
    *,
    names: Sequence[str] = (),
    encoding: str | None = None,
    decimal: str | None = None,
    pad: bool = False,
) -> Table:
    """Reads a table.

    Args:
        file: a local file: CSV or TSV (optionally compressed), Parquet or `.npz`.
        key: the name of a column that the table must have. It identifies a text file's header.
        names: the column names of a text file that has no header.
        encoding: the encoding of a text file; None detects it.
        decimal: the decimal mark of numbers written as text; None detects it.
        pad: whether rows of a text file may omit empty fields at their end, with a warning.

    Raises:
        ValueError: if the file is missing, malformed, too large, without rows or without `key`.
    """
    if not file.is_file():
        raise ValueError(f"{str(file)!r} is no file: expected a CSV, TSV, Parquet or .npz table")
    kind = containers.container(containers.head_of(file))
    if kind is None or kind in containers.COMPRESSIONS:
        text = delimited.to_utf8(file, limits.read_bytes(file, TEXT_OVERHEAD), encoding)
        table = Table(file, *delimited.split(file, text, key, names, pad=pad))
    elif kind != "Parquet" and not kind.startswith("zip"):
        _unsupported(file, f"in the format {kind}")
    elif names:
        raise ValueError(f"{file} names its own columns; `names` is only for text files")
    else:
        table = _parquet(file) if kind == "Parquet" else _archive(file, key)
    table.decimal = decimal
    table.find(key)
    if not len(table):
        raise ValueError(f"{file} has no rows of data")
    if table.lines is not None:
        _check_last_row(table)
    return table


def _check_last_row(table: Table) -> None:
    """Refuses the row of totals with which a spreadsheet may end."""
    first = pa.chunked_array(table.columns[0])
    last = first[-1].as_py()
    if (
        delimited.folded(last).rstrip(":") in _TOTALS
        and pc.index(first, last).as_py() == len(first) - 1
    ):
        raise ValueError(f"{table.place(-1)}: {last!r} looks like a row of totals; delete it")


def _unsupported(file: Path, kind: str) -> NoReturn:
    raise ValueError(f"{file} is {kind}; save the table as CSV (UTF-8), Parquet or .npz")


def _parquet(file: Path) -> Table:
    import pyarrow.parquet

    try:
        with file.open("rb") as stream:  # given a string, pyarrow may open a remote file system
            reader = pyarrow.parquet.ParquetFile(stream)
            groups = map(reader.metadata.row_group, range(reader.num_row_groups))
            chunks = (group.column(i) for group in groups for i in range(group.num_columns))
            size = sum(max(4 * c.num_values, c.total_uncompressed_size) for c in chunks)
            limits.check_memory(f"reading {file}", size)
            table = reader.read(use_threads=False)
    except (OSError, pa.ArrowException) as error:
        raise ValueError(f"{file} cannot be read as Parquet: {error}") from error
    columns = [
        column.cast(column.type.value_type) if pa.types.is_dictionary(column.type) else column
        for column in table.columns
    ]
    return Table(file, table.column_names, columns)


def _archive(file: Path, key: str) -> Table:
    arrays = limits.read_npz(file)
    if not arrays:
        with zipfile.ZipFile(file) as archive:
            is_sheet = {"[Content_Types].xml", "mimetype"} & set(archive.namelist())
        _unsupported(file, "an Excel or OpenDocument workbook" if is_sheet else "a zip archive")
    if {"x_train", "y_train", "x_test", "y_test"} <= arrays.keys():
        raise ValueError(f"{file} is already split; read it with npz(path={str(file)!r})")
    rows = np.shape(Table(file, list(arrays), list(arrays.values()))[key])[:1]
    columns: dict[str, Column] = {}
    for name, array in arrays.items():
        is_text = array.dtype.kind in "SU"
        if not array.ndim or (is_text and array.shape[:1] != rows):
            log.warning("%s: skipped %r, which does not have a value for each row", file, name)
        elif array.shape[:1] != rows:
            raise ValueError(f"{file}: {name!r} is {list(array.shape)}, but {key!r} is {[*rows]}")
        else:
            array = array.reshape(-1) if array.shape[1:] == (1,) else array
            as_text = is_text and array.ndim == 1
            columns[name] = pa.chunked_array([pa.array(array)]) if as_text else array
    return Table(file, list(columns), list(columns.values()))
