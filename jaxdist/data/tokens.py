"""Files of tokens, of any size: mapped into memory and cut into sequences."""

from pathlib import Path
from typing import Any, Literal

import numpy as np

from jaxdist.checks import check_fraction, check_integer, check_least, local_path
from jaxdist.data.sources import Dataset

_TYPES = {"uint16": "<u2", "uint32": "<u4"}
_CHUNK = 2**24  # tokens at a time in the one pass over a file


def tokens(
    *,
    path: str,
    length: int = 1024,
    dtype: Literal["uint16", "uint32"] = "uint16",
    vocabulary: int = 50_257,
    test_path: str | None = None,
    test_fraction: float = 0.01,
    bytes_per_token: float = 0.0,
) -> Dataset:
    """A file of token ids for next-token prediction, with the documents packed end to end.

    The file holds nothing but unsigned little-endian integers, as `numpy.tofile` writes them, each
    document with the token that ends it. It is cut into windows that overlap by one token, across
    the ends of documents, so that each token but the first is predicted once; what does not fill a
    window is dropped. Windows are read when a batch needs them. Once, at the start, the whole file
    is read to check its ids, if its type can hold larger ones than the vocabulary.

    Args:
        path: token file to train on.
        length: tokens per sequence, T.
        dtype: integer type of the ids in the file.
        vocabulary: vocabulary size, at least that of the tokenizer that wrote the file.
        test_path: separate token file for testing; None holds out the end of `path`.
        test_fraction: fraction of `path` held out for testing if there is no `test_path`, between 0
            and 1.
        bytes_per_token: mean bytes per token of the test text, used to report bits per byte. 0
            omits that metric.

    Raises:
        ValueError: if a file is missing, its size is no multiple of the type's, an id is not in the
            vocabulary, it is too short for a sequence in each part, or an option is out of range.
    """
    for name, value, least in (("length", length, 1), ("vocabulary", vocabulary, 2)):
        check_integer(name, value, least)
    check_fraction("test_fraction", test_fraction, "(0, 1)")
    if dtype not in _TYPES:
        raise ValueError(f"dtype={dtype!r}: allowed are {' and '.join(map(repr, _TYPES))}")
    check_least("bytes_per_token", bytes_per_token)
    number = _checked("path", path, dtype, vocabulary)
    cut = number if test_path is not None else number - round(test_fraction * number)
    parts = {"path": TokenFile(local_path("path", path), dtype, length, 0, cut)}
    if test_path is None:
        parts["test_fraction"] = TokenFile(local_path("path", path), dtype, length, cut, number)
    else:
        of_test = _checked("test_path", test_path, dtype, vocabulary)
        file = local_path("test_path", test_path)
        parts["test_path"] = TokenFile(file, dtype, length, 0, of_test)
    for name, part in parts.items():
        if not len(part):
            value = {"path": path, "test_path": test_path, "test_fraction": test_fraction}[name]
            raise ValueError(
                f"{name}={value!r} leaves {part.stop - part.start} tokens: allowed are more than "
                f"length={length} for training and for testing"
            )
    train, test = parts.values()
    return Dataset(train, test, (length,), vocabulary, bytes_per_token=bytes_per_token)


class TokenFile:
    """Sequences of T + 1 tokens of a part of a file: x is the first T, y the last T.

    Sequence i begins at token `start` + i T. Only what is asked for is read.

    Args:
        file: of unsigned integers and nothing else.
        dtype: "uint16" or "uint32", little-endian.
        length: T.
        start: the first token of the part.
        stop: the token after its last.
    """

    def __init__(self, file: Path, dtype: str, length: int, start: int, stop: int):
        self.file, self.dtype, self.length = file, dtype, length
        self.start, self.stop = start, stop
        self._map: np.ndarray | None = None

    def __len__(self) -> int:
        return max(self.stop - self.start - 1, 0) // self.length

    def __getitem__(self, indices: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        if self._map is None:
            self._map = _mapped(self.file, self.dtype)
        begin = self.start + self.length * np.asarray(indices, np.int64)
        rows = self._map[begin[:, None] + np.arange(self.length + 1)].astype(np.int32)
        return rows[:, :-1], rows[:, 1:]

    def __getstate__(self) -> dict[str, Any]:
        """Without the map, so that a process that is given it maps the file itself."""
        return self.__dict__ | {"_map": None}

    @property
    def labels(self) -> np.ndarray:
        """None: the sequences have no classes.

        Raises:
            ValueError: always.
        """
        raise ValueError("tokens have no labels: allowed are shards that need none (iid)")


def _mapped(file: Path, dtype: str) -> np.ndarray:
    return np.asarray(np.memmap(file, _TYPES[dtype], mode="r"))


def _checked(name: str, path: str, dtype: str, vocabulary: int) -> int:
    """The number of tokens in a file, all of which are in the vocabulary."""
    file = local_path(name, path)
    if not file.is_file():
        raise ValueError(f"{name}={path!r} is not a file: allowed is a file of {dtype} tokens")
    size, width = file.stat().st_size, np.dtype(dtype).itemsize
    if size % width or not size:
        raise ValueError(
            f"{name}={path!r} holds {size} bytes: allowed for {dtype} are multiples of {width}, "
            f"from {width}"
        )
    if vocabulary > np.iinfo(dtype).max:
        return size // width
    ids = _mapped(file, dtype)
    for start in range(0, len(ids), _CHUNK):
        chunk = ids[start : start + _CHUNK]
        if (top := int(chunk.max())) >= vocabulary:
            raise ValueError(
                f"{name}={path!r} holds the id {top} at token {start + int(chunk.argmax())}: "
                f"allowed are those below vocabulary={vocabulary}"
            )
    return len(ids)
