"""Checkpoints: the state and the configuration that it belongs to, saved asynchronously."""

import contextlib
import logging
import math
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import ModuleType
from typing import Any

import jax

from jaxdist import formats, storage
from jaxdist.launch.allocator import release_freed_memory
from jaxdist.training import migration, multihost
from jaxdist.training.checkpoint_folders import COMMITTED, remove_incomplete, steps_in
from jaxdist.training.checkpoint_reading import DamagedError, checksum, read_note, readable
from jaxdist.training.config_changes import MAY_CHANGE, OF_ELASTIC, check_same, differences, moved
from jaxdist.training.digest import digest, programs
from jaxdist.training.faults import LostProcessError
from jaxdist.training.resize import make_resize, with_workers
from jaxdist.training.run import Run
from jaxdist.training.saving import LARGE, Saves
from jaxdist.training.state import TrainState, abstract

__all__ = [
    "COMMITTED",
    "KEPT",
    "MAY_CHANGE",
    "OF_ELASTIC",
    "Checkpoints",
    "DamagedError",
    "check_same",
    "checksum",
    "differences",
    "moved",
    "programs",
    "read_note",
    "readable",
    "steps_in",
    "warn_of_changed_defaults",
]

KEPT = 2
"""Checkpoints that stay on disk: the last one, and the one before it in case that is damaged."""

IN_FLIGHT = 2**26
"""The lowest limit on the bytes of arrays that a process writes or reads at a time."""

IN_FLIGHT_REMOTE = 2**30
"""The same for a bucket, whose latency needs more requests in parallel."""

log = logging.getLogger(__name__)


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
            remove_incomplete(self._directory)
        self._saves = Saves(self._directory, self.latest, self._make_manager)
        self._retention = _Retention()
        self._in_flight = IN_FLIGHT / 1e9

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
        item = self._directory / str(step) / "state"
        with readable(self._directory, step, "state"):
            if padded := resized and len(template.taken) != saved:  # with zeros, by Orbax
                _check_shapes(item, stored.params)
            state = _read_state(item, stored, strict=not padded)
            if digest(state) != note["digest"]:
                raise DamagedError("its numbers are not the ones that were saved")
        if _local_bytes(state) > LARGE:
            release_freed_memory()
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
            "digest": digest(state),
            "workers": self._run.workers.num,
            "log": dict(counts),
        }
        note = formats.stamped("checkpoint", note)
        note["checksum"] = checksum(note)
        items = _items(state)
        chunks = _orbax().SaveArgs(chunk_byte_size=_chunk_bytes(state, self._run.workers.num))
        stored = args.StandardSave(items, save_args=jax.tree.map(lambda _: chunks, items))
        size, largest = _local_bytes(state), max(map(_shard_bytes, jax.tree.leaves(state)))
        self._in_flight = _gigabytes_in_flight(self._directory, size, largest)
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
        handlers = {
            "state": ocp.StandardCheckpointHandler(save_concurrent_gb=self._in_flight),
            "note": ocp.JsonCheckpointHandler(),
        }
        return ocp.CheckpointManager(self._directory, options=options, item_handlers=handlers)


def _read_state(item: storage.Location, template: TrainState, *, strict: bool) -> TrainState:
    """The stored state in the template's layout, read a few arrays at a time."""
    from etils import epath

    # Orbax counts whole chunks, and a chunk that another layout stored may span the whole array.
    largest = max(math.prod(x.shape) * x.dtype.itemsize for x in jax.tree.leaves(template))
    limit, ocp = _gigabytes_in_flight(item, _local_bytes(template), largest), _orbax()
    handler = ocp.StandardCheckpointHandler(restore_concurrent_gb=limit)
    with contextlib.closing(handler):
        args = ocp.args.StandardRestore(_items(template), strict=strict)
        return TrainState(**handler.restore(epath.Path(item), args=args))


def _gigabytes_in_flight(location: storage.Location, size: int, largest: int) -> float:
    """Orbax's limit on concurrent I/O: an eighth of `size`, but more than its `largest` request.

    By default it starts all arrays at once, and TensorStore holds two or three copies of each.
    """
    least = IN_FLIGHT_REMOTE if storage.is_remote(location) else IN_FLIGHT
    return max(least, size / 8, 1.01 * largest) / 1e9


def _shard_bytes(x: jax.Array) -> int:
    return math.prod(x.sharding.shard_shape(x.shape)) * x.dtype.itemsize


def _local_bytes(state: TrainState) -> int:
    """The bytes of a state on this process's devices."""
    leaves = jax.tree.leaves(state)
    return sum(_shard_bytes(x) * len(x.sharding.addressable_devices) for x in leaves)


def _check_shapes(item: storage.Location, params: Any) -> None:
    """Orbax would pad the parameters of a smaller model just as it pads the rows of workers."""
    from etils import epath

    stored = _orbax().StandardCheckpointHandler().metadata(epath.Path(item)).tree["params"]
    old, new = (sorted(x.shape[1:] for x in jax.tree.leaves(tree)) for tree in (stored, params))
    if old != new:
        raise ValueError("its parameters have other shapes than the model's")


def warn_of_changed_defaults(run: Run, checkpoint: Path) -> None:
    """A run that was assembled in Python cannot be rebuilt with the defaults of 0.1.0."""
    if options := migration.options_to_pass(run.rule, abstract(run).params):
        log.warning(
            "checkpoint %s was saved by jaxdist 0.1.0, whose defaults differed: to continue it "
            "unchanged, the run must be built with %s",
            checkpoint,
            " and ".join(options),
        )


def _orbax() -> ModuleType:
    import orbax.checkpoint as ocp  # late: a run's first step need not wait for it

    return ocp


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
