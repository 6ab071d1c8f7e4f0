"""The base of a run with frozen weights: its record in `config.json`, and reading it again.

Checkpoints hold only what trains. Frozen weights that came from the hub, a model's folder or a file
are recorded by source, revision and hash. All others are saved once, in `frozen.npz`.
"""

import dataclasses
import hashlib
import zipfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import jax
import numpy as np
from jax.experimental import multihost_utils

from jaxdist import formats, hub, pretrained, storage
from jaxdist.training import frozen, multihost, portable, published, record
from jaxdist.training.checkpoint import steps_in
from jaxdist.training.portable import add_to_digest, flatten
from jaxdist.training.run import Run

FILE = "frozen.npz"
SAVING_SECONDS = 3600.0
"""How long the other processes wait for the main one to finish writing `FILE`."""
ANOTHER_COPY = "Give a copy of the original with --base ADDRESS (base= in Python)"

Leaves = Iterator[tuple[str, np.ndarray]]


@dataclasses.dataclass(frozen=True, eq=False)
class StoredBase:
    """`Run.base` of a run that has a checkpoint: calling it reads the frozen weights, leaf by leaf.

    The hashes are compared after the last leaf of each source.

    Attributes:
        workdir: the run's folder.
        about: the entry "base" of its `config.json`, see docs/stored_formats.md.
        copy: the address of another copy of the base, or None. It stands in for the recorded source
            or, if the run has none, for `FILE`.
    """

    workdir: storage.Location
    about: Mapping[str, Any]
    copy: str | None = None

    def __call__(self, run: Run) -> Leaves:
        """Every frozen leaf with its name.

        Raises:
            ValueError: if the base is missing or has changed.
        """
        yield from self.saved(run)
        if "from" in self.about:
            address = self.copy or _pinned(self.about)
            yield from self._checked(self._of_source(run, address), address, ANOTHER_COPY)

    def saved(self, run: Run) -> Leaves:
        """The leaves that the run saved itself."""
        if "saved" not in self.about:
            return
        alone = "from" not in self.about
        file = self.copy if alone and self.copy else str(self.workdir / FILE)
        advice = f"Restore the run's {FILE}" + alone * ", or give a copy of it with --base"
        yield from self._checked(self._of_file(run, file), file, advice)

    def _checked(self, leaves: Leaves, address: str, advice: str) -> Leaves:
        try:
            yield from leaves
        except formats.NewerFormatError:
            raise
        except (ValueError, OSError, zipfile.BadZipFile) as error:
            why = str(error).removeprefix(f"{address}: ")
            raise ValueError(
                f"the run in {str(self.workdir)!r} needs its frozen base, but {address} is "
                f"unusable: {why}. Nothing was changed. {advice}"
            ) from None

    def _of_source(self, run: Run, address: str) -> Leaves:
        whole, shapes, origins = frozen.layout(run)
        of_whole, like = flatten(whole), frozen.by_name(shapes)
        there, digest = _opened(address, whole[0]), hashlib.sha256()
        saved = set(self.about.get("saved", {}).get("leaves", ()))
        for origin in sorted(origin for origin, name in origins.items() if name not in saved):
            if origin not in there or (x := there[origin]).shape != of_whole[origin].shape:
                raise ValueError(f"it has no {origin} of shape {list(of_whole[origin].shape)}")
            x = x.astype(of_whole[origin].dtype, copy=False)
            x = frozen.narrowed(origin, x, like[origins[origin]].dtype)
            add_to_digest(digest, origin, x)
            yield origins[origin], x
        _compare(digest.hexdigest(), self.about["sha256"])

    def _of_file(self, run: Run, file: str) -> Leaves:
        path, like = storage.path("base", file), frozen.by_name(frozen.abstract_frozen(run))
        if not storage.is_file(path):
            raise ValueError("there is no such file")
        digest = hashlib.sha256()
        for name, x in portable.read_leaves(storage.cached(path)):
            if name not in like or (x.shape, x.dtype) != (like[name].shape, like[name].dtype):
                raise ValueError(f"its {name} is none of the run's frozen weights")
            add_to_digest(digest, name, x)
            yield name, x
        _compare(digest.hexdigest(), self.about["saved"]["sha256"])


def _compare(found: str, recorded: str) -> None:
    if found != recorded:
        raise ValueError(
            f"its weights differ from those that the run was trained with (SHA-256 {found[:12]}, "
            f"not {recorded[:12]})"
        )


def _pinned(about: Mapping[str, Any]) -> str:
    """The recorded source, on the hub at its recorded revision."""
    if "revision" not in about:
        return about["from"]
    return f"{about['from'].partition('@')[0]}@{about['revision']}"


def _opened(address: str, shapes: Any) -> Mapping[str, np.ndarray]:
    """A model's leaves by name; a language model's are read when they are looked up."""
    if not hub.is_address(address):
        path = storage.path("base", address)
        if not storage.is_file(path) and not storage.files(path):
            raise ValueError("there is no such file or folder")
    if pretrained.is_language_model(address):
        return pretrained.open(address).matched(shapes)
    if not portable.is_one_model(address):
        raise ValueError("it is neither a model's folder nor an exported file")
    return portable.read(address).leaves


