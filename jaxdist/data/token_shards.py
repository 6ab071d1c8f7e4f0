"""Finds token shards and reads their layout: raw ids, `.npy`, llm.c and Megatron files."""

import codecs
import dataclasses
import fnmatch
import glob
import io
import logging
import math
import os
import re
import struct
import tokenize
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

import numpy as np

from jaxdist import storage
from jaxdist.data.containers import HEAD, container

log = logging.getLogger(__name__)

ENDINGS = (".bin", ".npy")
"""Of the shards in a folder."""

_LLMC = {20240520: (1, "<u2"), 20240801: (7, "<u4")}  # magic number: version and type
_LLMC_HEADER = 1024
_MEGATRON = b"MMIDIDX\0\0"
_MEGATRON_HEADER = struct.Struct("<9sQBQQ")  # magic, version, type, sequences, documents + 1
_MEGATRON_TYPES = {1: "u1", 2: "i1", 3: "<i2", 4: "<i4", 5: "<i8", 8: "<u2"}
_BLOCKS = 8  # in a sample of a shard
_PROBE = 2**12  # values from which the width of raw ids is inferred
_AS_RAW = "format='raw' reads it as ids of `dtype` regardless"
_NPY_HEADER = 2**14  # more than NumPy accepts
_REQUESTS = 32  # to a bucket at a time
_HELD_OUT = re.compile(r"(?<![a-z])(val|valid|validation|test|dev|eval)(?![a-z])", re.IGNORECASE)

_Item = TypeVar("_Item")
_Result = TypeVar("_Result")


def for_each(read: Callable[[_Item], _Result], items: Sequence[_Item], file: Path) -> list[_Result]:
    """`read` of each item; concurrently if `file` is in a bucket, where requests mostly wait."""
    if len(items) < 2 or not storage.is_remote(file):
        return [read(item) for item in items]
    with ThreadPoolExecutor(_REQUESTS) as pool:
        return list(pool.map(read, items))


