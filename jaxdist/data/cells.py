"""Converts the columns of a table to numbers, categories or pixels."""

import contextlib
import re
import unicodedata
from collections.abc import Sequence
from decimal import Decimal

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from jaxdist.data.delimited import folded
from jaxdist.data.table_file import Table

MISSING = (
    *("", "?", "NA", "na", "N/A", "n/a", "<NA>", "NaN", "nan", "NAN", "NULL", "null", r"\N"),
    *("#N/A", "#DIV/0!", "#NAME?", "#NULL!", "#NUM!", "#REF!", "#VALUE!"),
)
"""The cells that stand for a missing value."""

LARGEST = 1e38
"""The largest magnitude of a number, so that the difference of two is finite in float32."""

_SPACES = " \xa0\u202f\u2009'\u2019"  # thousands separators that cannot be decimal marks
_OTHER = {".": ",", ",": "."}
_NUMBER = {
    mark: rf"^[+-]?(?:(?:\d+|[1-9]\d{{0,2}}(?:[{other}{_SPACES}]\d{{3}})+)(?:[{mark}]\d*)?"
    rf"|[{mark}]\d+)(?:[eE][+-]?\d+)?$"
    for mark, other in _OTHER.items()
}
_AMBIGUOUS = r"^[+-]?[1-9]\d{0,2}[.,]\d{3}$"
_CHUNK = 1024  # rows of pixels converted at a time


def is_text(table: Table, name: str) -> bool:
    """Whether a column holds words, and nothing that looks like a number, an amount or a date."""
    column = table[name]
    if isinstance(column, np.ndarray) or not _is_string(column):
        return False
    if re.match(r"\s*[-+.]?\d", _first_cell(table, name)):
        return False
    values = pc.unique(_cells(table, name)).drop_null()
    return len(values) > 0 and not _has_digits(values)


def numbers(table: Table, name: str, hint: str = "") -> np.ndarray:
    """A column as numbers, `[N]` or `[N, ...]`, with NaN where a value is missing.

    Args:
        table: the table.
        name: the column.
        hint: advice appended to the error for a cell that is not a number.

    Raises:
        ValueError: if a cell is not a number, is ambiguous, or is too large for float32.
    """
    column = table[name]
    if isinstance(column, np.ndarray):
        values = column
    elif _is_numeric(column.type):
        values = column.cast(pa.float64(), safe=False).to_numpy()
    elif hasattr(column.type, "value_type") and _is_numeric(column.type.value_type):
        _check_lengths(table, name, pc.list_value_length(column).fill_null(0).to_numpy())
        values = pc.list_flatten(column).to_numpy().reshape(len(table), -1)
    else:
        values = _parsed(table, name, hint)
    if values.dtype.kind not in "biuf" or not values.size:
        raise ValueError(
            f"{table.file}: {name!r} is {values.dtype} {list(values.shape)}; expected real numbers"
        )
    if values.dtype.kind == "f":
        large = (np.abs(values) > np.float64(LARGEST)).reshape(len(table), -1).any(1)
        if large.any():
            table.refuse(name, large.argmax(), f"expected finite numbers up to {LARGEST:g}")
    return values


def pixels(table: Table, name: str) -> np.ndarray:
    """A column whose cells are integers from 0 to 255 separated by spaces, as uint8 `[N, D]`.

    Raises:
        ValueError: if a cell holds anything else, or the cells differ in length.
    """
    cells = _cells(table, name).fill_null("")
    byte = r"(?:25[0-5]|2[0-4]\d|[01]?\d?\d)"
    if (row := _first_mismatch(cells, rf"^{byte}(?: +{byte})*$")) >= 0:
        table.refuse(name, row, "expected integers from 0 to 255, separated by spaces")
    values, lengths = [], []
    for start in range(0, len(cells), _CHUNK):
        words = pc.ascii_split_whitespace(cells[start : start + _CHUNK])
        lengths.append(pc.list_value_length(words).to_numpy())
        values.append(pc.list_flatten(words).cast(pa.uint8()).to_numpy())
    _check_lengths(table, name, np.concatenate(lengths))
    return np.concatenate(values).reshape(len(table), -1)


