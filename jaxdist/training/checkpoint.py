"""Checkpoints: the state and the configuration that it belongs to, saved asynchronously."""

import contextlib
import functools
import gc
import json
import logging
import re
import shutil
import sys
import time
import zlib
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from types import ModuleType
from typing import Any

import jax
import jax.numpy as jnp

from jaxdist import formats, storage
from jaxdist.training import migration, multihost
from jaxdist.training.faults import LostProcessError
from jaxdist.training.resize import make_resize, with_workers
from jaxdist.training.run import Run
from jaxdist.training.saving import Saves
from jaxdist.training.state import TrainState, abstract

KEPT = 2
"""Checkpoints that stay on disk: the last one, and the one before it in case that is damaged."""

COMMITTED = "commit_success.txt"
"""The marker that Orbax writes last into a checkpoint, as it did for jaxdist 0.1.0 and 0.2.0."""

MAY_CHANGE = (
    *("steps", "epochs", "eval_every", "log_every", "checkpoint_every", "tensorboard"),
    *("wandb", "local", "mesh.fsdp", "mesh.tensor", "until", "read_ahead", "read_processes"),
    *("checkpoint_seconds", "federated.store", "federated.delta", "eval_models", "eval_examples"),
    *(f"teacher.{name}" for name in ("coordinator", "teachers", "secret", "patience", "lease")),
    *("teacher.in_flight", "teacher.most"),
)
"""Keys that may change when a run goes on: its length, what it writes, how it is laid out, where
teachers are and how they are asked; and where the files of the user's own parts are, the keys that
end in `.import`."""

LOCATION = re.compile(r"data\.(\w+_)?(path|dir|train|test)|teacher\.path")
"""Keys that say where data is. `record.check_free` compares the data's fingerprint instead."""

OF_ELASTIC = ("workers", "base_workers", "rescale")
"""Keys that may change besides in an elastic run."""

_NOTE = {"config": dict, "digest": list, "workers": int, "log": dict}

_LOST = re.compile(r"^(DATA_LOSS|OUT_OF_RANGE|NOT_FOUND)|ZSTD_decompress|Truncated Zstd")
"""How TensorStore reports a file that is corrupt, truncated or missing."""

log = logging.getLogger(__name__)


class DamagedError(ValueError):
    """A checkpoint fails one of its own checks."""


class _Retention:
    """Orbax's preservation policy: interim checkpoints never displace the last `KEPT` others."""

    def __init__(self) -> None:
        self.interim: set[int] = set()

    def should_preserve(self, checkpoints: Sequence[Any], *, context: Any) -> list[bool]:
        """For each checkpoint, whether it stays on disk."""
        del context
        steps = sorted(each.step for each in checkpoints)
        regular = [step for step in steps if step not in self.interim]
        kept = {*regular[-KEPT:], *steps[-1:]} if regular else {*steps[-KEPT:]}
        return [each.step in kept for each in checkpoints]


