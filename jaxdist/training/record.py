"""The folder of a run: whether it can be used, and what is in it about the run."""

import contextlib
import importlib.metadata
import json
import logging
import platform
import secrets
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import jax

from jaxdist import formats, storage
from jaxdist._version import __version__
from jaxdist.tasks import ACCURACY, Headline
from jaxdist.training import data_record, hf_files, metrics, migration, multihost
from jaxdist.training.checkpoint import check_same, differences, moved, steps_in
from jaxdist.training.divergence import DivergedError
from jaxdist.training.lock import SILENCE, Lease, Lock
from jaxdist.training.metrics import write_json
from jaxdist.training.run import Run
from jaxdist.training.sharing import check_shared

CONFIG, METRICS, SUMMARY = "config.json", "metrics.jsonl", "summary.json"
CHECKPOINTS, PLOTS, TENSORBOARD = "checkpoints", "plots", "tensorboard"
PROFILE, WANDB = "profile", "wandb.json"
DIVERGED, STATISTICS = "diverged.json", "statistics.npz"
_TRACKED = ("project", "id")

log = logging.getLogger(__name__)


@contextlib.contextmanager
def claimed(
    workdir: str | Path, run: Run, *, allow_changed_data: bool = False
) -> Iterator[tuple[Path, Lock | Lease | None]]:
    """Makes sure that the workdir can be written and is of this run alone, until the end of it.

    What has neither a checkpoint nor a summary there did not train, and is in nobody's way.

    Yields:
        Its absolute path and, at the main process, the lock.

    Raises:
        ValueError: at all processes, if it is no local path or `gs://` address, cannot be written,
            is not shared by all processes, is in use by another run, or `check_free` refuses it.
    """
    path = storage.absolute(storage.path("workdir", workdir))
    with contextlib.ExitStack() as stack:
        lock: Lock | Lease | None = None

        def claim() -> None:
            nonlocal lock
            try:
                _check_writable(path)
                if storage.is_remote(path):
                    lock = stack.enter_context(Lease(path))
                else:
                    lock = stack.enter_context(Lock(path))
            except OSError as error:
                why = error.strerror
                raise ValueError(f"workdir={str(path)!r} cannot be written: {why}") from None
            if changes := check_free(path, run, allow_changed_data=allow_changed_data):
                log.warning("%s was trained on other data (%s)", path, "; ".join(changes))

        multihost.decided_by_main(claim, within=3 * SILENCE)
        check_shared(path)
        yield path, lock


def _check_writable(path: storage.Location) -> None:
    if storage.is_remote(path):
        probe = path / f".writable-{secrets.token_hex(8)}"
        storage.write(probe, "jaxdist")
        storage.remove(probe)
        return
    path.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryFile(dir=path):
        pass


def check_free(path: str | Path, run: Run, *, allow_changed_data: bool = False) -> list[str]:
    """Makes sure that a folder, which need not exist, is of no other run; changes nothing.

    Returns:
        How the data has changed, if that is allowed.

    Raises:
        ValueError: if a run of another configuration or on other data has been trained there, a
            finished run would be overwritten, the run writes to another project of Weights &
            Biases, or a newer jaxdist wrote one of its files.
    """
    path, changes = storage.located(path), []
    if (config := _trained_config(path)) is not None:
        run = run if run.resumed is None else run.resumed(run, config)
        check_same(config, run, f"workdir {str(path)!r}")
        _check_tracked(path, run)
        changes = _changed_data(path, run, config)
        if changes and not allow_changed_data:
            raise ValueError(
                f"workdir {str(path)!r} was trained on other data ({'; '.join(changes)}). Nothing "
                f"was changed. Restore the data, use another workdir, or pass --allow_changed_data "
                f"(allow_changed_data=True in Python) to resume on the present data"
            )
        _check_extensible(path, run)
    metrics.check_format(path / METRICS)
    formats.check_file("summary", path / SUMMARY)
    formats.check_file("diverged", path / DIVERGED)
    formats.check_file("wandb", path / WANDB)
    return changes


def _changed_data(path: Path, run: Run, config: Mapping[str, Any]) -> list[str]:
    """How the run's data differs from the data that was trained on in a folder."""
    if (before := recorded_data(path)) is None:
        keys = moved(run.completed(config), run.description)
        return [f"{key} has changed, and the run has no fingerprint to compare" for key in keys]
    return data_record.differences(before, _describe_data(run, before))