def has_pixels(table: Table, name: str) -> bool:
    """Whether the first cell of a column is a list of nine or more integers, as in FER2013."""
    column = table[name]
    if isinstance(column, np.ndarray) or not _is_string(column):
        return False
    return bool(re.match(r"\s*(\d+ +){8}\d", _first_cell(table, name)))


def categories(
    tables: Sequence[Table], name: str, *, verbatim: bool = False
) -> tuple[list[str], list[np.ndarray]]:
    """The distinct values of a column in several tables, and each row's index among them.

    Spaces around a value, its Unicode composition and the zeros of "1.0" are not significant.
    Values that differ only in ways that might be significant, as "glad" and "Glad", are an error.

    Args:
        tables: tables that all have the column.
        name: the column.
        verbatim: take every distinct non-empty text as a value of its own, "NA" included.

    Returns:
        The values, sorted as text, and for each table int32 `[N]`, with -1 for a missing value.

    Raises:
        ValueError: if two values look like spellings of one, or a value spans several lines.
    """
    seen: dict[str | Decimal, tuple[str, Table, int]] = {}
    encoded = []
    for table in tables:
        text = _text(table, name).fill_null("")
        distinct = pc.unique(text)
        codes = pc.index_in(text, distinct).to_numpy()
        values = [cell if verbatim else _canonical(cell) for cell in distinct.to_pylist()]
        encoded.append((values, codes))
        if verbatim:
            continue
        advice = f"correct the file, or set verbatim=({name!r},) to take the values as written"
        for value, row in zip(values, np.unique(codes, return_index=True)[1], strict=True):
            if "\n" in value:
                table.refuse(name, row, f"a stray quote may have joined several rows; {advice}")
            if value == name and _repeats_header(table, row):
                table.refuse(name, row, "the row repeats the header; delete it")
            if value:
                other, where, at = seen.setdefault(likeness(value), (value, table, row))
                if other != value:
                    cause = f"looks like another spelling of {other!r} ({where.place(at)})"
                    table.refuse(name, row, f"{cause}; {advice}")
    names = sorted({value for values, _ in encoded for value in values} - {""})
    index = {value: i for i, value in enumerate(names)} | {"": -1}
    return names, [np.array([index[v] for v in values], np.int32)[at] for values, at in encoded]


def as_number(text: str) -> Decimal | None:
    """The number that a category spells with either decimal mark; None if it is not a number."""
    if re.fullmatch(r"[+-]?(\d+[.,]?\d*|[.,]\d+)([eE][+-]?\d{1,2})?", text, re.ASCII):
        return Decimal(text.replace(",", "."))
    return None


def texts(table: Table, name: str) -> list[str]:
    """The cells of a column exactly as they are written."""
    return _text(table, name).fill_null("").to_pylist()


def marked_missing(table: Table, name: str) -> np.ndarray:
    """The rows in which a word such as "NA", rather than an empty cell, marks a missing value."""
    text = pc.utf8_trim_whitespace(_text(table, name))
    return np.flatnonzero(pc.is_in(text, pa.array(MISSING[1:])).to_numpy())


def _canonical(cell: str) -> str:
    """The standard spelling of a category; "" if it is missing."""
    text = unicodedata.normalize("NFC", cell).strip()
    number = as_number(text)
    if number is None:
        return "" if text in MISSING else text
    # "007" may be a code, and "1.000" may be a thousand
    if number == int(number) and not re.match(rf"[+-]?\d+$|0\d|{_AMBIGUOUS}", text):
        return str(int(number))
    return text


def likeness(value: str) -> str | Decimal:
    """What two spellings of one category have in common."""
    visible = "".join(each for each in folded(value) if unicodedata.category(each) != "Cf")
    number = as_number(visible.replace("\u2212", "-"))
    return visible.removesuffix(".") if number is None else number


def _is_string(column: pa.ChunkedArray) -> bool:
    return column.type in (pa.string(), pa.large_string(), pa.binary(), pa.large_binary())


def _is_numeric(kind: pa.DataType) -> bool:
    tests = pa.types.is_integer, pa.types.is_floating, pa.types.is_boolean, pa.types.is_decimal
    return any(test(kind) for test in tests)


def _first_cell(table: Table, name: str) -> str:
    return _text(table, name)[0].as_py() or ""


