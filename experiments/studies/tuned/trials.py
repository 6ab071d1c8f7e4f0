"""One training of a grid: small ones as one program, others by the trainer."""

import dataclasses
import functools
import zlib
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import numpy as np

from experiments.studies.common.trainings import Learn, Learned, make_judge, make_learn
from experiments.studies.common.trials import validated
from experiments.studies.tuned.grids import Given
from jaxdist import cli, training
from jaxdist.config import SLOTS, Config, build
from jaxdist.training import Run, metrics

ARGUMENTS = ("rate", "label_noise")
"""What is given and is no part of a program."""


class Tested(NamedTuple):
    """Accuracies at P points of a training.

    Attributes:
        steps: that were taken until each, `[P]`.
        mean: of the mean of the workers' models, `[P]`.
        workers: of each worker, `[W, P]`.
    """

    steps: np.ndarray
    mean: np.ndarray
    workers: np.ndarray


Trial = Callable[..., Tested]
"""`trial(given, seed, validation=False)`; with `validation` on held-out training examples."""


def make_train(name: str, points: int = 10) -> Callable[..., tuple[Run, Learned]]:
    """`train(given, seed, validation=False, **options)`, with the options of `trainings.Learn`.

    Args:
        name: of the configuration, whose examples fit on a device.
        points: P, equal parts of a training, at whose ends the models are kept.
    """
    programs: dict[str, Learn] = {}

    def train(given: Given, seed: int, validation: bool = False, **options):
        config = dataclasses.replace(configuration(name, given), seed=seed)
        run = build(config)
        option = shown({key: value for key, value in given.items() if key not in ARGUMENTS})
        if option not in programs:
            programs[option] = make_learn(run, config, points)
        run = validated(run) if validation else run
        return run, programs[option](run, config.learning_rate, **options)

    return train


def in_memory(name: str, points: int = 10) -> Trial:
    """Trials of a small configuration, which share their programs."""
    train = make_train(name, points)
    judge = functools.cache(lambda data: make_judge(build(configuration(name, dict(data))).task))

    def trial(given: Given, seed: int, validation: bool = False) -> Tested:
        run, learned = train(given, seed, validation)
        data = tuple(item for item in given.items() if item[0] == "data")
        found = judge(data)(learned.models, run.dataset.test[np.arange(len(run.dataset.test))])
        return Tested(run.steps // points * np.arange(1, points + 1), *map(np.asarray, found))

    return trial


def by_trainer(name: str, workdir: Path, points: int = 10) -> Trial:
    """Trials of any configuration: ordinary runs on all devices, each in a folder of its own."""

    def trial(given: Given, seed: int, validation: bool = False) -> Tested:
        config = dataclasses.replace(configuration(name, given), seed=seed)
        run = build(dataclasses.replace(config, eval_every=max(build(config).steps // points, 1)))
        setting = zlib.crc32(f"{name} {shown(given)}".encode())
        folder = workdir / f"{setting:08x}" / f"{'validation' if validation else 'seed'}_{seed}"
        chosen = validated(run) if validation else run
        training.train(chosen, folder, progress=False, stop_if_diverged=False)
        lines = [line for line in metrics.read(folder / "metrics.jsonl") if "test_accuracy" in line]
        names = "step", "test_accuracy", "worker_accuracies"
        return Tested(*(np.array([line[key] for line in lines], float).T for key in names))

    return trial


def configuration(name: str, given: Given) -> Config:
    """The configuration of that name, with what is given."""
    parts = {slot: text for slot, text in given.items() if slot in SLOTS}
    rule = parts.pop("rule", None)
    config = cli.load(name, [f"{slot}={text}" for slot, text in parts.items()], rule)
    others = (*SLOTS, "rate", "period")
    fields = {field: value for field, value in given.items() if field not in others}
    if "period" in given and "period" in config.rule.options():
        fields["rule"] = dataclasses.replace(config.rule, period=given["period"])
    rate = given.get("rate", 1) * config.learning_rate
    return dataclasses.replace(config, learning_rate=rate, **fields)


def shown(given: Given) -> str:
    """What is tried, in a line."""
    return ", ".join(f"{name}={value}" for name, value in given.items())