class Checkpoints:
    """The checkpoints of one run, in one directory.

    Args:
        directory: where they are; it need not exist.
        run: the run.
        clean: whether what an interrupted save has left may be removed, as by the run itself. Who
            only reads would remove what a living run is just saving.
    """

    def __init__(self, directory: str | Path, run: Run, *, clean: bool = False):
        self._directory, self._run = storage.absolute(directory), run
        if clean and multihost.is_main():
            _remove_incomplete(self._directory)
        self._saves = Saves(self._directory, self.latest, self._make_manager)
        self._retention = _Retention()

    def __enter__(self) -> "Checkpoints":
        return self

    def __exit__(self, kind, error: BaseException | None, trace) -> None:
        """Closes; an error from before is raised rather than that of a save that failed too."""
        if isinstance(error, LostProcessError):
            self._saves.give_up()
        try:
            self.close()
        except Exception:
            if error is None:
                raise

    def latest(self) -> int | None:
        """The step of the last complete checkpoint, None if there is none."""
        return max(steps_in(self._directory), default=None)

    def _some(self, step: int | None) -> int:
        if (chosen := self.latest() if step is None else step) is None:
            raise ValueError(f"{self._directory} holds no complete checkpoint")
        return chosen

    def restore(self, step: int | None = None) -> TrainState:
        """A checkpoint's state, laid out as the run is, which need not be as it was saved.

        An elastic run may have another number of workers than that which saved; see
        `resize.make_resize`.

        Args:
            step: of a complete checkpoint; None for the last one.

        Raises:
            ValueError: if the checkpoint is damaged, was written by a newer jaxdist, or is of
                another configuration. Nothing on disk is changed.
        """
        step, run = self._some(step), self._run
        version, note = read_note(self._directory, step)
        check_same(note["config"], run, f"checkpoint {self._directory / str(step)}")
        saved = note["workers"]
        resized = saved != run.workers.num
        template = with_workers(run, saved, padded=True) if resized else abstract(run)
        stored = migration.stored_state(template) if version == 1 else template
        if version == 1 and run.resumed is None:
            warn_of_changed_defaults(run, self._directory / str(step))
        with readable(self._directory, step, "state"):
            if padded := resized and len(template.taken) != saved:  # with zeros, by Orbax
                _check_shapes(self._directory / str(step) / "state", stored.params)
            args = _orbax().args
            items = args.Composite(state=args.StandardRestore(_items(stored), strict=not padded))
            state = TrainState(**self._manager.restore(step, args=items)["state"])
            if _digest(state) != note["digest"]:
                raise DamagedError("its numbers are not the ones that were saved")
        if version == 1:
            state = migration.current_state(state, template)
        return make_resize(run, saved)(state) if resized else state

    def note(self, step: int | None = None) -> dict[str, Any]:
        """A checkpoint's note, without the state; of the last one without a step.

        Raises:
            ValueError: if it is damaged, or was written by a newer jaxdist.
        """
        return read_note(self._directory, self._some(step))[1]

    def save(self, state: TrainState, step: int, counts: Mapping[str, Any]) -> None:
        """Starts to save; returns as soon as the state's memory may be reused.

        Args:
            state: the state.
            step: the steps that are done.
            counts: what the run's lines count up, as `RunLog.note` gives it.

        Raises:
            SaveError: if this or the save before it fails.
        """
        args = _orbax().args
        note = {
            "config": self._run.description,
            "digest": _digest(state),
            "workers": self._run.workers.num,
            "log": dict(counts),
        }
        note = formats.stamped("checkpoint", note)
        note["checksum"] = checksum(note)
        items = _items(state)
        chunks = _orbax().SaveArgs(chunk_byte_size=_chunk_bytes(state, self._run.workers.num))
        stored = args.StandardSave(items, save_args=jax.tree.map(lambda _: chunks, items))
        size = sum(x.nbytes for x in jax.tree.leaves(state.own))
        self._saves.start(step, args.Composite(state=stored, note=args.JsonSave(note)), size)

    def save_interim(self, state: TrainState, step: int, counts: Mapping[str, Any]) -> None:
        """As `save`, but the next save replaces it, and it displaces no other checkpoint."""
        self._retention.interim.add(step)
        self.save(state, step, counts)

    def check(self) -> None:
        """Looks whether a save in the background has failed, without waiting for it.

        Raises:
            SaveError: if it has.
        """
        self._saves.check()

    def wait(self) -> None:
        """Waits until everything is on disk.

        Raises:
            SaveError: if the last save fails.
        """
        self._saves.wait()

    def close(self) -> None:
        """Waits until everything is on disk, and ends what was used for it.

        Raises:
            SaveError: if the last save fails.
        """
        self._saves.close()

    @property
    def _manager(self):
        return self._saves.manager

    def _make_manager(self, barrier):
        ocp = _orbax()
        complete = (self._directory / str(step) for step in steps_in(self._directory))
        unmarked = not all(storage.is_file(folder / COMMITTED) for folder in complete)
        options = ocp.CheckpointManagerOptions(
            preservation_policy=self._retention,
            create=not storage.is_remote(self._directory),  # gcsfs would create a missing bucket
            atomicity_options=ocp.options.AtomicityOptions(
                ocp.options.AtomicityMode.COMMIT_FILE, allow_legacy_atomic_rename=unmarked
            ),
            async_options=ocp.AsyncOptions(barrier_sync_fn=barrier),
        )
        return ocp.CheckpointManager(self._directory, options=options)


def read_note(directory: storage.Location, step: int) -> tuple[int, dict[str, Any]]:
    """A checkpoint's format version, and its note in the current format."""
    with readable(directory, step, "note"):
        note = json.loads(storage.read(directory / str(step) / "note" / "metadata").decode())
        formats.opened("checkpoint", note, f"checkpoint {directory / str(step)}")
        if not isinstance(note, dict) or note.pop("checksum", None) != checksum(note):
            raise DamagedError("its note is not the one that was saved")
        version = note.get(formats.KEY, 1 if "told" in note else 2)
        if version == 1:
            note |= {"log": note["told"], "config": migration.pinned(note["config"])}
        if odd := [key for key, kind in _NOTE.items() if not isinstance(note.get(key), kind)]:
            raise ValueError(f"its note has no valid {', '.join(odd)}")
    return version, {key: note[key] for key in _NOTE}


