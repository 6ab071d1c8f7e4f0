"""Token ids in files of any size, cut into sequences that are read on demand."""

import bisect
import itertools
import os
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path
from typing import Literal

import numpy as np

from jaxdist import storage
from jaxdist.checks import check_choice, check_fraction, check_integer, check_least
from jaxdist.data.sources import Dataset
from jaxdist.data.token_shards import (
    Shard,
    find_shards,
    for_each,
    held_out_among,
    open_shard,
    raw_shard,
    without,
)

_CHECKED = 2**22  # ids of each part that are checked at the start
_CHECKED_PER_SHARD = 2**12  # at least


def tokens(
    *,
    path: str,
    length: int = 1024,
    dtype: Literal["uint16", "uint32"] = "uint16",
    vocabulary: int = 50_257,
    test_path: str | None = None,
    test_fraction: float = 0.01,
    bytes_per_token: float = 0.0,
    format: Literal["auto", "raw"] = "auto",
) -> Dataset:
    """Token ids for next-token prediction, with the documents packed end to end.

    A file holds raw little-endian ids as `numpy.tofile` writes them, a `.npy` array, an llm.c shard
    or a Megatron `.bin` with its `.idx`. Several files form one stream, in the order of their
    names. The stream is cut into windows that overlap by one token, across the ends of documents
    and files, so that each token but the first is predicted once; what does not fill a window is
    dropped. Windows are read when a batch needs them. Ids are checked against the vocabulary in a
    sample at the start, and in every batch. Files in a bucket (`gs://`) are read by ranged
    requests, and never downloaded.

    Args:
        path: token file to train on, or a folder or glob pattern of such shards.
        length: tokens per sequence, T.
        dtype: integer type of raw ids. With format "auto", a header or the content can overrule it.
        vocabulary: vocabulary size, at least that of the tokenizer that wrote the files.
        test_path: token file, folder or pattern for testing, whose files are left out of a folder
            or pattern in `path`; None holds out the end of `path`.
        test_fraction: fraction of `path` held out for testing if there is no `test_path`, between 0
            and 1.
        bytes_per_token: mean bytes per token of the test text, used to report bits per byte. 0
            omits that metric.
        format: "auto" recognises each file's format and integer type by its content; "raw" reads
            the whole file as ids of `dtype`.

    Raises:
        ValueError: if a file is missing, damaged or in another format, an id is not in the
            vocabulary, there are too few tokens for a sequence in each part, or an option is out of
            range.
    """
    for name, value, least in (("length", length, 1), ("vocabulary", vocabulary, 2)):
        check_integer(name, value, least)
    check_fraction("test_fraction", test_fraction, "(0, 1)")
    if dtype not in ("uint16", "uint32"):
        raise ValueError(f"dtype={dtype!r}: allowed are 'uint16' and 'uint32'")
    check_least("bytes_per_token", bytes_per_token)
    check_choice("format", format, ("auto", "raw"))

    def source(files: list[Path]) -> TokenStream:
        def shard(file: Path) -> Shard:
            return (
                raw_shard(file, dtype) if format == "raw" else open_shard(file, dtype, vocabulary)
            )

        shards = for_each(shard, files, files[0])
        stream = TokenStream(shards, length, vocabulary=vocabulary)
        stream.check_sample()
        return stream

    path = os.fspath(path)
    files = find_shards("path", path)
    if test_path is None:
        _check_one_split(path, files)
        whole = source(files)
        cut = whole.stop - round(test_fraction * whole.stop)
        train = TokenStream(whole.shards, length, 0, cut, vocabulary=vocabulary)
        test = TokenStream(whole.shards, length, cut, vocabulary=vocabulary)
        test_option = f"{test_fraction=}"
    else:
        test_path = os.fspath(test_path)
        test_files = find_shards("test_path", test_path)
        files = without(files, test_files)
        _check_one_split(path, files)
        train, test, test_option = source(files), source(test_files), f"{test_path=}"
    for option, part in ((f"{path=}", train), (test_option, test)):
        if not len(part):
            raise ValueError(
                f"{option} leaves {part.stop - part.start} tokens: allowed are more than "
                f"length={length} for training and for testing"
            )
    return Dataset(train, test, (length,), vocabulary, bytes_per_token=bytes_per_token)


