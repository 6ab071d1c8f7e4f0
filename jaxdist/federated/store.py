"""Clients' states in a file: for more clients than a device has room for.

The file has rows of one size. A client's state is never written over where a checkpoint may still
have need of it: it goes to a free row, and which row each client has is part of the run's state,
as checkpoints hold it. So the file is never ahead of the checkpoint: what was written after it is
in rows that the checkpoint knows nothing of.
"""

import collections
import fcntl
import functools
import json
import os
import re
import weakref
import zlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import jax
import numpy as np

from jaxdist import formats
from jaxdist.checks import local_path
from jaxdist.federated.base import Tree
from jaxdist.training.checkpoint import KEPT, check_same
from jaxdist.training.run import Run

_MAGIC = b"jaxdist clients %d\n" % formats.VERSIONS["clients"]
_HEADER = 1 << 16
"""Bytes in front of the rows."""

_GROWTH = 64
"""Rows, at least, that the file grows by."""


class Store:
    """The states of clients in a memory-mapped file.

    Args:
        path: the file; it is created, with its folder, if there is none.
        run: whose clients they are.
        initial: the state of a client that was never drawn.

    Raises:
        ValueError: if the file cannot be used (see `check`), or another run uses it.
    """

    def __init__(self, path: str | Path, run: Run, initial: Tree):
        self._path = check(path, run, initial)
        leaves, self._tree = jax.tree.flatten(initial)
        self._initial = [np.asarray(x) for x in leaves]
        self._row = np.dtype([(str(i), x.dtype, x.shape) for i, x in enumerate(self._initial)])
        self._free: list[int] = []
        self._fresh: set[int] = set()
        self._old: collections.deque[list[int]] = collections.deque([[]])
        self._rows: np.memmap | None = None
        self._path.parent.mkdir(parents=True, exist_ok=True)
        self._file = os.open(self._path, os.O_RDWR | os.O_CREAT, 0o600)
        self._end = weakref.finalize(self, os.close, self._file)
        try:
            fcntl.flock(self._file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            self._end()
            raise ValueError(f"store={str(path)!r} is in use by another run") from None
        header = _MAGIC + json.dumps(_header(run, initial)).encode()
        os.pwrite(self._file, header.ljust(_HEADER, b"\n"), 0)
        self._map((os.fstat(self._file).st_size - _HEADER) // self._row.itemsize)

    def begin(self, index: np.ndarray, before: np.ndarray) -> None:
        """Takes up where a checkpoint is.

        Args:
            index: the row of each client, -1 of one that was never drawn.
            before: the same of the checkpoint before it, which may be all there is if that one is
                damaged.
        """
        taken = {*index[index >= 0].tolist()}
        older = {*before[before >= 0].tolist()} - taken
        if (last := max(taken | older, default=-1)) >= self._total:
            raise ValueError(
                f"store={str(self._path)!r} has {self._total} rows: allowed is the file that the "
                f"run's checkpoint was made with, of {last + 1} or more"
            )
        self._free = sorted({*range(self._total)} - taken - older, reverse=True)
        self._fresh, self._old = set(), collections.deque([sorted(older), []])

    def read(self, rows: np.ndarray) -> Tree:
        """The states in some rows, `[n, ...]`; the initial one of row -1."""
        leaves = []
        for i, first in enumerate(self._initial):
            out = np.empty((len(rows), *first.shape), first.dtype)
            for at, row in enumerate(rows.tolist()):
                out[at] = first if row < 0 else self._mapped[str(i)][row]
            leaves.append(out)
        return self._tree.unflatten(leaves)

    def write(self, index: np.ndarray, clients: np.ndarray, states: Tree) -> np.ndarray:
        """Writes the states `[n, ...]` of some clients to free rows, and gives the new index."""
        index, new = index.copy(), []
        for client in clients.tolist():
            if (old := int(index[client])) in self._fresh:
                row = old  # no checkpoint knows it
            else:
                row = self._take()
                if old >= 0:
                    self._old[-1].append(old)
            index[client] = row
            new.append(row)
        for i, x in enumerate(jax.tree.leaves(states)):
            for at, row in enumerate(new):
                self._mapped[str(i)][row] = x[at]
        return index

    def saved(self) -> None:
        """A checkpoint is about to be made: all is on disk, and stays as it is for a while."""
        self._mapped.flush()
        self._fresh = set()
        self._old.append([])
        while len(self._old) > KEPT + 1:  # one more, whose save may not be finished
            self._free += self._old.popleft()

    def close(self) -> None:
        """Closes the file."""
        self._rows = None
        self._end()

    @property
    def _mapped(self) -> np.memmap:
        assert self._rows is not None
        return self._rows

    def _take(self) -> int:
        if not self._free:
            more = max(_GROWTH, self._total // 4)
            self._free = list(range(self._total, self._total + more))[::-1]
            self._map(self._total + more)
        row = self._free.pop()
        self._fresh.add(row)
        return row

    def _map(self, total: int) -> None:
        """Maps the file with so many rows; what was never written takes no place on disk."""
        self._total = total
        os.ftruncate(self._file, _HEADER + total * self._row.itemsize)
        shape = (max(total, 1),)
        if not total:
            os.ftruncate(self._file, _HEADER + self._row.itemsize)
        self._rows = np.memmap(self._path, self._row, "r+", _HEADER, shape)


def check(path: str | Path, run: Run, initial: Tree) -> Path:
    """The file of a store, which need not exist; nothing is changed.

    Raises:
        ValueError: if it is no store, or that of other clients' states or of another run.
    """
    file = local_path("store", path).absolute()
    if not (above := next(folder for folder in file.parents if folder.exists())).is_dir():
        raise ValueError(f"store={str(path)!r} cannot be created: {above} is not a folder")
    if file.is_dir():
        raise ValueError(f"store={str(path)!r} is a folder: allowed is a file in one")
    if not file.exists():
        return file
    if not file.is_file():
        raise ValueError(f"store={str(path)!r} is no regular file: allowed is one, or a new file")
    if not file.stat().st_size:
        return file
    with file.open("rb") as opened:
        head = opened.read(_HEADER)
    wrong = ValueError(f"store={str(path)!r} is no store of clients: allowed is one, or a new file")
    if version := re.match(rb"jaxdist clients (\d+)\n", head):
        formats.opened("clients", {formats.KEY: int(version[1])}, f"store={str(path)!r}")
    if not head.startswith(_MAGIC):
        raise wrong
    try:
        there, wanted = json.loads(head[len(_MAGIC) :]), _header(run, initial)
        saved, rows = there["config"], there["row"]
    except (ValueError, KeyError, TypeError):
        raise wrong from None
    if rows != wanted["row"]:
        raise ValueError(
            f"store={str(path)!r} holds states of another model or algorithm: "
            f"{_shown(rows)} there, {_shown(wanted['row'])} here"
        )
    check_same(saved, run, f"store={str(path)!r}")
    return file


def _header(run: Run, initial: Tree) -> dict[str, Any]:
    leaves = jax.tree.leaves(initial)
    return {"row": [[str(x.dtype), *x.shape] for x in leaves], "config": dict(run.description)}


def _shown(rows: Any) -> str:
    return f"{len(rows)} arrays, the first {rows[0] if rows else None}"


def index(clients: int) -> Mapping[str, np.ndarray]:
    """Where the states are before the first round, nowhere, and their checksums."""
    none = np.full(clients, -1, np.int32)
    return {"index": none, "before": none, "sums": np.zeros(clients, np.uint32)}


def sums(states: Tree) -> np.ndarray:
    """A checksum of each of the states `[n, ...]`, by which those of another run are noticed."""
    leaves = [np.ascontiguousarray(x) for x in jax.tree.leaves(states)]
    number = len(leaves[0])
    check = lambda i: functools.reduce(lambda crc, x: zlib.crc32(x[i].tobytes(), crc), leaves, 0)
    return np.fromiter(map(check, range(number)), np.uint32, number)
