"""A text corpus as bytes: plain text, JSON Lines or Parquet, possibly compressed."""

import codecs
import io
import json
import logging
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Literal

import numpy as np

from jaxdist.checks import check_choice, check_fraction, check_integer, local_path
from jaxdist.data.bundled import python_reference
from jaxdist.data.containers import (
    HEAD,
    container,
    decompressed,
    head_of,
    wide_encoding,
)
from jaxdist.data.sources import Dataset, TokenSource

log = logging.getLogger(__name__)

MAX_DECODED = 2**31
"""The most bytes of text that are decompressed or decoded into memory."""

SEPARATOR = b"\n\n"
"""Follows each document of a JSON Lines or Parquet file."""

_MAPPED_FROM = 2**26  # a smaller file is read, so that editing it cannot disturb a run
_BLOCK = 2**20
_RECORD = re.compile(r'\s*\{\s*"(?:[^"\\\n]|\\.)*"\s*:')
_ARRAY = re.compile(r'\s*\[\s*(\{\s*"|"(?:[^"\\\n]|\\.)*"\s*,\s*")')
_AS_BYTES = "format='raw' trains on the file's bytes"


def text(
    *,
    path: str | None = None,
    length: int = 128,
    test_fraction: float = 0.1,
    stride: int | None = None,
    vocabulary: int = 256,
    field: str = "text",
    format: Literal["auto", "raw"] = "auto",
) -> Dataset:
    """The bytes of a text, cut into sequences for next-byte prediction.

    The file holds plain text, or documents as JSON Lines or Parquet, which are joined with blank
    lines. Text and JSON Lines may be compressed with gzip, bzip2, xz or Zstandard. UTF-16 and
    UTF-32 are converted to UTF-8 and a byte-order mark is dropped; other encodings and line ends
    are kept. Without a file, the text is the reference manual that Python's `help()` shows, about
    460,000 bytes of English that differ between versions of Python.

    The end of the text is the test part. Each part is cut into windows that overlap by one byte, so
    that each byte but the first is predicted once (without a stride); what does not fill a window
    is dropped.

    Args:
        path: text, JSON Lines or Parquet file to train on; None uses the Python language reference.
        length: bytes per sequence, T.
        test_fraction: fraction of the text held out for testing, between 0 and 1.
        stride: bytes between the starts of consecutive training sequences; None uses `length`. A
            smaller stride gives more, overlapping sequences.
        vocabulary: vocabulary size, at least 256. A larger value gives the model the shapes it
            would have with a tokenizer of that size.
        field: key or column with a document's text, in JSON Lines and Parquet.
        format: "auto" recognises the file's format by its content; "raw" takes its bytes as they
            are.

    Raises:
        ValueError: if the file is missing, damaged, in another format, or too short for a sequence
            in each part; if it decodes to more than 2 GiB; or if an option is out of range.
    """
    check_integer("vocabulary", vocabulary, 256)
    check_integer("length", length, 1)
    if stride is not None:
        check_integer("stride", stride, 1, length, ", the length")
    check_fraction("test_fraction", test_fraction, "(0, 1)")
    check_choice("format", format, ("auto", "raw"))
    if path is None:
        data = np.frombuffer(python_reference(), np.uint8)
    else:
        file, path = local_path("path", path), os.fspath(path)
        if not file.is_file():
            raise ValueError(f"path={path!r} is not a file: allowed is a file of text")
        data = _stored(file) if format == "raw" else read_text(file, field)
    parts = np.split(data, [len(data) - round(test_fraction * len(data))])
    if min(map(len, parts)) <= length:
        raise ValueError(
            f"path={path!r} holds {len(data)} bytes: allowed are files with more than "
            f"length={length} bytes in each part (test_fraction={test_fraction})"
        )
    windows = [np.lib.stride_tricks.sliding_window_view(part, length + 1) for part in parts]
    train, test = TokenSource(windows[0][:: stride or length]), TokenSource(windows[1][::length])
    return Dataset(train, test, (length,), vocabulary, bytes_per_token=1.0)


