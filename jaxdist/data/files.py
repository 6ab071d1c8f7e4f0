"""Data sets in files of one's own: IDX folders, `.npz` archives and plain text."""

import gzip
import math
import zipfile
import zlib
from pathlib import Path

import numpy as np

from jaxdist.checks import check_fraction, check_integer, local_path
from jaxdist.data.bundled import python_reference
from jaxdist.data.sources import ArraySource, Dataset, TokenSource, image_dataset


def idx(*, path: str) -> Dataset:
    """A folder in the format of MNIST: four IDX files, gzipped or not.

    The files are `train-images-idx3-ubyte`, `train-labels-idx1-ubyte`, `t10k-images-idx3-ubyte` and
    `t10k-labels-idx1-ubyte`, also with `.` before `idx`, each with or without `.gz`.

    Args:
        path: the folder of the four files.

    Raises:
        ValueError: if the folder or a file is missing, truncated or of another format, or images
            and labels do not match.
    """
    folder = local_path("path", path)
    if not folder.is_dir():
        raise ValueError(f"path={path!r} is not a folder: allowed is a folder of IDX files")
    read = lambda part: tuple(_read_idx(folder, f"{part}-{kind}") for kind in _RANK)
    return _dataset(path, read("train"), read("t10k"))


def npz(*, path: str) -> Dataset:
    """A numpy archive with the arrays `x_train`, `y_train`, `x_test` and `y_test`.

    Images are uint8, `[N, H, W]` or `[N, H, W, C]`; labels are integers from 0, `[N]` or `[N, 1]`.

    Args:
        path: the `.npz` file of the four arrays.

    Raises:
        ValueError: if the file is missing, truncated or of another format, or images and labels do
            not match.
    """
    file = local_path("path", path)
    if not file.is_file():
        raise ValueError(f"path={path!r} is not a file: allowed is a .npz archive")
    try:
        with file.open("rb") as stream, np.lib.npyio.NpzFile(stream) as archive:
            arrays = dict(archive)
    except (OSError, EOFError, ValueError, TypeError, zipfile.BadZipFile, zlib.error) as error:
        raise ValueError(f"path={path!r} cannot be read as a .npz archive: {error}") from error
    names = "x_train", "y_train", "x_test", "y_test"
    if missing := [name for name in names if name not in arrays]:
        raise ValueError(
            f"path={path!r} lacks {missing}, it holds {sorted(arrays)}: all are needed"
        )
    return _dataset(path, *(tuple(arrays[f"{x}_{part}"] for x in "xy") for part in _PARTS))


def text(
    *,
    path: str | None = None,
    length: int = 128,
    test_fraction: float = 0.1,
    stride: int | None = None,
    vocabulary: int = 256,
) -> Dataset:
    """The bytes of a file, cut into sequences for next-byte prediction.

    Without a file, those of what comes with Python itself: the articles of its reference manual
    that `help()` shows, about 460,000 bytes of English; each version of Python has its own. The end
    of the file is the test part. Each part is cut into windows that overlap by one byte, so that
    each byte but the first is predicted once (without a stride); what does not fill a window is
    dropped.

    Args:
        path: text file to train on, in any encoding; None uses the Python language reference.
        length: bytes per sequence, T.
        test_fraction: fraction of the file held out for testing, between 0 and 1.
        stride: bytes between the starts of consecutive training sequences; None uses `length`. A
            smaller stride gives more, overlapping sequences.
        vocabulary: vocabulary size, at least 256. A larger value gives the model the shapes it
            would have with a tokenizer of that size.

    Raises:
        ValueError: if the file is missing or too short for a sequence in each part, or an option
            is out of range.
    """
    check_integer("vocabulary", vocabulary, 256)
    check_integer("length", length, 1)
    if stride is not None:
        check_integer("stride", stride, 1, length, ", the length")
    check_fraction("test_fraction", test_fraction, "(0, 1)")
    if path is None:
        data = np.frombuffer(python_reference(), np.uint8)
    else:
        file = local_path("path", path)
        if not file.is_file():
            raise ValueError(f"path={path!r} is not a file: allowed is a file of text")
        data = np.fromfile(file, np.uint8)
    parts = np.split(data, [len(data) - round(test_fraction * len(data))])
    if min(map(len, parts)) <= length:
        raise ValueError(
            f"path={path!r} holds {len(data)} bytes: allowed are files with more than "
            f"length={length} bytes in each part (test_fraction={test_fraction})"
        )
    windows = [np.lib.stride_tricks.sliding_window_view(part, length + 1) for part in parts]
    train, test = TokenSource(windows[0][:: stride or length]), TokenSource(windows[1][::length])
    return Dataset(train, test, (length,), vocabulary, bytes_per_token=1.0)


_PARTS = "train", "test"
_RANK = {"images": 3, "labels": 1}


def _dataset(path: str, train: tuple[np.ndarray, ...], test: tuple[np.ndarray, ...]) -> Dataset:
    """A data set from (images, labels) of both parts; its errors name the path."""
    try:
        train, test = ArraySource(*train), ArraySource(*test)
        return image_dataset(train, test, 1 + int(train.labels.max()))
    except ValueError as error:
        raise ValueError(f"path={path!r}: {error}") from error


def _read_idx(folder: Path, stem: str) -> np.ndarray:
    """The unsigned bytes of `stem`'s IDX file: magic number, sizes (big-endian int32), data."""
    rank = _RANK[stem.partition("-")[2]]
    names = [f"{stem}{dot}idx{rank}-ubyte{end}" for dot in "-." for end in ("", ".gz")]
    file = next((folder / name for name in names if (folder / name).is_file()), None)
    if file is None:
        there = ", ".join(sorted(entry.name for entry in folder.iterdir())[:8]) or "nothing"
        raise ValueError(
            f"path={str(folder)!r} holds {there}: allowed is one of {', '.join(names)}"
        )
    try:
        raw = file.read_bytes()
        if file.suffix == ".gz":
            raw = gzip.decompress(raw)
    except (OSError, EOFError, zlib.error) as error:
        raise ValueError(f"{file} cannot be read: {error}") from error
    header, magic = 4 * (1 + rank), bytes([0, 0, 8, rank])
    if len(raw) < header or raw[:4] != magic:
        raise ValueError(f"{file} begins with {raw[:4].hex()!r}: allowed is IDX, {magic.hex()!r}")
    shape = np.frombuffer(raw, ">i4", count=rank, offset=4).tolist()
    if math.prod(shape) != len(raw) - header or min(shape) < 0:
        raise ValueError(
            f"{file} is damaged: its header says {shape} bytes, it holds {len(raw) - header}"
        )
    return np.frombuffer(raw, np.uint8, offset=header).reshape(shape)
