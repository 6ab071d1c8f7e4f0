"""Recognises a file's format by its content, and opens compressed or encoded text."""

import bz2
import codecs
import contextlib
import gzip
import io
import lzma
import re
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, TextIO

HEAD = 4096
"""Bytes at the start of a file from which its format and encoding are recognised."""

COMPRESSIONS = ("gzip", "bzip2", "xz", "Zstandard")

_SIGNATURES = {
    "gzip": rb"\x1f\x8b\x08[\x00-\x1f]",
    "bzip2": rb"BZh[1-9](1AY&SY|\x17rE8P\x90)",
    "xz": rb"\xfd7zXZ\x00",
    "Zstandard": rb"\x28\xb5\x2f\xfd",
    "LZ4": rb"\x04\x22\x4d\x18",
    "Parquet": rb"PAR1[\x00-\x1f]",
    "Arrow": rb"ARROW1\x00\x00|\xff\xff\xff\xff..\x00\x00\x10\x00\x00\x00",
    "NumPy": rb"\x93NUMPY",
    "zip (.zip, .npz, .pt, .docx or .xlsx)": rb"PK\x03\x04",
    "tar": rb".{257}ustar(\x0000|  \x00)",
    "7z": rb"7z\xbc\xaf\x27\x1c",
    "RAR": rb"Rar!\x1a\x07",
    "PDF": rb"%PDF-\d",
    "Microsoft Office": rb"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1",
    "HDF5": rb"\x89HDF\r\n",
    "SQLite": rb"SQLite format 3\x00",
    "safetensors": rb'.{3}\x00{5}\{"',
    "pickle": rb"\x80[\x04\x05]\x95.{4}\x00{4}",
    "Git LFS pointer": rb"version https://git-lfs",
}

# UTF-32 comes first, because its little-endian mark starts with UTF-16's.
_MARKS = {
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}


def head_of(file: Path) -> bytes:
    """The first `HEAD` bytes of a file."""
    with file.open("rb") as stream:
        return stream.read(HEAD)


def container(head: bytes) -> str | None:
    """The name of the format of a file that starts with `head`; None if it has no signature.

    Example:
        >>> container(gzip.compress(b"words")), container(b"words")
        ('gzip', None)
    """
    matches = (name for name, start in _SIGNATURES.items() if re.match(start, head, re.DOTALL))
    return next(matches, None)


def wide_encoding(head: bytes) -> str | None:
    """The codec of UTF-16 or UTF-32 text that starts with `head`; None for any other content.

    UTF-16 without a byte-order mark is recognised if it is mostly printable ASCII.

    Example:
        >>> wide_encoding("two words".encode("utf-16-be")), wide_encoding(b"two words")
        ('utf-16-be', None)
    """
    for mark, codec in _MARKS.items():
        if head.startswith(mark):
            return codec
    for codec in ("utf-16-le", "utf-16-be"):
        decoded = head.decode(codec, "ignore")
        printable = len(re.findall(r"[ -~\t\r\n]", decoded))
        if 2 * printable > len(decoded) and not re.search(r"[\x00-\x08]", decoded):
            return codec
    return None


@contextlib.contextmanager
def decompressed(
    file: Path, opened: io.BufferedReader | None = None
) -> Iterator[io.BufferedReader]:
    """A file's content, decompressed while it is read if the file is in one of `COMPRESSIONS`.

    Args:
        file: the file.
        opened: the file, if the caller has opened it to follow the progress.

    Raises:
        ValueError: if the content is damaged, or is in another container format.
    """
    kind = container(head_of(file))
    with (
        opened or file.open("rb") as stored,
        naming_damage(file),
        io.BufferedReader(_decompressor(kind, stored), 16 * HEAD) as stream,
    ):
        if inner := container(stream.peek(HEAD)[:HEAD]):
            inside = f" compressed with {kind}" if kind in COMPRESSIONS else ""
            raise ValueError(
                f"{file} is a {inner} file{inside}, not text: extract or convert it first"
            )
        yield stream


@contextlib.contextmanager
def naming_damage(file: Path) -> Iterator[None]:
    """Turns an error of reading, decompressing or decoding into a `ValueError` about the file."""
    try:
        yield
    except (OSError, EOFError, zlib.error, lzma.LZMAError, UnicodeError) as error:
        raise ValueError(f"{file} is damaged or incomplete: {error}") from error


@contextlib.contextmanager
def text_lines(file: Path) -> Iterator[TextIO]:
    """The lines of a possibly compressed text file, in UTF-8, UTF-16 or UTF-32, with any line end.

    Bytes that are invalid in the encoding become U+FFFD.

    Raises:
        ValueError: as `decompressed`.
    """
    with decompressed(file) as stream:
        codec = wide_encoding(stream.peek(HEAD)[:HEAD]) or "utf-8-sig"
        with io.TextIOWrapper(stream, codec, errors="replace") as lines:
            yield lines


def _decompressor(kind: str | None, stored: io.BufferedReader) -> Any:
    if kind == "gzip":
        return gzip.GzipFile(fileobj=stored)
    if kind == "bzip2":
        return bz2.BZ2File(stored)
    if kind == "xz":
        return lzma.LZMAFile(stored)
    if kind == "Zstandard":
        import pyarrow

        return pyarrow.CompressedInputStream(stored, "zstd")
    return stored