def _describe_data(run: Run, like: data_record.Record | None = None) -> dict[str, Any]:
    """The run's `data_record`, with the sizes of its shards and a hash of its soft labels."""
    dataset = run.unwrapped(run.dataset)
    shards = getattr(run.way, "parts", run.shards)  # a federated run's are its clients'
    described = data_record.describe(dataset, like) | {"shards": [len(each) for each in shards]}
    soft = data_record.soft_labels(run.dataset.train, dataset.train)
    return described | ({} if soft is None else {"soft_labels": soft})


def recorded_data(workdir: str | Path) -> dict[str, Any] | None:
    """What a run has recorded of its data set; None for a run of jaxdist 0.1.0 or 0.2.0.

    Raises:
        ValueError: if the record is damaged.
    """
    path = storage.located(workdir) / CONFIG
    content = read_config(path)
    if not isinstance(content, dict) or (recorded := content.get("dataset")) is None:
        return None
    if not data_record.is_record(recorded):
        raise ValueError(f"{path} has a damaged 'dataset' entry; nothing was changed")
    return recorded


def _check_extensible(path: Path, run: Run) -> None:
    """A finished run without checkpoints would be trained again from step 0, over its results."""
    summary = read_json(path / SUMMARY, "summary")
    is_run = isinstance(summary, dict) and "steps" in summary
    if is_run and finished(path, run) is None and not steps_in(path / CHECKPOINTS):
        raise ValueError(
            f"workdir {str(path)!r} holds a finished run of {summary['steps']} steps, but no "
            f"checkpoint from which to continue to {run.steps}. Nothing was changed; use another "
            f"workdir"
        )


def continued(workdir: str | Path, run: Run) -> Run:
    """The run as it continues in a folder: a run begun by jaxdist 0.1.0 keeps its old defaults.

    Raises:
        ValueError: if a newer jaxdist wrote the folder's `config.json`.
    """
    path = storage.path("workdir", workdir)
    config = trained_config(path)
    if config is None or run.resumed is None:
        return run
    resumed = run.resumed(run, config)
    if resumed is not run and multihost.is_main():
        log.warning(
            "%s keeps the settings it began with, the defaults of an earlier jaxdist: %s",
            path,
            "; ".join(differences(resumed.description, run.description)),
        )
    return resumed


def trained_config(workdir: str | Path) -> dict[str, Any] | None:
    """The configuration of the run that would resume in a folder; None if none can be read.

    Raises:
        ValueError: if a newer jaxdist wrote the folder's `config.json`.
    """
    path = storage.path("workdir", workdir)
    try:
        return _trained_config(path)
    except formats.NewerFormatError:
        raise
    except (OSError, ValueError):  # `claimed` reports it, at all processes
        return None


def _trained_config(path: Path) -> dict[str, Any] | None:
    """The configuration in a folder that holds a checkpoint or a summary, else None."""
    if (there := read_config(path / CONFIG)) is None:
        return None
    config = there.get("config") if isinstance(there, dict) else None
    if not isinstance(config, dict):
        raise ValueError(f"{path / CONFIG} is not what a run writes; nothing was changed")
    return config if storage.is_file(path / SUMMARY) or steps_in(path / CHECKPOINTS) else None


def _check_tracked(path: Path, run: Run) -> None:
    """Makes sure that what a run wrote to Weights & Biases goes on there."""
    if run.wandb is None or (tracked := read_json(path / WANDB, "wandb")) is None:
        return
    if not isinstance(tracked, dict) or not all(isinstance(tracked.get(k), str) for k in _TRACKED):
        raise ValueError(f"{path / WANDB} is not what a run writes; nothing was changed")
    if tracked["project"] != run.wandb:
        raise ValueError(
            f"wandb={run.wandb!r}: allowed is {tracked['project']!r}, where the run is already"
        )


def begin(workdir: Path, run: Run, start: int, base: Mapping[str, Any] | None = None) -> None:
    """Writes `config.json`, and removes the files that say how an earlier attempt ended.

    At step 0 it also removes the curves of a run that never saved, and copies the `hf_files`.
    `base` is the record of the frozen weights, from `stored_base.keep`.
    """
    if start == 0:
        for name in storage.files(workdir / TENSORBOARD):
            if name.startswith("events.out.tfevents.") and "/" not in name:
                storage.remove(workdir / TENSORBOARD / name)
        storage.remove(workdir / WANDB)
        hf_files.keep(workdir, run)
    described = describe(run)
    if run.start is not None:  # when it goes on nothing is read again
        before = (read_json(workdir / CONFIG) or {}).get("start")
        described["start"] = run.start.about if start == 0 else before
    if base is not None:
        described["base"] = dict(base)
    described["dataset"] = _describe_data(run)
    for name in (SUMMARY, DIVERGED, STATISTICS):
        if storage.is_file(workdir / name):
            storage.remove(workdir / name)
    write_json(workdir / CONFIG, formats.stamped("config", described))


