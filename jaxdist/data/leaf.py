"""Data of natural clients in the format of LEAF: who wrote each example is a column of it."""

import collections
import dataclasses
import json
import math
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from jaxdist.checks import LARGEST, local_path
from jaxdist.data import limits
from jaxdist.data.columns import WithColumns
from jaxdist.data.sources import (
    ArraySource,
    Dataset,
    Source,
    TokenSource,
    TreeSource,
    image_dataset,
)


def leaf(*, path: str | Path, shape: tuple[int, ...] = ()) -> Dataset:
    """A federated data set in LEAF format: `train/*.json` and `test/*.json`, grouped by client.

    A file is {"users": [name, ...], "user_data": {name: {"x": [...], "y": [...]}}}; what else it
    holds is not read. Examples are in the order of the files' names and of the users in them. The
    column "client" of both parts is the place of the user among the sorted names of all users, so a
    number is the same user in training and testing; a user without training examples is no client
    of the training part. By x and y it is:

    * with a `shape`, images: x holds numbers in [0, 1], which become uint8, y classes (FEMNIST);
    * a table: x holds numbers, y classes (the synthetic set);
    * sequences for next-token prediction: x is text of one length T, y the character after it, and
      the tokens are bytes of Latin-1, 256 (Shakespeare).

    Args:
        path: the folder that holds `train` and `test`.
        shape: image shape, such as (28, 28) or (32, 32, 3); () if the inputs are not images.

    Raises:
        ValueError: if a file is missing or of another format; it names the file and the user.

    Reference:
        Caldas et al. 2018, "LEAF: a benchmark for federated settings": the format was READ in the
        scripts with which it makes its files.
    """
    if shape and (len(shape) not in (2, 3) or min(shape) < 1):
        raise ValueError(f"shape={shape}: allowed are (H, W), (H, W, C), and () for no images")
    folder, path = local_path("path", path), str(path)
    parts = [_read(folder / part, shape) for part in ("train", "test")]
    codes = {name: i for i, name in enumerate(sorted({*parts[0].users, *parts[1].users}))}
    try:
        dataset = _dataset(*(_source(part.x, part.y, shape) for part in parts))
    except ValueError as error:
        raise ValueError(f"path={path!r}: {error}") from None
    train, test = (
        WithColumns(
            source, {"client": np.array([codes[name] for name in part.users], np.int32)[part.owner]}
        )
        for source, part in zip((dataset.train, dataset.test), parts, strict=True)
    )
    return dataclasses.replace(dataset, train=train, test=test)


_OVERHEAD = 2  # a file is in memory as bytes and as text at once


class _Part(NamedTuple):
    """A part's examples, and the place among `users` of whose each is."""

    x: np.ndarray
    y: np.ndarray
    users: list[str]
    owner: np.ndarray


def _read(folder: Path, shape: tuple[int, ...]) -> _Part:
    users: list[str] = []
    x: list[np.ndarray] = []
    y: list[np.ndarray] = []
    for file, name, one, other in _users(folder):
        try:
            rows, classes = _arrays(one, other, shape)
            if x and (x[0].shape[1:], x[0].dtype) != (rows.shape[1:], rows.dtype):
                raise ValueError(
                    f"x is {rows.dtype} {[*rows.shape[1:]]}: allowed is as of the users before, "
                    f"{x[0].dtype} {[*x[0].shape[1:]]}"
                )
        except ValueError as error:
            raise ValueError(f"{str(file)!r}, user {name!r}: {error}") from None
        users.append(name)
        x.append(rows)
        y.append(classes)
    if not users:
        raise ValueError(f"path={str(folder)!r} holds no example: allowed are some of each part")
    owner = np.repeat(np.arange(len(users)), [*map(len, y)])
    return _Part(np.concatenate(x), np.concatenate(y), users, owner)


def _users(folder: Path) -> Iterator[tuple[Path, str, list[Any], list[Any]]]:
    """The users of a part that have examples, with x and y, one file after another."""
    entries = sorted(folder.iterdir()) if folder.is_dir() else []
    files = [f for f in entries if f.suffix.lower() == ".json" and not f.name.startswith("._")]
    if not files:
        raise ValueError(
            f"path={str(folder)!r} holds no .json: allowed is a folder of LEAF's files"
        )
    for file in files:
        raw = limits.read_bytes(file, _OVERHEAD)
        try:
            pairs = _pairs(json.loads(raw, object_pairs_hook=_without_repeats))
        except (ValueError, RecursionError, KeyError, TypeError) as error:
            cause = f"{error} is missing" if isinstance(error, KeyError) else error
            raise ValueError(
                f"{str(file)!r} is not of LEAF: allowed is "
                f'{{"users": [NAME], "user_data": {{NAME: {{"x": [...], "y": [...]}}}}}} ({cause})'
            ) from None
        for name, x, y in pairs:
            if len(x) != len(y):
                raise ValueError(
                    f"{str(file)!r}, user {name!r}: {len(x)} x and {len(y)} y: allowed are as many"
                )
            if x:
                yield file, name, x, y