def read_text(file: Path, field: str) -> np.ndarray:
    """The text in a file, uint8 `[N]`. A large plain file is memory-mapped instead of read."""
    kind = container(head_of(file))
    if kind == "Parquet":
        return _joined(file, _parquet_documents(file, field))
    with decompressed(file) as stream:
        head = stream.peek(HEAD)[:HEAD]
        wide = wide_encoding(head)
        start = head.decode(wide or "utf-8-sig", "ignore")
        if _ARRAY.match(start):
            raise ValueError(
                f"{file} is a JSON array: convert it to JSON Lines, one object per line "
                f"({_AS_BYTES})"
            )
        if _is_json_lines(start):
            lines = io.TextIOWrapper(stream, wide or "utf-8-sig", errors="surrogateescape")
            with lines:
                return _joined(file, _json_documents(file, lines, field))
        if wide:
            decoded = codecs.iterdecode(iter(lambda: stream.read(_BLOCK), b""), wide)
            return _joined(file, (piece.encode() for piece in decoded))
        if b"\0" in head:
            log.warning("%s holds NUL bytes, so it may not be text; token ids need tokens()", file)
        mark = len(codecs.BOM_UTF8) * head.startswith(codecs.BOM_UTF8)
        if kind is None:
            return _stored(file)[mark:]
        return _joined(file, iter(lambda: stream.read(_BLOCK), b""))[mark:]


def _is_json_lines(start: str) -> bool:
    """Whether a text starts with a JSON object, or half of its first lines do."""
    lines = [line for line in start.splitlines() if line.strip()]
    records = sum(bool(_RECORD.match(line)) for line in lines)
    return bool(_RECORD.match(start)) or 2 * records >= len(lines) > 0


def _stored(file: Path) -> np.ndarray:
    if file.stat().st_size < _MAPPED_FROM:
        return np.fromfile(file, np.uint8)
    return np.asarray(np.memmap(file, np.uint8, mode="r"))


def _joined(file: Path, pieces: Iterator[bytes]) -> np.ndarray:
    def check(size: int) -> None:
        if size > MAX_DECODED:
            raise ValueError(
                f"{file} exceeds the limit of {MAX_DECODED:,} bytes for text that is decoded in "
                f"memory: write its text to a plain UTF-8 file, which may have any size"
            )

    check(file.stat().st_size)
    whole = bytearray()
    for piece in pieces:
        whole += piece
        check(len(whole))
    return np.frombuffer(whole, np.uint8)


def _json_documents(file: Path, lines: io.TextIOWrapper, field: str) -> Iterator[bytes]:
    for number, line in enumerate(iter(lambda: lines.readline(MAX_DECODED), ""), 1):
        if not (line := line.lstrip("\ufeff").strip()):
            continue
        try:
            record = json.loads(line)
        except (ValueError, RecursionError) as error:
            raise ValueError(
                f"{file}:{number} is {line[:60]!r}: JSON Lines needs one complete object per line "
                f"({getattr(error, 'msg', error)}; {_AS_BYTES})"
            ) from None
        if not isinstance(record, dict) or field not in record:
            found = f"the keys {[*record][:12]}" if isinstance(record, dict) else "no object"
            raise ValueError(
                f"{file}:{number} has {found}: field={field!r} must name the key of the text "
                f"({_AS_BYTES})"
            )
        yield _document(f"{file}:{number}", field, record[field])


def _parquet_documents(file: Path, field: str) -> Iterator[bytes]:
    import pyarrow
    import pyarrow.parquet

    with file.open("rb") as stream:
        try:
            table = pyarrow.parquet.ParquetFile(stream)
            if field not in (names := table.schema_arrow.names):
                raise ValueError(
                    f"{file} has the columns {names[:12]}: field={field!r} must name the column of "
                    f"the text"
                )
            batches = table.iter_batches(1024, columns=[field], use_threads=False)
            values = (value for batch in batches for value in batch.column(0).to_pylist())
            for number, value in enumerate(values, 1):
                yield _document(f"{file}, row {number}", field, value)
        except (pyarrow.ArrowException, OSError) as error:
            raise ValueError(f"{file} cannot be read as Parquet: {error}") from error


def _document(where: str, field: str, value: Any) -> bytes:
    if not isinstance(value, str):
        raise ValueError(f"{where}: {field!r} is {value!r:.60}, expected a string")
    try:
        return value.encode() + SEPARATOR
    except UnicodeEncodeError as error:
        raise ValueError(
            f"{where}: {field!r} is not valid Unicode at character {error.start + 1}; save the "
            f"file as UTF-8"
        ) from None