def note_divergence(error: DivergedError) -> None:
    """Writes `diverged.json`, which sweeps and reports read."""
    content = {"step": error.step, "checkpoint": error.checkpoint}
    write_json(error.workdir / DIVERGED, formats.stamped("diverged", content))


def divergence(workdir: str | Path) -> DivergedError | None:
    """How the run in a folder diverged; None if it has not.

    A run that was trained to its end regardless, as by jaxdist 0.2.0, is recognised by its summary.
    """
    workdir = storage.located(workdir)
    if isinstance(noted := read_json(workdir / DIVERGED, "diverged"), dict):
        return DivergedError(workdir, noted["step"], noted["checkpoint"])
    summary = read_json(workdir / SUMMARY, "summary")
    names = "consensus_distance", "test_loss"
    if isinstance(summary, dict) and all(summary.get(name, 0) is None for name in names):
        return DivergedError(workdir, summary["steps"], None)
    return None


def began_as(workdir: Path, run: Run) -> bool:
    """Whether the last attempt in a folder had exactly this configuration and data."""
    config = (read_config(workdir / CONFIG) or {}).get("config")
    return config == run.description and not _changed_data(workdir, run, run.description)


def finished(workdir: str | Path, run: Run) -> dict[str, Any] | None:
    """The summary of this very run if it is in the workdir already, else None."""
    workdir = storage.located(workdir)
    summary = read_json(workdir / SUMMARY)
    formats.opened("summary", summary, workdir / SUMMARY)
    if not isinstance(summary, dict):
        return None
    reached = run.until is not None and summary.get("until") == str(run.until)
    return summary if reached or summary.get("steps") == run.steps else None


def describe(run: Run) -> dict[str, Any]:
    """What `config.json` holds: the configuration, the versions, the commit and the devices."""
    names = ("jax", "jaxlib", "flax", "optax", "orbax-checkpoint", "numpy")
    versions = {name: importlib.metadata.version(name) for name in names}
    mesh = run.workers.mesh
    return {
        "config": run.description,
        "headline": run.task.headline._asdict(),
        "versions": {"python": platform.python_version(), "jaxdist": __version__} | versions,
        "commit": _commit(),
        "devices": {
            "platform": mesh.devices.flat[0].platform,
            "kind": mesh.devices.flat[0].device_kind,
            "mesh": dict(mesh.shape),
            "workers_per_device": run.workers.per_device,
            "processes": jax.process_count(),
        },
    }


def headline(workdir: str | Path) -> Headline:
    """What the models of a workdir's run are compared by: accuracy if it is not recorded."""
    there = (read_config(storage.located(workdir) / CONFIG) or {}).get("headline")
    return ACCURACY if there is None else Headline(**there)


def read_config(path: str | Path) -> Any:
    """The content of a run's `config.json` in the current format; None if there is no file."""
    return current_config(read_json(path), storage.located(path))


def current_config(content: Any, path: Path) -> Any:
    """The content of the `config.json` at `path`, of any format version, in the current format.

    Raises:
        ValueError: if a newer jaxdist wrote it.
    """
    content = formats.opened("config", content, path)
    if not isinstance(content, dict) or not isinstance(content.get("config"), dict):
        return content
    if "versions" in content and "headline" not in content:  # format 1
        return content | {"config": migration.pinned(content["config"])}
    return content


def read_json(path: str | Path, kind: str | None = None) -> Any:
    """The content of a JSON file; None if there is no file.

    Args:
        path: the file.
        kind: a key of `formats.VERSIONS`, to check the file's format version and leave it out.

    Raises:
        ValueError: if it is not JSON, or a newer jaxdist wrote it.
    """
    try:
        content = json.loads(storage.read(path))
    except FileNotFoundError:
        return None
    except ValueError as error:
        raise ValueError(f"{path} is no JSON file: {error}; nothing was changed") from None
    return content if kind is None else formats.opened(kind, content, path)


def _commit() -> str | None:
    """The commit of the checkout that jaxdist is imported from, None if it is in none."""
    root = Path(__file__).parents[2]
    if not (root / ".git").exists():
        return None
    command = ["git", "-C", str(root), "rev-parse", "--verify", "--quiet", "HEAD"]
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=10, check=False)
    except (OSError, subprocess.TimeoutExpired):
        return None
    return done.stdout.strip() or None
