"""Opens a trained run from its folder, with or without its training data."""

import dataclasses
import logging
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import jax
import numpy as np

from jaxdist import training
from jaxdist.checks import local_path
from jaxdist.config.components import component
from jaxdist.config.config import Config, read_run
from jaxdist.config.mesh import Mesh
from jaxdist.data import Dataset
from jaxdist.training import Loaded, Portable, Run, data_record, portable, record

Build = Callable[[Config, Sequence[jax.Device]], Run]

log = logging.getLogger(__name__)


def open_run(workdir: str | Path, run: Run | None, step: int | None, build: Build) -> Loaded:
    """`config.load`, given the function that builds a run from its configuration."""
    folder = local_path("workdir", workdir)
    if run is not None:
        return training.load(folder, run, step=step)
    if not (folder / record.CONFIG).is_file():
        raise ValueError(f"workdir={str(workdir)!r} holds no run ({record.CONFIG})")
    described = read_run(folder / record.CONFIG)
    alone = component("teacher", "none")
    config = dataclasses.replace(
        described, mesh=Mesh(), overlap="inside", wandb=None, teacher=alone
    )
    config = dataclasses.replace(config, workers=config.workers or _workers(folder))
    most = min(jax.device_count(), config.workers)
    number = next(n for n in range(most, 0, -1) if config.workers % n == 0)
    config, absent = _on_recorded_data(config, folder)
    for source in absent:
        source.probing = True
    built = build(config, jax.devices()[:number])
    built = dataclasses.replace(built, description=described.plain())
    loaded = training.load(folder, built, step=step)
    for source in absent:
        source.probing = False
    return loaded


def _on_recorded_data(config: Config, folder: Path) -> tuple[Config, list[data_record.Absent]]:
    """The configuration with the data set that a run has recorded, and its absent sources.

    Raises:
        ValueError: if the run has recorded nothing and its data cannot be read.
    """
    recorded = record.recorded_data(folder)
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

    Raises:
        ValueError: as these, or if several processes would open a run.
    """
    on_hub = path.startswith(portable.HUB)
    origin = {"from": path if on_hub else str(local_path("start", path).absolute())}
    try:
        if portable.is_one_model(path):
            model = portable.read(path)
            return model._replace(about=_of_file(model.about) | origin)
        if jax.process_count() > 1:
            raise ValueError(
                "a run cannot be opened by several processes: allowed is a file, which "
                "jaxdist export makes of it"
            )
        return open_run(path, None, None, build).portable(which, **origin)
    except ValueError as error:
        raise ValueError(f"start={path!r}: {error}") from None


def _of_file(about: dict[str, str]) -> dict[str, str]:
    return {name: about[name] for name in ("run", "which", "step") if name in about}
