"""Data sets in files of one's own: IDX folders and `.npz` archives."""

import math
from pathlib import Path

import numpy as np

from jaxdist.checks import check_integer, local_path
from jaxdist.data import limits
from jaxdist.data.containers import decompressed
from jaxdist.data.features import Part, check_precision, float_dataset
from jaxdist.data.sources import ArraySource, Dataset, TreeSource, image_dataset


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


def npz(*, path: str | Path, vocabulary: int | None = None) -> Dataset:
    """A numpy archive with the arrays `x_train`, `y_train`, `x_test` and `y_test`.

    x is images `[N, H, W]` or `[N, H, W, C]`, as uint8 or as floats in [0, 1], or features
    `[N, D]`. Labels are integers from 0, `[N]` or `[N, 1]`. For an archive that is not yet split,
    or has other labels, use `table`.

    Args:
        path: the `.npz` file of the four arrays.
        vocabulary: if given, x is token ids `[N, T]` below this size, for classifying sequences.

    Raises:
        ValueError: if the file is missing, truncated or of another format, or images and labels do
            not match.
    """
    file, path = local_path("path", path), str(path)
    if not file.is_file():
        raise ValueError(f"path={path!r} is not a file: allowed is a .npz archive")
    arrays = limits.read_npz(file, [f"{x}_{part}" for part in _PARTS for x in "xy"])
    if vocabulary is not None:
        check_integer("vocabulary", vocabulary, 2)
        try:
            return _sequences(arrays, vocabulary)
        except ValueError as error:
            raise ValueError(f"path={path!r}: {error}") from error
    return _dataset(path, *(tuple(arrays[f"{x}_{part}"] for x in "xy") for part in _PARTS))


_PARTS = "train", "test"
_RANK = {"images": 3, "labels": 1}


def _dataset(path: str, train: tuple[np.ndarray, ...], test: tuple[np.ndarray, ...]) -> Dataset:
    """A data set from (images, labels) of both parts; its errors name the path."""
    try:
        if train[0].ndim == 2 or train[0].dtype.kind == test[0].dtype.kind == "f":
            learned, tested = _floats("train", *train), _floats("test", *test)
            _check_seen(learned[1], tested[1])
            return float_dataset(learned, tested, limits.count_classes(learned[1]))
        first, second = ArraySource(*train), ArraySource(*test)
        return image_dataset(first, second, limits.count_classes(first.labels))
    except ValueError as error:
        raise ValueError(f"path={path!r}: {error}") from error


def _sequences(arrays: dict[str, np.ndarray], vocabulary: int) -> Dataset:
    """A data set of labelled sequences of token ids, which are not normalised."""
    sources, shape = [], arrays["x_train"].shape[1:]
    for part in _PARTS:
        x = arrays[f"x_{part}"]
        if x.dtype.kind not in "iu" or x.ndim != 2 or x.shape[1:] != shape or not x.size:
            raise ValueError(
                f"x_{part} is {x.dtype} {list(x.shape)}: expected integer token ids [N, T], with "
                f"the same T in both parts"
            )
        if not 0 <= int(x.min()) <= int(x.max()) < vocabulary:
            raise ValueError(
                f"x_{part} holds the ids {x.min()} to {x.max()}: they must be from 0 to below "
                f"vocabulary={vocabulary}"
            )
        y = _labels(part, arrays[f"y_{part}"], len(x))
        sources.append(TreeSource((x.astype(np.int32), y), y))
    train, test = sources
    _check_seen(train.labels, test.labels)
    return Dataset(train, test, shape, limits.count_classes(train.labels))


def _check_seen(learned: np.ndarray, tested: np.ndarray) -> None:
    if (unseen := np.setdiff1d(tested, learned)).size:
        raise ValueError(f"y_test holds {unseen[0]}, which no training example has")


def _labels(part: str, y: np.ndarray, size: int) -> np.ndarray:
    """The labels of `size` examples as int32 `[N]`."""
    if y.shape not in ((size,), (size, 1)) or y.dtype.kind not in "biu" or y.min() < 0:
        raise ValueError(
            f"y_{part} is {y.dtype} {list(y.shape)}: expected an integer from 0 for each of the "
            f"{size} examples; `table` reads other labels"
        )
    limits.count_classes(y)
    return y.reshape(-1).astype(np.int32)


def _floats(part: str, x: np.ndarray, y: np.ndarray) -> Part:
    """Features or images as float32, and their labels as int32."""
    if x.dtype.kind not in "biuf" or x.ndim not in (2, 3, 4) or not x.size:
        raise ValueError(
            f"x_{part} is {x.dtype} {list(x.shape)}: expected numbers [N, D], [N, H, W] or "
            f"[N, H, W, C]"
        )
    y = _labels(part, y, len(x))
    with np.errstate(over="ignore"):
        narrow = x.astype(np.float32, copy=False)
    if not (finite := np.isfinite(narrow).reshape(len(x), -1).all(1)).all():
        raise ValueError(f"x_{part}[{finite.argmin()}] holds a value that is not finite in float32")
    check_precision(f"a column of x_{part}", x)
    return narrow[..., None] if x.ndim == 3 else narrow, y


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
    with decompressed(file) as stream:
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