def _pairs(held: Any) -> list[tuple[str, list[Any], list[Any]]]:
    """The name, x and y of each user that a file lists."""
    if not isinstance(held["users"], list):
        raise ValueError('"users" is not a list')
    data = _without_repeats([(name, held["user_data"][name]) for name in held["users"]])
    pairs = [(name, each["x"], each["y"]) for name, each in data.items()]
    for name, *both in pairs:
        if not all(isinstance(each, list) for each in both):
            raise ValueError(f"x or y of {name!r} is not a list")
    return pairs


def _without_repeats(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """A dict of the pairs, of which `dict` alone would drop all but the last with one key."""
    held = dict(pairs)
    if len(held) < len(pairs):
        [(key, count)] = collections.Counter(key for key, _ in pairs).most_common(1)
        raise ValueError(f"{key!r} occurs {count} times")
    return held


def _arrays(x: list[Any], y: list[Any], shape: tuple[int, ...]) -> tuple[np.ndarray, np.ndarray]:
    """A user's examples: images, rows or sequences, and classes; sequences hold y as well."""
    if all(isinstance(each, str) for each in (*x, *y)) and not shape:
        return _sequences(x, y), np.zeros(len(y), np.int32)
    try:
        rows, classes = np.array(x, np.float64), np.array(y, np.float64)
    except (TypeError, ValueError, OverflowError):
        raise ValueError(
            "x and y are of other kinds: allowed are numbers and classes, or text and characters"
        ) from None
    if (
        classes.ndim != 1
        or not ((classes >= 0) & (classes <= LARGEST)).all()
        or (classes % 1).any()
    ):
        raise ValueError("y holds other values: allowed are classes, integers from 0")
    if rows.ndim != 2:
        raise ValueError(f"x is {list(rows.shape)}: allowed are finite numbers, [n, D]")
    if not (finite := np.isfinite(rows).all(1)).all():
        raise ValueError(f"x[{finite.argmin()}] holds null, NaN or infinity: expected numbers")
    if not rows.size or np.abs(rows).max() > np.finfo(np.float32).max:
        raise ValueError("x is empty or too large for float32")
    if not shape:
        return rows.astype(np.float32), classes.astype(np.int32)
    if rows.shape[1] != math.prod(shape):
        raise ValueError(
            f"x holds {rows.shape[1]} numbers each: allowed with shape={shape} are "
            f"{math.prod(shape)}"
        )
    if rows.min() < 0 or rows.max() > 1:
        raise ValueError(f"x holds {rows.min()} to {rows.max()}: allowed are pixels in [0, 1]")
    images = np.rint(rows * 255).astype(np.uint8)
    return images.reshape(-1, *shape), classes.astype(np.int32)


def _sequences(x: list[str], y: list[str]) -> np.ndarray:
    if {*map(len, y)} != {1} or len({*map(len, x)}) != 1 or not x[0]:
        raise ValueError("x and y are text: allowed are x of one length and y of one character")
    text = "".join(one + other for one, other in zip(x, y, strict=True))
    try:
        return np.frombuffer(text.encode("latin-1"), np.uint8).reshape(len(x), -1)
    except UnicodeEncodeError as error:
        held = error.object[error.start]
        raise ValueError(f"text holds {held!r}: allowed are characters of Latin-1") from None


def _source(x: np.ndarray, y: np.ndarray, shape: tuple[int, ...]) -> Source:
    if shape:
        return ArraySource(x, y)
    return TokenSource(x) if x.dtype == np.uint8 else TreeSource((x, y), y)


def _dataset(train: Source, test: Source) -> Dataset:
    if type(train) is not type(test):
        raise ValueError("test x are of another kind: allowed is that of the training part")
    shape, other = (part[np.zeros(1, np.int64)][0].shape[1:] for part in (train, test))
    if shape != other:
        raise ValueError(f"test x are {other}: allowed is the training shape, {shape}")
    if isinstance(train, TokenSource):
        return Dataset(train, test, shape, 256)
    num_classes = limits.count_classes(train.labels)
    if (top := int(test.labels.max())) >= num_classes:
        raise ValueError(
            f"test labels hold {top}, but the training labels end at {num_classes - 1}"
        )
    if isinstance(train, ArraySource):
        return image_dataset(train, test, num_classes)
    return Dataset(train, test, shape, num_classes)
