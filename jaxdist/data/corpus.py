"""A text corpus as bytes or documents: plain text, JSON Lines or Parquet, possibly compressed."""

import codecs
import dataclasses
import io
import itertools
import json
import logging
import os
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Literal, NamedTuple

import numpy as np

from jaxdist.checks import check_choice, check_fraction, check_integer, local_path
from jaxdist.data.bundled import python_reference
from jaxdist.data.containers import (
    HEAD,
    container,
    decompressed,
    head_of,
    naming_damage,
    wide_encoding,
)
from jaxdist.data.sources import Dataset, TokenSource
from jaxdist.data.token_shards import find_files, held_out_among, without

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
_AS_TEXT = "format='raw' reads the file as plain text"
_COMPRESSED = r"(\.(gz|bz2|xz|zst|zstd))?"
_TEXT_NAME = re.compile(rf"(?i)(?!readme\.).*\.(txt|text|md|jsonl?|ndjson|parquet){_COMPRESSED}")
_LINES_NAME = re.compile(rf"(?i).*\.(jsonl|ndjson){_COMPRESSED}")
_TABLE_NAME = re.compile(rf"(?i).*\.[ct]sv{_COMPRESSED}")
_NOT_TEXT = re.compile("[\0\ud800-\udfff]")  # invalid bytes are decoded to surrogates

_Records = Iterator[list[str]]
_Choice = Callable[
    [Collection[str]], dict[str, str]
]  # the fields to read, by option, of those there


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
    choose = lambda _: {"field": field}
    separated = lambda records: (each.encode() + SEPARATOR for (each,) in records)
    if kind == "Parquet":
        with file.open("rb") as stored:
            return _joined(file, separated(_parquet_records(file, stored, choose)))
    with decompressed(file) as stream:
        head = stream.peek(HEAD)[:HEAD]
        wide = wide_encoding(head)
        if _is_json_lines(file, head, _AS_BYTES):
            lines = io.TextIOWrapper(stream, wide or "utf-8-sig", errors="surrogateescape")
            with lines:
                return _joined(file, separated(_json_records(file, lines, choose, _AS_BYTES)))
        if wide:
            decoded = codecs.iterdecode(iter(lambda: stream.read(_BLOCK), b""), wide)
            return _joined(file, (piece.encode() for piece in decoded))
        if b"\0" in head:
            log.warning("%s holds NUL bytes, so it may not be text; token ids need tokens()", file)
        mark = len(codecs.BOM_UTF8) * head.startswith(codecs.BOM_UTF8)
        if kind is None:
            return _stored(file)[mark:]
        return _joined(file, iter(lambda: stream.read(_BLOCK), b""))[mark:]


class Document(NamedTuple):
    """A text in consecutive blocks, which must be consumed before the next document is read."""

    blocks: Iterable[str]
    prompt: str | None = None


@dataclasses.dataclass(frozen=True)
class Reading:
    """How files are divided into documents and tokenised: the options of `tokenized`."""

    field: str | None = None
    prompt_field: str = "prompt"
    completion_field: str = "completion"
    documents: str = "file"
    special_tokens: str = "parse"
    format: str = "auto"

    def __post_init__(self) -> None:
        check_choice("documents", self.documents, ("file", "paragraph", "line"))
        check_choice("special_tokens", self.special_tokens, ("parse", "text"))
        check_choice("format", self.format, ("auto", "raw"))
        if self.field is not None and self._names_prompts:
            raise ValueError("give either field, or prompt_field and completion_field")
        if self.prompt_field == self.completion_field:
            raise ValueError(f"prompt_field and completion_field are both {self.prompt_field!r}")

    @property
    def _names_prompts(self) -> bool:
        return (self.prompt_field, self.completion_field) != ("prompt", "completion")

    def fields(self, present: Collection[str]) -> dict[str, str]:
        """The keys to read, by option, from a file whose first record has the keys `present`."""
        pair = {"prompt_field": self.prompt_field, "completion_field": self.completion_field}
        found = sum(field in present for field in pair.values())
        paired = self._names_prompts or found == 2 or (found and "text" not in present)
        return pair if paired and self.field is None else {"field": self.field or "text"}


def find_texts(name: str, path: str, held_out: Sequence[Path] | None = None) -> list[Path]:
    """The text files of a path: one file, a glob pattern, or a folder with its subfolders.

    Args:
        name: of the argument, for errors.
        path: its value, local or a `gs://` address.
        held_out: for training data, the test files, which are left out.

    Raises:
        ValueError: if there is no such file.
    """
    files, is_folder = find_files(name, path)
    if is_folder:
        skipped = [file.name for file in files if not _TEXT_NAME.fullmatch(file.name)]
        if any(each.startswith("tokenized-0") for each in skipped):
            raise ValueError(
                f"{name}={path!r} holds token shards, but is not the complete output of jaxdist "
                f"tokenize: give that output's own folder, or repeat the interrupted command"
            )
        files = [file for file in files if _TEXT_NAME.fullmatch(file.name)]
        if files and skipped:
            log.warning(
                "Skipped %d files of %s, which a pattern can select: %s",
                *(len(skipped), path, ", ".join(skipped[:5]) + ", ..." * (len(skipped) > 5)),
            )
    if not files:
        raise ValueError(
            f"{name}={path!r} is not a file, a folder with .txt, .md, .jsonl or .parquet files, or "
            f"a pattern that matches files"
        )
    files = without(files, held_out or [])
    if marked := held_out_among(files):
        log.warning("%s=%r includes %s, whose name suggests held-out data", name, path, marked[0])
    return files