def _repeats_header(table: Table, row: int) -> bool:
    pairs = zip(table.names, table.columns, strict=True)
    cells = ((name, str(column[int(row)]).strip("\ufeff ")) for name, column in pairs)
    return all(cell == name for name, cell in cells if cell)


def _has_digits(values: pa.ChunkedArray) -> bool:
    """Whether a value has a digit that is not part of a word such as "Q1"."""
    found = pc.match_substring_regex(values, r"(?:^|[^\pL\pN_])\pN")
    return bool(pc.any(found).as_py())


def _text(table: Table, name: str) -> pa.ChunkedArray:
    """A column of single values as strings."""
    column = table[name]
    try:
        if isinstance(column, np.ndarray):
            column = pa.chunked_array([column.astype(column.dtype.newbyteorder("="))])
        return column.cast(pa.string())
    except pa.ArrowException:
        kind = list(column.shape) if isinstance(column, np.ndarray) else column.type
        raise ValueError(
            f"{table.file}: {name!r} is {kind}; expected one number or text for each row"
        ) from None


def _cells(table: Table, name: str) -> pa.ChunkedArray:
    """A column as trimmed strings, null where a value is missing."""
    text = pc.utf8_trim_whitespace(_text(table, name))
    return pc.if_else(pc.is_in(text, pa.array(MISSING)), None, text)


def _first_mismatch(cells: pa.ChunkedArray, pattern: str) -> int:
    """The first row whose cell is present and does not match; -1 if there is none."""
    return pc.index(pc.match_substring_regex(cells, pattern), False).as_py()


def _parsed(table: Table, name: str, hint: str) -> np.ndarray:
    """A column of text as float64."""
    if table.decimal != ",":
        with contextlib.suppress(pa.ArrowInvalid):
            text = _text(table, name)
            values = text.cast(pa.float64()).to_numpy()
            fractions = text.filter(pc.match_substring(text, "."))
            if not len(fractions) or not re.match(_AMBIGUOUS, fractions[0].as_py()):
                return values
    cells = pc.replace_substring(_cells(table, name), "\u2212", "-")
    wrong = {mark: _first_mismatch(cells, _NUMBER[mark]) for mark in table.decimal or ".,"}
    marks = [mark for mark, row in wrong.items() if row < 0]
    if not marks:
        mark = max(wrong, key=wrong.__getitem__)
        other = re.match(_NUMBER[_OTHER[mark]], cells[wrong[mark]].as_py(), re.ASCII)
        cause = f"expected a number with the decimal mark {mark!r}"
        table.refuse(name, wrong[mark], cause if other else f"expected a number{hint}")
    mark = marks[0] if len(marks) == 1 else _decimal_mark(table, name, cells)
    cells = pc.replace_substring_regex(cells, f"[{_OTHER[mark]}{_SPACES}]", "")
    return pc.replace_substring(cells, ",", ".").cast(pa.float64()).to_numpy()


def _decimal_mark(table: Table, name: str, cells: pa.ChunkedArray) -> str:
    """The decimal mark of a column that parses with both, taken from the other columns."""
    row = pc.index(pc.match_substring_regex(cells, _AMBIGUOUS), True).as_py()
    if row < 0:
        return "."
    if table.marks is None:
        table.marks = set()
        for column in table.columns:
            if not isinstance(column, np.ndarray) and column.type == pa.string():
                text = pc.utf8_trim_whitespace(column)
                text = text.filter(pc.invert(pc.is_in(text, pa.array(MISSING))))
                marks = {mark for mark in ".," if _first_mismatch(text, _NUMBER[mark]) < 0}
                table.marks |= marks if len(marks) == 1 else set()
    if len(table.marks) == 1:
        return min(table.marks)
    if table.marks or table.separator != "," or pc.any(pc.match_substring(cells, ",")).as_py():
        table.refuse(
            name, row, "the mark may separate decimals or thousands; set decimal='.' or decimal=','"
        )
    return "."


def _check_lengths(table: Table, name: str, lengths: np.ndarray) -> None:
    usual = np.bincount(lengths).argmax()
    if (wrong := np.flatnonzero(lengths != usual)).size:
        table.refuse(name, wrong[0], f"expected {usual} values but found {lengths[wrong[0]]}")