@contextlib.contextmanager
def readable(directory: storage.Location, step: int, item: str) -> Iterator[None]:
    """Turns whatever goes wrong in reading into one error that names the checkpoint."""
    try:
        with _quiet():
            yield
    except formats.NewerFormatError:
        raise
    except Exception as error:
        folder = directory / str(step)
        earlier = [s for s in steps_in(directory) if s < step]
        instead = f"resume from step {earlier[-1]}" if earlier else "restart from step 0"
        advice = (
            f"It is damaged: move it out of {directory.name}/ to {instead}"
            if _is_damage(error, folder / item)
            else "It may be intact, so keep it: check that its files are readable, and that "
            "the model, optimizer and rule are the ones that saved it. A copy of the workdir "
            f"without it would {instead}"
        )
        reason = next(iter(str(error).splitlines()), type(error).__name__)
        raise ValueError(
            f"checkpoint {folder} cannot be restored ({reason[:120]}). Nothing was changed. "
            f"{advice}"
        ) from None


def _check_shapes(item: storage.Location, params: Any) -> None:
    """Orbax would pad the parameters of a smaller model just as it pads the rows of workers."""
    from etils import epath

    stored = _orbax().StandardCheckpointHandler().metadata(epath.Path(item)).tree["params"]
    old, new = (sorted(x.shape[1:] for x in jax.tree.leaves(tree)) for tree in (stored, params))
    if old != new:
        raise ValueError("its parameters have other shapes than the model's")


def _is_damage(error: BaseException | None, item: Path) -> bool:
    """Whether a failure to read `item` proves damage, rather than a mismatch or an I/O problem."""
    try:
        if not storage.is_remote(item):
            item.stat()
        elif not storage.files(item):
            return True
    except OSError as missing:
        return isinstance(missing, FileNotFoundError)
    while error is not None:
        if isinstance(error, DamagedError | json.JSONDecodeError | UnicodeDecodeError):
            return True
        if _LOST.search(str(error)):
            return True
        error = error.__cause__ or error.__context__
    return False


def warn_of_changed_defaults(run: Run, checkpoint: Path) -> None:
    """A run that was assembled in Python cannot be rebuilt with the defaults of 0.1.0."""
    if options := migration.options_to_pass(run.rule, abstract(run).params):
        log.warning(
            "checkpoint %s was saved by jaxdist 0.1.0, whose defaults differed: to continue it "
            "unchanged, the run must be built with %s",
            checkpoint,
            " and ".join(options),
        )


def steps_in(directory: str | Path) -> list[int]:
    """The steps of the complete checkpoints in a directory, which need not exist; ascending.

    A checkpoint is complete once it holds the file `COMMITTED`. One of format 1 or 2 needs no such
    file, since its folder got its name only when it was complete.
    """
    folders = _folders(storage.located(directory))
    return sorted(int(name) for name, complete in folders.items() if complete)


def _folders(directory: storage.Location) -> dict[str, bool]:
    """For each folder that is named after a step, whether its checkpoint is complete."""
    if storage.is_remote(directory):
        files = set(storage.files(directory))
        names = {file.partition("/")[0] for file in files if "/" in file}
        return {
            name: f"{name}/{COMMITTED}" in files or _was_renamed(directory / name)
            for name in names
            if name.isdecimal()
        }
    with contextlib.suppress(FileNotFoundError):
        folders = [each for each in directory.iterdir() if each.name.isdecimal()]
        return {folder.name: _is_committed(folder) for folder in folders}
    return {}


def _is_committed(folder: Path) -> bool:
    """Raises if it cannot be told, as an unreadable checkpoint must not be taken for incomplete."""
    try:
        (folder / COMMITTED).stat()
    except (FileNotFoundError, NotADirectoryError):
        return _was_renamed(folder)
    return True


def _was_renamed(folder: storage.Location) -> bool:
    """Whether its note is of format 1 or 2, whose saves ended by renaming the folder."""
    try:
        note = json.loads(storage.read(folder / "note" / "metadata"))
    except (FileNotFoundError, NotADirectoryError, ValueError):
        return False
    return isinstance(note, dict) and "checksum" in note and formats.KEY not in note


def _remove_incomplete(directory: storage.Location) -> None:
    """Removes what interrupted saves have left, and nothing else that is in the directory."""
    left = [directory / name for name, complete in _folders(directory).items() if not complete]
    if not storage.is_remote(directory):
        left += directory.glob("*.orbax-checkpoint-tmp*")  # left by jaxdist 0.1.0 and 0.2.0
        left = [folder for folder in left if folder.is_dir() and not folder.is_symlink()]
    for folder in left:
        log.warning("removing %s, whose save was interrupted", folder)
        if storage.is_remote(folder):
            for name in storage.files(folder):
                storage.remove(folder / name)
        else:
            shutil.rmtree(folder)