@dataclasses.dataclass(frozen=True)
class Shard:
    """Consecutive token ids in a file. It holds no open file, so there may be any number of shards.

    Attributes:
        file: the file, local or in a bucket.
        dtype: the type of an id, with its byte order.
        count: the number of ids.
        offset: the byte at which the first id starts.
    """

    file: Path
    dtype: np.dtype
    count: int
    offset: int = 0

    def read(self, spans: Iterable[tuple[int, int]]) -> list[np.ndarray]:
        """The ids of each span (start, stop).

        Raises:
            ValueError: if the file ends before a span does.
            OSError: if a bucket cannot deliver a span.
        """
        width, pieces = self.dtype.itemsize, []
        if storage.is_remote(self.file):
            ranges = [[self.offset + at * width for at in span] for span in spans]
            fetched = for_each(lambda each: storage.read_range(self.file, *each), ranges, self.file)
            return [np.frombuffer(each, self.dtype) for each in fetched]
        with self.file.open("rb") as stream:
            for start, stop in spans:
                stream.seek(self.offset + start * width)
                stored = stream.read((stop - start) * width)
                if len(stored) != (stop - start) * width:
                    raise ValueError(f"{self.file} ends before token {stop}: has it been changed?")
                pieces.append(np.frombuffer(stored, self.dtype))
        return pieces

    def sample(self, size: int) -> list[tuple[int, int]]:
        """Evenly spaced spans of about `size` ids in all; the whole shard if it is no larger."""
        if self.count <= size:
            return [(0, self.count)]
        block = max(size // _BLOCKS, 1)
        starts = (i * (self.count - block) // (_BLOCKS - 1) for i in range(_BLOCKS))
        return [(start, start + block) for start in starts]


def find_shards(name: str, path: str) -> list[Path]:
    """The files of a path: one file, a Megatron prefix, a folder or a glob pattern.

    They are in the order of their names, with numbers by value: `shard_2` precedes `shard_10`.

    Args:
        name: of the argument, for errors.
        path: its value, local or a `gs://` address.

    Raises:
        ValueError: if there is no such file.
    """
    files = _in_bucket(name, path) if storage.is_remote(path) else _on_disk(name, path)
    if not files:
        raise ValueError(
            f"{name}={path!r} is not a file of tokens, a folder with .bin or .npy files, or a "
            f"pattern that matches files"
        )
    return sorted(files, key=_natural_order)


def find_files(name: str, path: str) -> tuple[list[Path], bool]:
    """The files of any kind at a path, ordered as by `find_shards`, and whether it is a folder.

    A folder gives all the files below it that are not hidden.
    """
    if storage.is_remote(path):
        is_folder = not (glob.has_magic(path) or storage.is_file(storage.path(name, path)))
        files = _in_bucket(name, f"{path.rstrip('/')}/**" if is_folder else path)
    else:
        is_folder = (place := storage.path(name, path)).is_dir()
        files = _on_disk(name, f"{glob.escape(str(place))}/**/*" if is_folder else path)
    return sorted(files, key=_natural_order), is_folder


def without(files: Sequence[Path], others: Sequence[Path]) -> list[Path]:
    """The files that are not among `others`, under any name; all of them if none would be left."""
    identity = lambda file: file if storage.is_remote(file) else file.resolve()
    excluded = set(map(identity, others))
    return [file for file in files if identity(file) not in excluded] or [*files]


def held_out_among(files: Sequence[Path]) -> list[Path]:
    """The files whose names mark them as validation or test data, unless all of them do."""
    root = os.path.commonpath([os.path.abspath(file) for file in files])
    marked = [file for file in files if _HELD_OUT.search(os.path.relpath(file, root))]
    return marked if len(marked) < len(files) else []


def _on_disk(name: str, path: str) -> set[Path]:
    place = storage.path(name, path)
    if place.is_file():
        return {_data_file(place)}
    if place.is_dir():
        entries = {_data_file(entry) for entry in place.iterdir() if entry.name[0] != "."}
        return _shards_among(entries, place, Path.is_file)
    if Path(f"{place}.bin").is_file() and Path(f"{place}.idx").is_file():
        return {Path(f"{place}.bin")}
    matches = map(Path, glob.glob(str(place), recursive=True))
    return {_data_file(match) for match in matches if match.is_file()}


def _in_bucket(name: str, address: str) -> set[Path]:
    """As `_on_disk`, from one listing of the folder that precedes any wildcard."""
    parts = address.rstrip("/").split("/")
    fixed = next((i for i, part in enumerate(parts) if glob.has_magic(part)), len(parts))
    place, pattern = storage.path(name, "/".join(parts[:fixed])), parts[fixed:]
    if not pattern and storage.is_file(place):
        return {_data_file(place)}
    names = storage.files(place)
    is_file = {place / each for each in names}.__contains__
    if pattern:
        matches = (place / each for each in names if _matches(each.split("/"), pattern))
        return {_data_file(match, is_file) for match in matches}
    if names:
        entries = {place / each.partition("/")[0] for each in names if each[0] != "."}
        return _shards_among({_data_file(entry, is_file) for entry in entries}, place, is_file)
    pair = [storage.located(f"{place}.{ending}") for ending in ("bin", "idx")]
    return {pair[0]} if fixed > 3 and all(map(storage.is_file, pair)) else set()


def _matches(parts: Sequence[str], pattern: Sequence[str]) -> bool:
    """Whether a path matches a pattern as in `glob.glob(recursive=True)`; both are split at "/"."""
    if not parts or not pattern:
        return not parts and not pattern
    visible = not parts[0].startswith(".") or pattern[0].startswith(".")
    if pattern[0] == "**":
        deeper = visible and _matches(parts[1:], pattern)
        return deeper or _matches(parts, pattern[1:] or ["*"])
    return (
        visible and fnmatch.fnmatchcase(parts[0], pattern[0]) and _matches(parts[1:], pattern[1:])
    )


def _shards_among(entries: set[Path], folder: Path, is_file: Callable[[Path], bool]) -> set[Path]:
    files = {entry for entry in entries if entry.suffix.lower() in ENDINGS and is_file(entry)}
    if files and (others := sorted(entry.name for entry in entries - files)):
        log.warning(
            "Skipped %d entries of %s that are not .bin or .npy files: %s",
            *(len(others), folder, ", ".join(others[:5]) + ", ..." * (len(others) > 5)),
        )
    return files


def open_shard(file: Path, dtype: str, vocabulary: int) -> Shard:
    """The ids in a file whose format is recognised by its content.

    Args:
        file: a `.npy` array, an llm.c shard, a Megatron `.bin` beside its `.idx`, or raw ids.
        dtype: the type of raw ids, unless their content shows a wider one.
        vocabulary: the vocabulary size, which helps to tell the width of raw ids.

    Raises:
        ValueError: if the file is in another format, or its header disagrees with its size.
    """
    head = _head(file)
    kind = container(head)
    if kind == "NumPy":
        return _npy(file)
    if len(head) >= 12 and int.from_bytes(head[:4], "little") in _LLMC:
        return _llmc(file, head)
    if head.startswith(_MEGATRON):
        raise ValueError(f"{file} is a Megatron index, but {file.with_suffix('.bin')} is missing")
    if _is_index(index := file.with_suffix(".idx")):
        return _megatron(file, index)
    if kind:
        raise ValueError(
            f"{file} is a {kind} file, not token ids: extract it, or write the ids with "
            f"numpy.save ({_AS_RAW})"
        )
    if _is_text(head):
        raise ValueError(
            f"{file} holds text, not binary token ids: train on text with text(path=...), or write "
            f"the ids with numpy.save ({_AS_RAW})"
        )
    return _widened(raw_shard(file, dtype), vocabulary)


def raw_shard(file: Path, dtype: str) -> Shard:
    """A file that holds nothing but little-endian ids of `dtype`.

    Raises:
        ValueError: if it is empty, or its size is no multiple of the type's.
    """
    size, kind = storage.size(file), np.dtype(dtype).newbyteorder("<")
    if size % kind.itemsize or not size:
        raise ValueError(
            f"{file} holds {size} bytes: the size of a {dtype} file must be a positive multiple "
            f"of {kind.itemsize}"
        )
    return Shard(file, kind, size // kind.itemsize)


def _widened(shard: Shard, vocabulary: int) -> Shard:
    """A raw shard with the width that its content shows.

    Wide ids that are read as narrow ones alternate between arbitrary low halves and high halves
    that are zero or, with more than 65,536 ids, very small.
    """
    declared = shard.dtype
    while shard.dtype.itemsize < 8 and shard.count % 2 == 0:
        bits = 8 * shard.dtype.itemsize
        wide = Shard(shard.file, np.dtype(f"<u{bits // 4}"), shard.count // 2)
        ids = np.concatenate(wide.read(wide.sample(_PROBE)))
        low, high = int((ids & (2**bits - 1)).max()), int((ids >> bits).max())
        fits = int(ids.max()) < vocabulary and low > high
        # Wide ids beyond the vocabulary are to be reported as such, not as valid halves.
        lopsided = bits == 16 and len(ids) >= 32 and high < 16 and low >= 256
        if not (fits or lopsided):
            break
        shard = wide
    if shard.dtype != declared and vocabulary <= np.iinfo(declared).max + 1:
        log.warning(
            "Reading %s as %s, which its content indicates, instead of %s (%s)",
            *(shard.file, shard.dtype.name, declared.name, _AS_RAW),
        )
    return shard


def _npy(file: Path) -> Shard:
    with io.BytesIO(_head(file, _NPY_HEADER)) as stream:
        try:
            major, _ = np.lib.format.read_magic(stream)
            read = np.lib.format.read_array_header_1_0
            if major > 1:
                read = np.lib.format.read_array_header_2_0
            shape, by_column, dtype = read(stream)
        except (ValueError, SyntaxError, tokenize.TokenError) as error:
            raise ValueError(f"{file} has a damaged .npy header: {error}") from error
        offset = stream.tell()
    if dtype.kind not in "iu" or len(shape) not in (1, 2) or (by_column and len(shape) == 2):
        raise ValueError(
            f"{file} holds {dtype} {list(shape)}{' in Fortran order' * by_column}: expected "
            f"integer ids, [N] or [rows, N] in C order"
        )
    return _complete(Shard(file, dtype, math.prod(shape), offset), "its .npy header")


def _llmc(file: Path, head: bytes) -> Shard:
    magic, version, count = struct.unpack_from("<3i", head)
    expected, dtype = _LLMC[magic]
    if version != expected:
        raise ValueError(f"{file} is an llm.c shard of version {version}: expected {expected}")
    return _complete(Shard(file, np.dtype(dtype), count, _LLMC_HEADER), "its llm.c header")


def _megatron(file: Path, index: Path) -> Shard:
    start, size = _MEGATRON_HEADER.size, storage.size(index)
    if size < start:
        raise ValueError(f"{index} is an incomplete Megatron index")
    _, version, code, sequences, _ = _MEGATRON_HEADER.unpack_from(_head(index))
    if version != 1 or code not in _MEGATRON_TYPES:
        raise ValueError(
            f"{index} is a Megatron index of version {version} with type code {code}: expected "
            f"version 1 and an integer type"
        )
    if size < start + 12 * sequences:
        raise ValueError(f"{index} is too short for the {sequences:,} sequences that it declares")
    dtype, count = np.dtype(_MEGATRON_TYPES[code]), 0
    if sequences:  # the tokens end where the last sequence does
        last = lambda stop, width: int.from_bytes(
            storage.read_range(index, stop - width, stop), "little", signed=True
        )
        length, byte = last(start + 4 * sequences, 4), last(start + 12 * sequences, 8)
        count = byte // dtype.itemsize + length
    return _complete(Shard(file, dtype, count), index.name)


def _complete(shard: Shard, source: str) -> Shard:
    size, expected = storage.size(shard.file), shard.offset + shard.count * shard.dtype.itemsize
    if size != expected or shard.count < 0:
        raise ValueError(
            f"{shard.file} holds {size:,} bytes, but {source} declares {shard.count:,} "
            f"{shard.dtype.name} tokens, which take {expected:,}: it is damaged or incomplete"
        )
    return shard


def _head(file: Path, length: int = HEAD) -> bytes:
    return storage.read_range(file, 0, min(length, storage.size(file)))


def _is_index(file: Path) -> bool:
    return storage.is_file(file) and _head(file).startswith(_MEGATRON)


def _data_file(file: Path, is_file: Callable[[Path], bool] = storage.is_file) -> Path:
    """The `.bin` of a Megatron index; any other file itself."""
    if file.suffix == ".idx" and is_file(file.with_suffix(".bin")):
        return file.with_suffix(".bin")
    return file


def _is_text(head: bytes) -> bool:
    """Whether bytes are UTF-8 with white space but no control characters, which ids rarely are."""
    try:
        decoded = codecs.getincrementaldecoder("utf-8")().decode(head)
    except UnicodeDecodeError:
        return False
    control = re.search(r"[\x00-\x08\x0e-\x1f]", decoded)
    return len(head) >= 64 and not control and bool(re.search(r"[\s,]", decoded))


def _natural_order(file: Path) -> tuple[list[str | int], str]:
    pieces = re.split(r"([0-9]+)", str(file))
    return [int(piece) if i % 2 else piece for i, piece in enumerate(pieces)], str(file)
