"""Data sets in files of one's own: IDX folders, `.npz` archives and plain text."""

import math
from pathlib import Path

import numpy as np

from jaxdist.checks import check_fraction, check_integer, local_path
from jaxdist.data import limits
from jaxdist.data.bundled import python_reference
from jaxdist.data.features import Part, check_precision, float_dataset
from jaxdist.data.sources import ArraySource, Dataset, TokenSource, image_dataset


def idx(*, path: str | Path) -> Dataset:
    """A folder in the format of MNIST: four IDX files, gzipped or not.

    The files are `train-images-idx3-ubyte`, `train-labels-idx1-ubyte`, `t10k-images-idx3-ubyte` and
    `t10k-labels-idx1-ubyte`, also with `.` before `idx`, each with or without `.gz`.

    Args:
        path: the folder of the four files.

    Raises:
        ValueError: if the folder or a file is missing, truncated or of another format, or images
            and labels do not match.
    """
    folder, path = local_path("path", path), str(path)
    if not folder.is_dir():
        raise ValueError(f"path={path!r} is not a folder: allowed is a folder of IDX files")
    read = lambda part: tuple(_read_idx(folder, f"{part}-{kind}") for kind in _RANK)
    return _dataset(path, read("train"), read("t10k"))


def npz(*, path: str | Path) -> Dataset:
    """A numpy archive with the arrays `x_train`, `y_train`, `x_test` and `y_test`.

    x is images `[N, H, W]` or `[N, H, W, C]`, as uint8 or as floats in [0, 1], or features
    `[N, D]`. Labels are integers from 0, `[N]` or `[N, 1]`. For an archive that is not yet split,
    or has other labels, use `table`.

    Args:
        path: the `.npz` file of the four arrays.

    Raises:
        ValueError: if the file is missing, truncated or of another format, or images and labels do
            not match.
    """
    file, path = local_path("path", path), str(path)
    if not file.is_file():
        raise ValueError(f"path={path!r} is not a file: allowed is a .npz archive")
    arrays = limits.read_npz(file, [f"{x}_{part}" for part in _PARTS for x in "xy"])
    return _dataset(path, *(tuple(arrays[f"{x}_{part}"] for x in "xy") for part in _PARTS))


def text(
    *,
    path: str | Path | None = None,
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
        file, path = local_path("path", path), str(path)
        if not file.is_file():
            raise ValueError(f"path={path!r} is not a file: allowed is a file of text")
        limits.check_memory(f"path={path!r}", file.stat().st_size)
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
        if train[0].ndim == 2 or train[0].dtype.kind == test[0].dtype.kind == "f":
            learned, tested = _floats("train", *train), _floats("test", *test)
            if (unseen := np.setdiff1d(tested[1], learned[1])).size:
                raise ValueError(f"y_test holds {unseen[0]}, which no training example has")
            return float_dataset(learned, tested, limits.count_classes(learned[1]))
        first, second = ArraySource(*train), ArraySource(*test)
        return image_dataset(first, second, limits.count_classes(first.labels))
    except ValueError as error:
        raise ValueError(f"path={path!r}: {error}") from error


def _floats(part: str, x: np.ndarray, y: np.ndarray) -> Part:
    """Features or images as float32, and their labels as int32."""
    if x.dtype.kind not in "biuf" or x.ndim not in (2, 3, 4) or not x.size:
        raise ValueError(
            f"x_{part} is {x.dtype} {list(x.shape)}: expected numbers [N, D], [N, H, W] or "
            f"[N, H, W, C]"
        )
    if y.shape not in ((len(x),), (len(x), 1)) or y.dtype.kind not in "biu" or y.min() < 0:
        raise ValueError(
            f"y_{part} is {y.dtype} {list(y.shape)}: expected an integer from 0 for each of the "
            f"{len(x)} examples; `table` reads other labels"
        )
    limits.count_classes(y)
    with np.errstate(over="ignore"):
        narrow = x.astype(np.float32, copy=False)
    if not (finite := np.isfinite(narrow).reshape(len(x), -1).all(1)).all():
        raise ValueError(f"x_{part}[{finite.argmin()}] holds a value that is not finite in float32")
    check_precision(f"a column of x_{part}", x)
    return narrow[..., None] if x.ndim == 3 else narrow, y.reshape(-1).astype(np.int32)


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
    with limits.opened(file) as stream:
        header, magic = stream.read(4 * (1 + rank)), bytes([0, 0, 8, rank])
        if len(header) < 4 * (1 + rank) or header[:4] != magic:
            raise ValueError(
                f"{file} begins with {header[:4].hex()!r}: allowed is IDX, {magic.hex()!r}"
            )
        shape = np.frombuffer(header, ">i4", offset=4).tolist()
        size, damaged = math.prod(shape), f"{file} is damaged: its header says {shape} bytes"
        if min(shape) < 0:
            raise ValueError(damaged)
        limits.check_memory(f"{file}, whose header says {shape} bytes,", size)
        data = bytearray()  # grows with what the file really holds
        while len(data) <= size and (block := stream.read(2**24)):
            data += block
        if len(data) != size:
            raise ValueError(f"{damaged}, it holds {len(data)}{' or more' * (len(data) > size)}")
    return np.frombuffer(data, np.uint8).reshape(shape)
