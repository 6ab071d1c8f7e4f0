"""Size limits for files that are read into memory, checked before anything is allocated."""

import contextlib
import functools
import math
import os
import zipfile
import zlib
from collections.abc import Collection
from pathlib import Path

import numpy as np

from jaxdist.data.containers import decompressed

MAX_CLASSES = 2**20
"""The largest number of classes that the integer labels of a file may imply."""

_BLOCK = 2**24
_CGROUP_LIMITS = ("/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes")


@functools.cache
def memory() -> float:
    """The memory of this machine or container in bytes; infinite if it is unknown."""
    limits = [math.inf]
    with contextlib.suppress(AttributeError, OSError, ValueError):
        limits.append(os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES"))
    for file in _CGROUP_LIMITS:
        with contextlib.suppress(OSError, ValueError):
            limits.append(int(Path(file).read_text()))
    return min(limit for limit in limits if limit > 0)


def check_memory(what: str, size: float) -> None:
    """Raises a ValueError if `what` needs more bytes than the machine has."""
    if size > memory():
        raise ValueError(
            f"{what} needs {size / 2**30:,.1f} GiB of memory, but this machine has "
            f"{memory() / 2**30:,.1f} GiB"
        )


def count_classes(labels: np.ndarray) -> int:
    """The number of classes that integer labels from 0 imply.

    Raises:
        ValueError: if there would be more than `MAX_CLASSES`.
    """
    if (top := int(labels.max())) >= MAX_CLASSES:
        raise ValueError(
            f"labels hold {top}, which implies more than {MAX_CLASSES:,} classes; number the "
            f"classes from 0"
        )
    return top + 1


def read_bytes(file: Path, overhead: int) -> bytes:
    """The decompressed content of a file whose parsing takes `overhead` times its size in memory.

    Raises:
        ValueError: if that exceeds the machine's memory, or the file is damaged or not text.
    """
    blocks, size = [], 0
    with decompressed(file) as stream:
        check_memory(f"reading {file}", overhead * file.stat().st_size)
        while block := stream.read(_BLOCK):
            blocks.append(block)
            size += len(block)
            check_memory(f"reading the first {size:,} bytes of {file}", overhead * size)
    return b"".join(blocks)


def read_npz(file: Path, names: Collection[str] | None = None) -> dict[str, np.ndarray]:
    """The arrays of a `.npz` archive, read only after all their headers have been checked.

    Args:
        file: the archive.
        names: the arrays to read; None reads all of them.

    Raises:
        ValueError: if the archive is damaged, lacks an array, holds pickled objects or does not fit
            in memory.
    """
    try:
        with zipfile.ZipFile(file) as archive:
            members = {
                info.filename.removesuffix(".npy"): info
                for info in archive.infolist()
                if info.filename.endswith(".npy")
            }
            if missing := [name for name in names or () if name not in members]:
                raise ValueError(f"it lacks {missing} and holds {sorted(members)}")
            members = {name: members[name] for name in names or members}
            sizes = [_array_size(archive, name, info) for name, info in members.items()]
            check_memory("its content", sum(sizes))
            arrays = {}
            for name, info in members.items():
                with archive.open(info) as stream:
                    arrays[name] = np.lib.format.read_array(stream)
            return arrays
    except (OSError, EOFError, ValueError, RuntimeError, zipfile.BadZipFile, zlib.error) as error:
        raise ValueError(f"{str(file)!r} cannot be read as a .npz archive: {error}") from error


def _array_size(archive: zipfile.ZipFile, name: str, info: zipfile.ZipInfo) -> int:
    """The bytes of an array according to its header, which must agree with the archive."""
    with archive.open(info) as stream:
        if np.lib.format.read_magic(stream) == (1, 0):
            shape, _, dtype = np.lib.format.read_array_header_1_0(stream)
        else:
            shape, _, dtype = np.lib.format.read_array_header_2_0(stream)
        held = info.file_size - stream.tell()
    if dtype.hasobject:
        raise ValueError(f"{name!r} holds pickled objects; save it as numbers or strings")
    size = math.prod(shape) * max(dtype.itemsize, 1)
    if not 0 <= size <= held:
        raise ValueError(
            f"the header of {name!r} claims {dtype} {list(shape)} ({size / 2**30:,.1f} GiB), but "
            f"the archive holds {held:,} bytes of it"
        )
    return size
