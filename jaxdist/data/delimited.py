"""Splits CSV and TSV files into columns of text, and keeps the line number of every row.

pyarrow does the parsing. This module finds the encoding, the separator and the header, and checks
the quotes, because pyarrow reads everything after an unclosed quote as one field.
"""

import csv
import io
import itertools
import logging
import re
import unicodedata
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv

from jaxdist.data import containers

log = logging.getLogger(__name__)

SEPARATORS = ",;\t|"
HEAD = 100
"""The header must be within this many lines of the start of the file."""

_BLOCK = 2**26  # bytes that pyarrow parses at a time, and so the limit for one row


class Fields(NamedTuple):
    """The names and the text of a file's columns, the line of each row, and the separator."""

    names: list[str]
    columns: list[pa.ChunkedArray]
    lines: np.ndarray
    separator: str


def folded(name: str) -> str:
    """A name without differences of letter case, spacing and Unicode form."""
    return " ".join(unicodedata.normalize("NFKC", name).casefold().split())


def to_utf8(file: Path, data: bytes, encoding: str | None) -> bytes:
    """The text of a file as UTF-8 without a byte-order mark, with every line ended by LF.

    Raises:
        ValueError: if the bytes are not text in the given or detected encoding.
    """
    encoding = encoding or _encoding(file, data)
    if encoding != "utf-8" or not data.isascii():
        try:
            data = data.decode(encoding).removeprefix("\ufeff").encode()
        except LookupError:
            raise ValueError(f"encoding={encoding!r} is not a known text encoding") from None
        except UnicodeDecodeError as error:
            line = len((data[: error.start].decode(encoding, "replace") + ".").splitlines())
            raise ValueError(
                f"{file}:{line}: byte {data[error.start]:#x} is not valid {encoding}; save the "
                f"file as UTF-8, or set `encoding`"
            ) from None
    data = data.replace(b"\r\n", b"\n").replace(b"\r", b"\n").removesuffix(b"\x1a")
    if (at := data.find(b"\0")) >= 0:
        line = 1 + data.count(b"\n", 0, at)
        raise ValueError(f"{file}:{line}: found a NUL byte; the file is binary or damaged")
    return data if data.endswith(b"\n") else data + b"\n"


def split(file: Path, data: bytes, key: str, names: Sequence[str], *, pad: bool) -> Fields:
    """Splits the result of `to_utf8` into columns, leaving out blank rows.

    Args:
        file: the path, for messages.
        data: the text.
        key: the name of a column. The first row that contains it is the header.
        names: the column names of a file that has no header.
        pad: whether a row may differ from the header in empty fields at its end, with a warning.

    Raises:
        ValueError: if there is no header, a quote is not closed or a row has the wrong length.
    """
    head = [line.decode() for line in itertools.islice(io.BytesIO(data), HEAD + 2)]
    separator, header, skip = _header(file, head, key, names)
    first = next(filter(any, (_record(head, i, separator)[0] for i in range(skip, len(head)))), [])
    width = len(header)
    if len(first) > width and not any(first[width:]):  # a separator ends every row
        width = len(first)
    elif first and not any(header[len(first) :]):  # a separator ends the header alone
        header = header[: len(first)]
        width = len(header)
    body, lines = _check_quotes(file, data[len("".join(head[:skip]).encode()) :], separator, skip)
    table, lines = _parse(file, body, lines, separator, width, pad=pad)
    for column in table.columns[len(header) :]:
        if (row := pc.index(_is_blank(column), False).as_py()) >= 0:
            raise ValueError(
                f"{file}:{lines[row]}: {column[row].as_py()!r} is beyond the {len(header)} columns "
                f"that the header names"
            )
    return Fields(header, table.columns[: len(header)], lines, separator)


def _encoding(file: Path, data: bytes) -> str:
    start = data[: containers.HEAD]
    if wide := containers.wide_encoding(start):
        return wide
    if data.isascii() or b"\0" in start or not data.decode("utf-8", "ignore").isascii():
        return "utf-8"  # also for a mixture of encodings, which then fails at its line
    log.warning("%s is not UTF-8 and is read as Windows-1252; set `encoding` to change that", file)
    return "cp1252"


def _record(head: list[str], start: int, separator: str) -> tuple[list[str], int]:
    """The fields of the row that starts at a line, and the index of the line after it."""
    reader = csv.reader(head[start:], delimiter=separator, skipinitialspace=True)
    try:
        fields = next(reader, [])
    except csv.Error:
        fields = []
    return [field.strip() for field in fields], start + reader.line_num


def _header(
    file: Path, head: list[str], key: str, names: Sequence[str]
) -> tuple[str, list[str], int]:
    """The separator, the column names and the number of lines above the first data row."""
    declared = re.fullmatch(r'"?sep=([\t -~])"?[,;\t]*\n', head[0], re.IGNORECASE)
    separators = declared[1] if declared else SEPARATORS
    filled = [i for i in range(bool(declared), len(head)) if head[i].strip(f'{separators}" \n')]
    if not filled:
        raise ValueError(f"{file} is empty")
    if names:
        for separator in separators:
            if len(_record(head, filled[0], separator)[0]) == len(names):
                return separator, list(names), filled[0]
        raise ValueError(
            f"{file}:{filled[0] + 1}: the row does not have the {len(names)} fields of `names`"
        )
    for start in filled[:HEAD]:
        found = []
        for separator in separators:
            fields, end = _record(head, start, separator)
            if len(fields) > 1 and end <= HEAD:
                fields[0] = fields[0].removeprefix("# ")  # as numpy.savetxt writes a header
                if folded(key) in map(folded, fields):
                    fits = len(_record(head, end, separator)[0]) == len(fields)
                    found.append(((fits, len(fields)), separator, fields, end))
        if found:
            _, separator, fields, end = max(found)
            _check_titles(file, head, [i for i in filled if i < start], separator, len(fields))
            return separator, fields, end
    rows = (_record(head, i, separator)[0] for i in filled[:10] for separator in separators)
    widest = max(rows, key=lambda fields: sum(map(bool, fields)))
    shown = ", ".join(name[:40] for name in widest[:20]) + ", ..." * (len(widest) > 20)
    raise ValueError(
        f"{file} has no column {key!r}; found {shown}. Expected a header row and two or more "
        f"columns, separated by commas, semicolons, tabs or |"
    )


