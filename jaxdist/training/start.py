"""The start of a run from given parameters: fine-tuning, warm starts, streams of tasks."""

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

import jax.numpy as jnp
import numpy as np

from jaxdist.training.portable import DATASET, Portable, add_to_digest, flatten

MOST = 20
"""Leaves that an error lists of each kind of mismatch."""

ADDRESS = "address"
"""The key in a model's `about` of the address at which it can be read again, if there is one."""

_FAULTS = (
    *("missing there", "unknown here", "of another shape"),
    *("of another kind of number", "not finite"),
)


class Start:
    """Where a run's first parameters come from, in place of its initialiser.

    Nothing is read before step 0, and nothing where a run goes on from a checkpoint: what it began
    from may be gone by then. All workers begin equal.

    Args:
        read: reads the model; its `about` is kept in the run's `config.json`. None in a subclass
            that reads the model itself.
        prefixes: beginnings of the paths of leaves, as "dense" or "block_0/norm"; only parameters
            and other variables under them are taken, the rest is the initialiser's. None: all.

    Attributes:
        about: what was read, once it is: the model's `about`, its "sha256", and the "leaves" that
            were taken.
        address: where what was read can be read again; None if it cannot be, as of a run's folder.

    Example:
        >>> from jaxdist.training.portable import portable
        >>> model = portable(({"body": jnp.ones(2), "head": jnp.ones(3)}, {}))
        >>> start = Start(lambda: model, prefixes=("body",))
        >>> start.given(({"body": jnp.zeros(2), "head": jnp.zeros(5)}, {}))
        {'params/body': array([1., 1.], dtype=float32)}
        >>> Start(lambda: model).given(({"body": jnp.zeros(2), "head": jnp.zeros(5)}, {}))
        Traceback (most recent call last):
            ...
        ValueError: start does not fit the model: of another shape: params/head ((3,) there, (5,)
        here). Nothing was trained
    """

    def __init__(self, read: Callable[[], Portable] | None, prefixes: tuple[str, ...] = ()):
        self._read, self._prefixes = read, tuple(prefix.rstrip("/") for prefix in prefixes)
        self.about: dict[str, Any] | None = None
        self.address: str | None = None

    def given(
        self, model: tuple[Any, Any], place: Callable[[str, np.ndarray], Any] = lambda _, x: x
    ) -> dict[str, Any]:
        """The leaves that are taken, by name, in the types of the model's own.

        Args:
            model: (params, state) as the initialiser makes them, or their shapes and types.
            place: gets each leaf and its name before the next is read, and returns what is kept.

        Raises:
            ValueError: if the source cannot be read, or a leaf is missing, unknown, of another
                shape or kind of number, or not finite; it lists them.
        """
        (leaves, about), every = self._source(model), flatten(model)
        for prefix in self._prefixes:
            if not any(_is_under(name, prefix) for name in every):
                raise ValueError(
                    f"start_prefix={prefix!r}: no leaf of the model is under it; allowed are "
                    f"beginnings of {_listed(name.partition('/')[2] for name in every)}"
                )
        there = set(leaves)
        wanted = [name for name in every if self._takes(name)]
        wrong: dict[str, list[str]] = {what: [] for what in _FAULTS}
        wrong["missing there"] = [n for n in wanted if n not in there and not self._may_lack(n)]
        digest, taken = hashlib.sha256(), {}
        for name in sorted(there):
            x = leaves[name]
            add_to_digest(digest, name, x)
            if not self._takes(name):
                continue
            for what, text in _faults(name, x, every.get(name)):
                wrong[what].append(text)
            if not any(wrong.values()):
                taken[name] = place(name, x.astype(every[name].dtype, copy=False))
        if faults := [f"{what}: {_listed(names)}" for what, names in wrong.items() if names]:
            where = f"={about['from']!r}" if "from" in about else ""
            raise ValueError(
                f"start{where} does not fit the model: {'; '.join(faults)}. Nothing was trained"
            )
        self.address = about.get(ADDRESS)
        self.about = {
            **{name: text for name, text in about.items() if name not in (DATASET, ADDRESS)},
            "sha256": digest.hexdigest(),
            "leaves": f"{len(taken)} of {len(every)}",
        }
        return {name: taken[name] for name in wanted if name in taken}

    def files(self) -> dict[str, Path]:
        """The files of the source that the run keeps a copy of, by name."""
        return {}

    def describe(self) -> str:
        """What the run begins from, in words."""
        about = ", ".join(f"{key} {value}" for key, value in (self.about or {}).items())
        return f"begins from given parameters: {about}"

    def _source(self, model: tuple[Any, Any]) -> tuple[Mapping[str, np.ndarray], dict[str, str]]:
        assert self._read is not None
        return self._read()

    def _takes(self, name: str) -> bool:
        return not self._prefixes or any(_is_under(name, prefix) for prefix in self._prefixes)

    def _may_lack(self, name: str) -> bool:
        return False


def _faults(name: str, there: np.ndarray, here: Any) -> Iterator[tuple[str, str]]:
    """How a leaf of the source does not fit the model's, which is None if it has no such leaf."""
    if here is None:
        yield "unknown here", name
        return
    if there.shape != tuple(here.shape):
        yield "of another shape", f"{name} ({there.shape} there, {tuple(here.shape)} here)"
    if _kind(there) != _kind(here):
        yield "of another kind of number", f"{name} ({_kind(there)} there, {_kind(here)} here)"
    if _kind(there) == "float" and not _finite(there):
        yield "not finite", name


def _is_under(name: str, prefix: str) -> bool:
    """Whether a leaf's path, which follows "params/" or "state/", begins so, in whole parts."""
    return f"{name.partition('/')[2]}/".startswith(f"{prefix}/")


def _listed(names: Iterable[str]) -> str:
    names = list(names)
    more = f" and {len(names) - MOST} more" if len(names) > MOST else ""
    return ", ".join(names[:MOST]) + more


def _kind(x: Any) -> str:
    kinds = {"float": jnp.floating, "complex": jnp.complexfloating, "integer": jnp.integer}
    return next((name for name, kind in kinds.items() if jnp.issubdtype(x.dtype, kind)), "other")


def _finite(x: np.ndarray) -> bool:
    return bool(np.isfinite(x.astype(np.float32) if x.dtype.kind == "V" else x).all())