def attached(workdir: storage.Location, run: Run, copy: str | Path | None = None) -> Run:
    """The run with the base that its folder records, or with none if that has no checkpoint.

    No weights are read.

    Args:
        workdir: the run's folder.
        run: the run.
        copy: the address of another copy of the base, or None.

    Raises:
        ValueError: if `copy` would have no effect, or the folder's run froze other parameters.
    """
    if run.task.split is None:
        if copy is not None:
            raise ValueError(f"base={str(copy)!r} has no effect: the run has no frozen weights")
        if record.trained_config(workdir) is not None:
            _check_parameters(workdir, _recorded(workdir), run)
        return run
    if not steps_in(workdir / record.CHECKPOINTS):
        if copy is not None:
            raise ValueError(
                f"base={str(copy)!r} is for resuming, but {str(workdir)!r} has no checkpoint: a "
                f"new run takes its base from --start"
            )
        return dataclasses.replace(run, base=None)
    about = _recorded(workdir)
    _check_parameters(workdir, about, run)
    if copy is not None and not hub.is_address(copy):
        copy = storage.absolute(storage.path("base", copy))
    base = StoredBase(workdir, about, None if copy is None else str(copy))
    return dataclasses.replace(run, base=base)


def _check_parameters(workdir: storage.Location, about: Mapping[str, Any], run: Run) -> None:
    if (before := about.get("parameters", {})) != (now := _parameters(run)):
        said = lambda counts: " and ".join(f"{n:,} {kind}" for kind, n in counts.items()) or "none"
        raise ValueError(
            f"the run in {str(workdir)!r} has other frozen parameters: {said(before)} there, "
            f"{said(now)} here. Nothing was changed"
        )


def _recorded(workdir: storage.Location) -> dict[str, Any]:
    content = record.read_config(workdir / record.CONFIG)
    about = content.get("base") if isinstance(content, dict) else None
    if about is None:
        return {}
    has = lambda entry, **kinds: (
        isinstance(entry, dict) and all(isinstance(entry.get(k), v) for k, v in kinds.items())
    )
    if not (
        has(about, parameters=dict)
        and about.keys() & {"from", "saved"}
        and ("from" not in about or has(about, **{"from": str}, sha256=str))
        and ("saved" not in about or has(about["saved"], sha256=str, leaves=list))
    ):
        path = workdir / record.CONFIG
        raise ValueError(f"{path} has a damaged 'base' entry; nothing was changed")
    return about


def _parameters(run: Run) -> dict[str, int]:
    """The numbers of frozen parameters by their type."""
    counts: dict[str, int] = {}
    for x in jax.tree.leaves(frozen.abstract_frozen(run)):
        counts[str(x.dtype)] = counts.get(str(x.dtype), 0) + x.size
    return counts


def keep(workdir: storage.Location, run: Run) -> dict[str, Any] | None:
    """Places the frozen weights, saves those that need it, and returns the entry "base".

    All processes call this together, before `config.json` is written. `FILE` appears atomically and
    before the first checkpoint, so a run that is killed meanwhile simply begins again.

    Returns:
        None for a run without frozen weights.

    Raises:
        ValueError: as `frozen.frozen_weights`.
        OSError: if the file cannot be written; a ValueError at the other processes.
    """
    if run.task.split is None:
        return None
    held = frozen.held(run)
    if isinstance(base := run.base, StoredBase):
        if base.copy is None or "from" not in base.about:
            return dict(base.about)
        return {k: x for k, x in base.about.items() if k != "revision"} | _source(base.copy)
    about: dict[str, Any] = {"parameters": _parameters(run)}
    leaves = frozen.by_name(held.tree)
    if held.read and run.start is not None and run.start.address is not None:
        revision = (run.start.about or {}).get("revision")
        about |= _source(run.start.address, revision) | {"sha256": held.sha256}
        for origin in held.read:
            del leaves[frozen.layout(run).origins[origin]]
    if leaves:
        about["saved"] = {"leaves": sorted(leaves), "sha256": _save(workdir / FILE, leaves)}
    return about


def _source(address: str, revision: str | None = None) -> dict[str, str]:
    if not hub.is_address(address):
        return {"from": address}
    if revision is None and pretrained.is_language_model(address):
        revision = pretrained.open(address).revision
    return {"from": address, "revision": revision or published.fetch(address).parent.name}


def _save(path: storage.Location, leaves: Mapping[str, jax.Array]) -> str:
    """Writes the leaves, with one at a time on the host; the main process returns their hash."""
    digest = hashlib.sha256()

    def gathered() -> Leaves:
        for name, x in sorted(leaves.items()):
            if x.is_fully_addressable or x.is_fully_replicated:
                on_host = np.asarray(jax.numpy.copy(x))  # an array keeps its copy on the host
            else:
                on_host = np.asarray(multihost_utils.process_allgather(x, tiled=True))
            add_to_digest(digest, name, on_host)
            yield name, on_host

    every, failure = gathered(), None
    if multihost.is_main():
        try:
            with storage.writing(path) as temporary:
                portable.write_leaves(temporary, every)
        except OSError as error:
            failure = error
    for _ in every:  # every process takes part in every gather, also after a failure
        pass

    def report() -> None:
        if failure is not None:
            raise failure

    multihost.decided_by_main(report, within=SAVING_SECONDS)
    return digest.hexdigest()
