"""What a run records of its data set: enough to recognise it, and to do without it.

The record is JSON. "fields" holds every field of the `Dataset` but its sources. "train" and "test"
each hold the source's size, the shapes of an example, and hashes of a sample and of the labels.
Tokenised text also has a hash of all its tokens.
"""

import dataclasses
import hashlib
import json
from collections.abc import Iterable, Mapping
from typing import Any

import jax
import numpy as np

from jaxdist.data import ArraySource, Dataset, SlowSource, Source, TreeSource
from jaxdist.data.mixture import Mixture
from jaxdist.data.tokens import TokenStream

SAMPLE = 32
"""Evenly spaced examples that are hashed of a source that may read files."""

SAMPLE_BYTES = 1 << 24
"""Bytes of evenly spaced examples that are hashed of a source in memory."""

SPLITS = ("train", "test")

Record = Mapping[str, Any]


class Absent:
    """Stands in for a source whose files are gone: it has a size and shapes, but no examples.

    Args:
        recorded: the record of the source.
        reason: the message of the `ValueError` for anything that needs the examples.

    Attributes:
        example: a batch of one example, all zeros.
        probing: whether `source[[0]]` returns `example`, which is how a run that is being built
            asks for shapes.
    """

    def __init__(self, recorded: Record, reason: str):
        self._size, self._reason = recorded["size"], reason
        self.example, self.probing = _zeros(recorded["example"]), False

    def __len__(self) -> int:
        return self._size

    def __getitem__(self, indices: np.ndarray) -> Any:
        if self.probing and np.array_equal(indices, [0]):
            return self.example
        raise ValueError(self._reason)

    @property
    def labels(self) -> np.ndarray:
        """Raises a `ValueError`."""
        raise ValueError(self._reason)


def describe(dataset: Dataset, like: Record | None = None) -> dict[str, Any]:
    """The record of a data set. It reads a bounded sample, and never waits for a `SlowSource`.

    Args:
        dataset: the data set.
        like: an earlier record, whose sample sizes are used so that the two can be compared.

    Example:
        >>> from jaxdist.data import digits
        >>> recorded = describe(digits())
        >>> recorded["fields"]["input_shape"], recorded["train"]["size"]
        ([8, 8, 1], 1437)
    """
    sampled = lambda split: None if like is None else like[split].get("sampled")
    sources = {split: _of_source(getattr(dataset, split), sampled(split)) for split in SPLITS}
    return {"fields": fields(dataset), **sources}


def is_record(content: Any) -> bool:
    """Whether something that was read from a file is a record, with its run's "shards"."""
    try:
        sources = [Absent(content[split], "") for split in SPLITS]
        return (
            all(map(len, sources)) and sum(content["shards"]) > 0 and bool(dict(content["fields"]))
        )
    except (KeyError, TypeError, ValueError, AttributeError):
        return False


def soft_labels(taught: Source, plain: Source) -> str | None:
    """A hash of a sample of what a file of soft labels adds to a source; None without one."""
    if taught is plain or isinstance(taught, SlowSource):
        return None
    own = len(jax.tree.leaves(example(plain)))
    if len(jax.tree.leaves(example(taught))) == own:
        return None
    return _hash(jax.tree.leaves(taught[_spaced(len(taught), SAMPLE)])[own:])


def fields(dataset: Dataset) -> dict[str, Any]:
    """Every field of a data set but its sources, in JSON types."""
    values = {name: getattr(dataset, name) for name in _names()}
    return json.loads(json.dumps(values, default=lambda x: np.asarray(x).tolist()))


def restored(recorded: Record, train: Source, test: Source) -> Dataset:
    """A data set of these sources with the recorded fields, such as the normalisation."""
    frozen: Any = lambda x: tuple(map(frozen, x)) if isinstance(x, list) else x
    known = {name: frozen(x) for name, x in recorded["fields"].items() if name in _names()}
    return Dataset(train, test, **known)