def read_documents(file: Path, stored: io.BufferedReader, reading: Reading) -> Iterator[Document]:
    """The documents of a file that are not blank, read as they are needed.

    Line ends in plain text become line feeds, and a byte-order mark is dropped.

    Args:
        file: plain text, JSON Lines or Parquet.
        stored: the file, opened in binary mode.
        reading: the options.

    Raises:
        ValueError: if the file is damaged, in another format, or lacks a field.
    """

    def documents(records: _Records) -> Iterator[Document]:
        for *prompt, body in records:
            if body.strip() or any(prompt):
                yield Document([body], *prompt)

    detect = reading.format == "auto"
    if detect and container(head_of(file)) == "Parquet":
        yield from documents(_parquet_records(file, stored, reading.fields))
        return
    with decompressed(file, stored) as stream:
        head = stream.peek(HEAD)[:HEAD]
        codec = wide_encoding(head) or "utf-8-sig"
        with io.TextIOWrapper(stream, codec, errors="surrogateescape") as lines:
            if detect and (
                _is_json_lines(file, head, _AS_TEXT) or _LINES_NAME.fullmatch(file.name)
            ):
                yield from documents(_json_records(file, lines, reading.fields, _AS_TEXT))
            elif detect and _TABLE_NAME.fullmatch(file.name):
                raise ValueError(
                    f"{file} is a table: convert it to JSON Lines or Parquet ({_AS_TEXT})"
                )
            else:
                yield from _plain_documents(file, lines, reading.documents)


def _plain_documents(file: Path, lines: io.TextIOWrapper, unit: str) -> Iterator[Document]:
    def checked(blocks: Iterable[str]) -> Iterator[str]:
        line = 1
        with naming_damage(file):  # a document's blocks are read outside `decompressed`
            for block in blocks:
                if bad := _NOT_TEXT.search(block):
                    line += block.count("\n", 0, bad.start())
                    if bad[0] == "\0":
                        raise ValueError(
                            f"{file}:{line} holds a NUL byte: remove it, or read binary token ids "
                            f"with the data set `tokens`"
                        )
                    raise ValueError(f"{file}:{line} is not UTF-8 text: save it as UTF-8")
                line += block.count("\n")
                yield block

    if unit == "file":
        blocks, start = checked(iter(lambda: lines.read(_BLOCK), "")), []
        for block in blocks:
            start.append(block)
            if not block.isspace():
                yield Document(itertools.chain(start, blocks))
        return
    for blank, group in itertools.groupby(checked(lines), str.isspace):
        if not blank:
            for each in group if unit == "line" else ["".join(group)]:
                yield Document([each.removesuffix("\n")])


def _is_json_lines(file: Path, head: bytes, raw: str) -> bool:
    """Whether a text starts with a JSON object, or half of its first lines do."""
    start = head.decode(wide_encoding(head) or "utf-8-sig", "ignore")
    if _ARRAY.match(start):
        raise ValueError(
            f"{file} is a JSON array: convert it to JSON Lines, one object per line ({raw})"
        )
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


def _json_records(file: Path, lines: io.TextIOWrapper, choose: _Choice, raw: str) -> _Records:
    fields = None
    for number, line in enumerate(iter(lambda: lines.readline(MAX_DECODED), ""), 1):
        if not (line := line.lstrip("\ufeff").strip()):
            continue
        try:
            record = json.loads(line)
        except (ValueError, RecursionError) as error:
            raise ValueError(
                f"{file}:{number} is {line[:60]!r}: JSON Lines needs one complete object per line "
                f"({getattr(error, 'msg', error)}; {raw})"
            ) from None
        keys = record if isinstance(record, dict) else {}
        fields = fields or choose(keys)
        for option, field in fields.items():
            if field not in keys:
                found = f"the keys {[*keys][:12]}" if keys is record else "no object"
                raise ValueError(
                    f"{file}:{number} has {found}: {option}={field!r} must name the key of the "
                    f"text ({raw})"
                )
        yield [_string(f"{file}:{number}", field, record[field]) for field in fields.values()]


def _parquet_records(file: Path, stream: io.BufferedReader, choose: _Choice) -> _Records:
    import pyarrow
    import pyarrow.parquet

    try:
        table = pyarrow.parquet.ParquetFile(stream, buffer_size=_BLOCK, pre_buffer=False)
        fields = choose(names := table.schema_arrow.names)
        for option, field in fields.items():
            if field not in names:
                raise ValueError(
                    f"{file} has the columns {names[:12]}: {option}={field!r} must name the column "
                    f"of the text"
                )
        batches = table.iter_batches(1024, columns=[*fields.values()], use_threads=False)
        for number, row in enumerate((row for batch in batches for row in batch.to_pylist()), 1):
            yield [_string(f"{file}, row {number}", field, row[field]) for field in fields.values()]
    except (pyarrow.ArrowException, OSError) as error:
        raise ValueError(f"{file} cannot be read as Parquet: {error}") from error


def _string(where: str, field: str, value: Any) -> str:
    if not isinstance(value, str):
        raise ValueError(f"{where}: {field!r} is {value!r:.60}, expected a string")
    try:
        value.encode()
    except UnicodeEncodeError as error:
        raise ValueError(
            f"{where}: {field!r} is not valid Unicode at character {error.start + 1}; save the "
            f"file as UTF-8"
        ) from None
    return value