def check_same(saved: Mapping[str, Any], run: Run, where: str) -> None:
    """Checks that a run may go on where one of the configuration `saved` stopped.

    Raises:
        ValueError: if they differ in more than `MAY_CHANGE`, `LOCATION` and, for an elastic run,
            `OF_ELASTIC`; it names the keys and both values.
    """
    old, new = run.completed(saved), run.description
    if found := differences(old, new, (*MAY_CHANGE, *moved(old, new), *OF_ELASTIC * run.elastic)):
        several = "workers" in old and old["workers"] != new.get("workers")
        hint = ", or base_workers for another number of workers" * (several and not run.elastic)
        raise ValueError(
            f"{where} is of another configuration ({'; '.join(found)}). Nothing was changed; "
            f"use another workdir, or the configuration that it was made with{hint}"
        )


def moved(there: Mapping[str, Any], here: Mapping[str, Any]) -> list[str]:
    """The `LOCATION` keys in which two configurations give different paths."""
    old, new = _flat(there), _flat(here)
    is_path = lambda key: all(isinstance(each.get(key), str | None) for each in (old, new))
    differ = [key for key in sorted(old | new) if old.get(key) != new.get(key)]
    return [key for key in differ if LOCATION.fullmatch(key) and is_path(key)]


def differences(
    there: Mapping[str, Any], here: Mapping[str, Any], may_change: Sequence[str] = ()
) -> list[str]:
    """The keys in which two configurations differ, each with both values."""
    old, new = _flat(there), _flat(here)
    return [
        f"{key}: {_shown(old, key)} there, {_shown(new, key)} here"
        for key in sorted(old | new)
        if not _may_change(key, old, new, may_change)
        and old.get(key) != new.get(key)  # what is None is as if it were not there
    ]


def _may_change(key: str, old: Mapping, new: Mapping, keys: Sequence[str]) -> bool:
    if key == "federated.store" and (old.get(key) is None) != (new.get(key) is None):
        return False  # states are in the checkpoint, or in the file
    return key in keys or key.endswith(".import")


def _shown(flat: Mapping[str, Any], key: str) -> str:
    return repr(flat[key]) if key in flat else "absent"


def _flat(config: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    flat: dict[str, Any] = {}
    for key, value in config.items():
        if isinstance(value, Mapping):
            flat |= _flat(value, f"{prefix}{key}.")
        else:
            flat[f"{prefix}{key}"] = list(value) if isinstance(value, tuple) else value
    return flat


def _orbax() -> ModuleType:
    import orbax.checkpoint as ocp  # late: a run's first step need not wait for it

    return ocp


def checksum(note: Mapping[str, Any]) -> int:
    """A number by which a damaged note is noticed; it is no signature."""
    return zlib.crc32(json.dumps(note, sort_keys=True).encode())


def _items(state: TrainState) -> dict[str, Any]:
    """The state by name; without what its way keeps where that is nothing, as before 0.2."""
    items = state._asdict()
    return (
        items if jax.tree.leaves(state.extra) else {n: x for n, x in items.items() if n != "extra"}
    )


def _chunk_bytes(state: TrainState, workers: int) -> int:
    """The size of stored chunks: a small part of one model, so that one can be read alone."""
    model = sum(x.nbytes for x in jax.tree.leaves(state.params)) // workers
    return min(max(model // 16, 2**20), 2**26)


def programs(run: Run) -> dict[str, jax.stages.Lowered]:
    """The program that a save and a restore execute, lowered without any data."""
    state = abstract(run)
    return {"digest": _bit_sums.lower(state, state.step.sharding)}


def _digest(state: TrainState) -> list[int]:
    """For each leaf the sum of its bit patterns modulo 2^32, which no layout changes."""
    return _bit_sums(state, state.step.sharding).tolist()


@functools.partial(jax.jit, static_argnums=1)
def _bit_sums(tree: Any, sharding: jax.sharding.Sharding) -> jax.Array:
    def one(x):
        if jnp.issubdtype(x.dtype, jax.dtypes.prng_key):
            x = jax.random.key_data(x)
        x = x.astype(jnp.uint8) if x.dtype == bool else x
        bits = jax.lax.bitcast_convert_type(x, f"uint{8 * x.dtype.itemsize}")
        return bits.astype(jnp.uint32).sum(dtype=jnp.uint32)

    sums = jnp.stack([one(x) for x in jax.tree.leaves(tree)])
    return jax.lax.with_sharding_constraint(sums, sharding)


@contextlib.contextmanager
def _quiet() -> Iterator[None]:
    """Keeps what the readers' threads print about a failed read off the console."""
    before, sys.unraisablehook = sys.unraisablehook, lambda _: None
    loggers = [logging.getLogger(name) for name in ("asyncio", "absl")]
    levels = [logger.level for logger in loggers]
    for logger in loggers:
        logger.setLevel(logging.CRITICAL)
    try:
        yield
    except Exception:
        time.sleep(0.2)  # other reads of the same checkpoint are still failing
        gc.collect()
        raise
    finally:
        sys.unraisablehook = before
        for logger, level in zip(loggers, levels, strict=True):
            logger.setLevel(level)