def differences(before: Record, now: Record) -> list[str]:
    """How two records differ, in words. What only one of them knows is not compared."""
    found = []
    for split, noun in zip(SPLITS, ("training", "test"), strict=True):
        old, new = before[split], now[split]
        differs = {key for key in old.keys() & new.keys() if old[key] != new[key]}
        if "size" in differs:
            found.append(f"{old['size']:,} {noun} examples before, {new['size']:,} now")
        elif differs:
            found.append(f"the {noun} {'labels' if differs == {'labels'} else 'examples'} differ")
    if len({before.get("soft_labels"), now.get("soft_labels")} - {None}) > 1:
        found.append("the soft labels differ")
    old, new = before["fields"], now["fields"]
    if changed := [name for name in old if name in new and not _same(old[name], new[name])]:
        found.append(f"changed: {', '.join(changed)}")
    return found


def interchangeable(before: Record, now: Record) -> bool:
    """Whether two data sets agree in their sizes, shapes, classes and columns."""
    meaning = "input_shape", "num_classes", "heads", "scale", "class_names", "feature_names"
    outline = lambda of: (
        [(of[split]["size"], of[split]["example"]) for split in SPLITS],
        [of["fields"].get(name) for name in (*meaning, "end_token")],
    )
    return outline(before) == outline(now)


def example(source: Source) -> Any:
    """A batch of one example, of which only shapes and types count."""
    if isinstance(source, SlowSource | Absent):
        return source.example
    return source[np.zeros(1, np.int64)]


def _names() -> list[str]:
    return [field.name for field in dataclasses.fields(Dataset) if field.name not in SPLITS]


def _of_source(source: Source, sampled: int | None) -> dict[str, Any]:
    one, in_memory = example(source), isinstance(source, ArraySource | TreeSource)
    recorded = {"size": len(source), "example": _shapes(one)}
    if not isinstance(source, SlowSource):
        each = sum(np.asarray(x).nbytes for x in jax.tree.leaves(one))
        sampled = sampled or max(SAMPLE, in_memory * SAMPLE_BYTES // max(each, 1))
        indices = _spaced(len(source), sampled)
        recorded |= {"sampled": len(indices), "sample": _hash(jax.tree.leaves(source[indices]))}
    if isinstance(source, TokenStream | Mixture) and source.digest:
        recorded["digest"] = source.digest
    is_computed = hasattr(type(source), "labels")  # a property may read every example
    if not is_computed and isinstance(labels := getattr(source, "labels", None), np.ndarray):
        recorded["labels"] = _hash([labels])
    return recorded


def _spaced(size: int, most: int) -> np.ndarray:
    return np.linspace(0, size - 1, min(size, most)).round().astype(np.int64)


def _hash(arrays: Iterable[Any]) -> str:
    digest = hashlib.sha256()
    for x in arrays:
        digest.update(np.asarray(x).tobytes())
    return digest.hexdigest()[:32]


def _same(old: Any, new: Any) -> bool:
    """Equal, but for the rounding of sums, which may differ between machines."""
    if isinstance(old, list) and isinstance(new, list):
        return len(old) == len(new) and all(map(_same, old, new))
    if isinstance(old, float) and isinstance(new, float):
        return bool(np.isclose(old, new, rtol=1e-6, atol=1e-9))
    return old == new or (old is None and isinstance(new, float) and not np.isfinite(new))


def _shapes(batch: Any) -> Any:
    """A batch's structure in JSON: "TYPE D1 D2 ..." for an array, without its leading axis."""
    if batch is None:
        return None
    if isinstance(batch, Mapping):
        return {str(name): _shapes(part) for name, part in batch.items()}
    if not jax.tree_util.all_leaves([batch]):
        parts = batch if isinstance(batch, tuple | list) else jax.tree.leaves(batch)
        return [_shapes(part) for part in parts]
    return " ".join(map(str, (np.asarray(batch).dtype, *np.shape(batch)[1:])))


def _zeros(shapes: Any) -> Any:
    if isinstance(shapes, Mapping):
        return {name: _zeros(part) for name, part in shapes.items()}
    if isinstance(shapes, list):
        return tuple(map(_zeros, shapes))
    if shapes is None:
        return None
    kind, *shape = shapes.split()
    return np.zeros((1, *map(int, shape)), kind)