def _check_titles(
    file: Path, head: list[str], titles: list[int], separator: str, width: int
) -> None:
    """Reports the lines above the header, and refuses those that look like data."""
    for i in titles:
        fields = _record(head, i, separator)[0]
        numbers = sum(bool(re.fullmatch(r"[-+]?[\d.,]+", field)) for field in fields)
        if sum(map(bool, fields)) == width and 2 * numbers > width:
            raise ValueError(f"{file}:{i + 1}: a row of data stands above the header")
    if titles:
        text = head[titles[0]].strip()[:60]
        log.warning("%s: skipped %d line(s) above the header, from %r", file, len(titles), text)


def _check_quotes(file: Path, body: bytes, separator: str, skip: int) -> tuple[bytes, np.ndarray]:
    """The rows without spaces around quoted fields, and the line on which each row starts."""
    lines = np.arange(skip + 1, skip + 1 + body.count(b"\n"))
    end = rf"\x{ord(separator):02x}\n"
    regular = rf'\A(?:(?:"(?:[^"\n]|"")*"|[^"{end}]*)[{end}])*\z'
    if b'"' not in body:
        return body, lines
    if pc.match_substring_regex(pa.scalar(body, pa.large_binary()), regular).as_py():
        return body, lines
    starts_row = np.ones(len(lines), bool)
    mark = separator.encode()
    width = body[: body.find(b"\n")].count(mark)
    line, counted, suspects = 0, 0, []

    def checked(match: re.Match[bytes]) -> bytes:
        nonlocal line, counted
        field, closed = match[1], match[2] and body[match.end()] in mark + b"\n"
        if closed and b"\n" not in field:
            return field
        line, counted = line + body.count(b"\n", counted, match.start()), match.start()
        if not closed:
            raise ValueError(
                f"{file}:{lines[line]}: the quote that opens {field[:30].decode(errors='ignore')!r}"
                f" is not closed at the end of a field; write a quote inside a field twice"
            )
        starts_row[line + 1 : line + 1 + field.count(b"\n")] = False
        if field.count(mark) == width * field.count(b"\n"):
            suspects.append(lines[line])
        return field

    spaces = "" if separator == " " else " *"
    quoted = rf'(?<![^{end}]){spaces}("[^"]*(?:""[^"]*)*("?)){spaces}'
    cleaned = re.sub(quoted.encode(), checked, body)
    if suspects:
        log.warning(
            "%s:%d: a quoted field spans lines that look like rows; check for stray quotes",
            *(file, suspects[0]),
        )
    return cleaned, lines[starts_row]


def _parse(
    file: Path, body: bytes, lines: np.ndarray, separator: str, width: int, *, pad: bool
) -> tuple[pa.Table, np.ndarray]:
    """The rows that are not blank, and their lines."""
    schema = pa.schema([(str(i), pa.string()) for i in range(width)])
    regular = np.ones(len(lines), bool)
    padded: dict[int, dict[str, str]] = {}
    errors = []

    def irregular(row: pyarrow.csv.InvalidRow) -> str:
        regular[row.number - 1] = False
        if not row.text.strip(f'{separator}" \t\xa0'):
            return "skip"
        fields = _record([row.text], 0, separator)[0]
        if pad and fields and not any(fields[width:]):
            padded[lines[row.number - 1]] = dict(
                zip(schema.names, fields + [""] * width, strict=False)
            )
            return "skip"
        hint = f"; quote values that contain {separator!r}" * (row.actual_columns > width)
        errors.append(
            f"{file}:{lines[row.number - 1]}: expected {width} fields but found "
            f"{row.actual_columns} in {row.text[:60]!r}{hint}"
        )
        return "error"

    if not body:
        return schema.empty_table(), lines
    try:
        table = pyarrow.csv.read_csv(
            pa.BufferReader(body),
            pyarrow.csv.ReadOptions(
                column_names=schema.names, use_threads=False, block_size=_BLOCK
            ),
            pyarrow.csv.ParseOptions(
                delimiter=separator,
                newlines_in_values=True,
                ignore_empty_lines=False,
                invalid_row_handler=irregular,
            ),
            pyarrow.csv.ConvertOptions(column_types=schema),
        )
    except pa.ArrowInvalid as error:
        raise ValueError(errors[0] if errors else f"{file} cannot be read: {error}") from None
    lines = lines[regular]
    if padded:
        log.warning(
            "%s:%d: %d row(s) do not have %d fields; absent fields at the end count as missing",
            *(file, min(padded), len(padded), width),
        )
        lines = np.concatenate([lines, list(padded)])
        table = pa.concat_tables([table, pa.Table.from_pylist(list(padded.values()), schema)])
        table, lines = table.take(np.argsort(lines)), np.sort(lines)
    blank = np.ones(len(lines), bool)
    for column in table.columns:
        blank &= _is_blank(column).to_numpy()
        if not blank.any():
            return table, lines
    return table.filter(~blank), lines[~blank]


def _is_blank(column: pa.ChunkedArray) -> pa.ChunkedArray:
    return pc.equal(pc.utf8_trim_whitespace(column), "")