def _check_one_split(path: str, files: list[Path]) -> None:
    """Refuses a folder or pattern that mixes training shards with validation or test shards."""
    if marked := held_out_among(files):
        raise ValueError(
            f"path={path!r} includes {marked[0]}, whose name marks it as held-out data: give it as "
            f"test_path, or select the training shards with a pattern such as '*train*.bin'"
        )


class TokenStream:
    """Sequences of T + 1 tokens from shards laid end to end: x is the first T, y the last T.

    Sequence i begins at token `start` + i T. Only what is asked for is read.

    Args:
        shards: the files, in order.
        length: T.
        start: the first token of the part.
        stop: the token after its last; None for the end of the last shard.
        vocabulary: reading an id that is not below it raises `ValueError`.

    Attributes:
        digest: a hash of all the shards' ids, if one was recorded when they were written.
    """

    digest = ""

    def __init__(
        self,
        shards: Sequence[Shard],
        length: int,
        start: int = 0,
        stop: int | None = None,
        *,
        vocabulary: int = 2**31,
    ):
        self.shards, self.length, self.vocabulary = shards, length, vocabulary
        self._firsts = [0, *itertools.accumulate(shard.count for shard in shards)]
        self.start, self.stop = start, self._firsts[-1] if stop is None else stop

    def __len__(self) -> int:
        return max(self.stop - self.start - 1, 0) // self.length

    def __getitem__(self, indices: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        windows = []
        for index in np.asarray(indices).tolist():
            if not 0 <= index < len(self):
                raise IndexError(f"sequence {index} is out of range for {len(self)} sequences")
            first = self.start + self.length * index
            windows.append((first, first + self.length + 1))
        rows = self.rows(windows)
        return rows[:, :-1], rows[:, 1:]

    def rows(self, windows: Sequence[Sequence[int]], padding: int = 0) -> np.ndarray:
        """The ids of each window (start, stop) of the stream, padded to int32 `[B, T + 1]`."""
        spans, places = defaultdict(list), defaultdict(list)  # by shard
        for row, (first, end) in enumerate(windows):
            at = first
            while at < end:
                which = bisect.bisect_right(self._firsts, at) - 1
                base, until = self._firsts[which], min(end, self._firsts[which + 1])
                spans[which].append((at - base, until - base))
                places[which].append((row, slice(at - first, until - first)))
                at = until
        rows = np.full((len(windows), self.length + 1), padding, np.int32)
        read = lambda which: self._read(self.shards[which], spans[which])
        for which, pieces in zip(spans, for_each(read, [*spans], self.shards[0].file), strict=True):
            for place, ids in zip(places[which], pieces, strict=True):
                rows[place] = ids
        return rows

    def check_sample(self) -> None:
        """Checks the ids of a bounded sample of each shard, which is all of a small corpus.

        Raises:
            ValueError: if an id is not in the vocabulary.
        """
        size = max(_CHECKED // len(self.shards), _CHECKED_PER_SHARD)

        def check(shard: Shard) -> None:
            self._read(shard, shard.sample(size))

        for_each(check, self.shards, self.shards[0].file)

    @property
    def labels(self) -> np.ndarray:
        """None: the sequences have no classes.

        Raises:
            ValueError: always.
        """
        raise ValueError("tokens have no labels: allowed are shards that need none (iid)")

    def _read(self, shard: Shard, spans: list[tuple[int, int]]) -> list[np.ndarray]:
        pieces = shard.read(spans)
        every = np.concatenate(pieces)
        if every.size and not 0 <= int(every.min()) <= int(every.max()) < self.vocabulary:
            worst = int(every.argmin() if every.min() < 0 else every.argmax())
            place = np.concatenate([np.arange(*span) for span in spans])[worst]
            raise ValueError(
                f"{shard.file} holds the id {every[worst]} at token {place}, read as "
                f"{shard.dtype.name}: ids must be from 0 to below vocabulary={self.vocabulary}"
            )
        return pieces


class TokenFile(TokenStream):
    """Sequences of T + 1 tokens of a part of a file: x is the first T, y the last T.

    Sequence i begins at token `start` + i T. Only what is asked for is read.

    Args:
        file: of unsigned integers and nothing else.
        dtype: "uint16" or "uint32", little-endian.
        length: T.
        start: the first token of the part.
        stop: the token after its last.
    """

    def __init__(self, file: str | Path, dtype: str, length: int, start: int, stop: int):
        self.file, self.dtype = storage.located(file), dtype
        shard = Shard(self.file, np.dtype(dtype).newbyteorder("<"), stop)
        super().__init__([shard], length, start, stop)
