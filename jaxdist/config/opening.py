"""Opens a trained run from its folder, with or without its training data."""

import contextlib
import dataclasses
import logging
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import jax
import numpy as np

from jaxdist import pretrained, storage, training
from jaxdist.config import language_models
from jaxdist.config.components import component
from jaxdist.config.config import Config, read_run
from jaxdist.config.mesh import Mesh
from jaxdist.data import Dataset
from jaxdist.training import Loaded, Portable, Run, data_record, portable, record
from jaxdist.training.checkpoint import read_note
from jaxdist.training.loading import checkpoint_step
from jaxdist.training.start import ADDRESS
from jaxdist.training.stored_base import ANOTHER_COPY

Build = Callable[[Config, Sequence[jax.Device], Path], Run]
Base = str | Path | None
"""Another copy of the source of a run's frozen weights, as for `training.load`."""

log = logging.getLogger(__name__)


def open_run(
    workdir: str | Path, run: Run | None, step: int | None, build: Build, base: Base = None
) -> Loaded:
    """`config.load`, given the function that builds a run from its configuration."""
    if run is not None:
        return training.load(workdir, run, step=step, base=base)
    return _open(workdir, step, build, base, model_only=False)


def open_models(workdir: str | Path, step: int | None, build: Build, base: Base = None) -> Loaded:
    """A run from which models are only to be taken, as for an export.

    It uses one device of this process, so each process of a cluster can open it on its own. The
    training data is read only if BatchNorm statistics may have to be re-estimated.

    Raises:
        ValueError: as `config.load`.
    """
    return _open(workdir, step, build, base, model_only=True)


def _open(
    workdir: str | Path, step: int | None, build: Build, base: Base, *, model_only: bool
) -> Loaded:
    folder = storage.path("workdir", workdir)
    if not storage.is_file(folder / record.CONFIG):
        raise ValueError(f"workdir={str(workdir)!r} holds no run ({record.CONFIG})")
    described = read_run(folder / record.CONFIG)
    alone = component("teacher", "none")
    config = dataclasses.replace(
        described, mesh=Mesh(), overlap="inside", wandb=None, teacher=alone
    )
    step = checkpoint_step(folder, step)
    workers = config.workers or _workers(folder)
    if config.base_workers:  # an elastic run may have saved this step with another number
        workers = read_note(folder / record.CHECKPOINTS, step)[1]["workers"]
    config = dataclasses.replace(config, workers=workers)
    devices = jax.local_devices()[:1] if model_only else jax.devices()
    number = next(n for n in range(min(len(devices), workers), 0, -1) if workers % n == 0)
    examples = not model_only or config.batch_norm == "reestimate"
    config = language_models.with_kept_tokenizer(config, folder)
    config, absent = _on_recorded_data(config, folder, examples)
    for source in absent:
        source.probing = True
    built = build(config, devices[:number], folder)
    built = dataclasses.replace(built, description=described.plain())
    loaded = training.load(folder, built, step=step, lazy=model_only, base=base)
    for source in absent:
        source.probing = False
    return loaded


def _on_recorded_data(
    config: Config, folder: Path, examples: bool
) -> tuple[Config, list[data_record.Absent]]:
    """The configuration with the data set that a run has recorded, and its absent sources.

    Args:
        config: the run's configuration.
        folder: the run's folder.
        examples: whether to read the data even if the run's record makes that unnecessary.

    Raises:
        ValueError: if the run has recorded nothing and its data cannot be read.
    """
    recorded = record.recorded_data(folder)
    if recorded is not None and not examples:
        return _without_examples(config, recorded, "the run was opened without its examples")
    try:
        dataset = config.data()
        if recorded is not None:
            dataset = _as_recorded(dataset, recorded, folder)
    except (ValueError, OSError, ImportError) as error:
        if recorded is None:
            raise ValueError(
                f"{error}. The run in {str(folder)!r} was saved before jaxdist 0.3.0, so opening "
                f"it needs its training data: put the data back at that path"
            ) from error
        reason = f"the examples of the run in {str(folder)!r} are unavailable: {error}"
        return _without_examples(config, recorded, reason)
    return dataclasses.replace(config, data=config.data.made_by(lambda: dataset)), []


def _as_recorded(dataset: Dataset, recorded: data_record.Record, folder: Path) -> Dataset:
    """The examples that are there now, with the fields that the run was trained with.

    Raises:
        ValueError: if they are of another number, shape or set of classes.
    """
    now = data_record.describe(dataset, recorded)
    if not (changes := "; ".join(data_record.differences(recorded, now))):
        return dataset
    if not data_record.interchangeable(recorded, now):
        raise ValueError(f"the data has been replaced since training ({changes})")
    log.warning(
        "the data of %s has changed since training (%s); the model keeps its own normalisation",
        folder,
        changes,
    )
    return data_record.restored(recorded, dataset.train, dataset.test)


def _without_examples(
    config: Config, recorded: data_record.Record, reason: str
) -> tuple[Config, list[data_record.Absent]]:
    """A configuration with the same model and state that reads no examples."""
    sources = [data_record.Absent(recorded[split], reason) for split in data_record.SPLITS]
    dataset, sizes = data_record.restored(recorded, *sources), recorded["shards"]

    def split(source: Any, number: int, seed: int) -> list[np.ndarray]:
        if number != len(sizes):  # the base workers of an elastic run
            return component("shards", "iid")(source, number, seed)
        return np.split(np.arange(sum(sizes)) % len(source), np.cumsum(sizes)[:-1])

    slot = "shards" if config.algorithm() is None else "partition"
    changes: dict[str, Any] = {
        "data": config.data.made_by(lambda: dataset),
        slot: getattr(config, slot).made_by(split),
        "label_noise": 0.0,
        "federated": dataclasses.replace(config.federated, features=None),
    }
    if config.attack.factory == "label_flip":
        changes["attack"] = component("attack", "none")
    return dataclasses.replace(config, **changes), sources


def _workers(folder: Path) -> int:
    """How many workers there were, of a run that had as many as there were devices."""
    devices = record.read_json(folder / record.CONFIG)["devices"]
    return devices["mesh"]["worker"] * devices["workers_per_device"]


def read_start(path: str, which: str, build: Build) -> Portable:
    """The model that a run begins from: one of a run's, or what `portable.read` gives.

    In a cluster every process reads it, and all get the same numbers.

    Raises:
        ValueError: as these.
    """
    is_local = not path.startswith(portable.HUB) and not storage.is_remote(path)
    origin = {"from": str(storage.path("start", path).absolute()) if is_local else path}
    try:
        if portable.is_one_model(path):
            model = portable.read(path)
            return model._replace(about=_of_file(model.about) | origin | {ADDRESS: origin["from"]})
        return open_models(path, None, build).portable(which, **origin)
    except ValueError as error:
        advice = "Start from a file written by `jaxdist export RUN FILE --base COPY_OF_THE_BASE`"
        why = str(error).replace(ANOTHER_COPY, advice)
    with contextlib.suppress(ValueError):  # the hub cannot be reached, which `why` says
        if pretrained.is_language_model(path):
            why = "it is a language model, unlike this configuration's: use --config finetune_lm"
    raise ValueError(f"start={path!r}: {why}")


def _of_file(about: dict[str, str]) -> dict[str, str]:
    return {name: about[name] for name in ("run", "which", "step") if name in about}
