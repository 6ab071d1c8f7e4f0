"""Parts of a run that are made of several parts of its configuration."""

import functools
import inspect
from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
import optax

from jaxdist.adversarial.objectives import OWN_LOSS, standard
from jaxdist.config.adapters import Lora
from jaxdist.config.components import component
from jaxdist.config.config import Augment, Config
from jaxdist.data import Dataset, Source, with_label_noise
from jaxdist.data.pixels import pixel_range
from jaxdist.data.subsets import Subset, hold_out
from jaxdist.models import PRECISIONS, Model
from jaxdist.names import lookup
from jaxdist.tasks import Task, freeze, lora
from jaxdist.workers import Workers


class Split:
    """A run's training examples as they were read, without and with its validation split.

    `dataset.train` stays whole, because files of soft labels and the fingerprint index it. The
    held-out examples are in no shard instead.

    Attributes:
        validation: the held-out examples; None without any.
    """

    def __init__(self, config: Config, dataset: Dataset):
        self._whole, self._seed = dataset.train, config.seed
        self._kept: Subset | None = None
        self.validation: Subset | None = None
        if config.validation:
            self._kept, self.validation = hold_out(dataset.train, config.validation)

    def divide(self, how: Callable[[Source, int, int], Any], number: int) -> list[np.ndarray]:
        """The shards or clients that `how` makes of the rest, as indices of `dataset.train`."""
        if self._kept is None:
            return how(self._whole, number, self._seed)
        return [self._kept.indices[part] for part in how(self._kept, number, self._seed)]


def noisy(config: Config, dataset: Dataset) -> Dataset:
    """The data set, with wrong labels where the run has them."""
    if not config.label_noise:
        return dataset
    return with_label_noise(dataset, rate=config.label_noise, seed=config.seed)


def make_model(config: Config, dataset: Dataset) -> Model:
    """The network, which computes in the run's precision."""
    model = config.model(dataset.input_shape, dataset.num_classes)
    dtype = PRECISIONS[config.precision]
    if dtype is None:
        return model
    if model.computing is None:
        raise ValueError(
            f"precision={config.precision!r}: allowed is 'float32'; the model "
            f"{config.model.factory!r} computes in no other (Model.computing is None)"
        )
    return model.computing(dtype)._replace(init=model.init)


def layered(options: Mapping[str, Any], model: Model) -> dict[str, Any]:
    """A rule's options; of one that takes layers apart, which the model has stacked."""
    given = {**options}
    if "layer_axis" in given and given["layer_axis"] is None:
        given["layer_axis"] = model.layer_axis
    return given


def make_task(config: Config, model: Model, dataset: Dataset) -> Task:
    """What is learned; `loss` and `augment` go to the tasks that take them."""
    offered = {"loss": config.loss(), "augment": config.augment.make()}
    takes = [name for name in offered if name in inspect.signature(config.task.make).parameters]
    defaults = {"loss": component("loss", "cross_entropy"), "augment": Augment()}
    for name, default in defaults.items():
        if name not in takes and getattr(config, name) != default:
            raise ValueError(
                f"{name}={getattr(config, name)}: allowed is {default}; the task "
                f"{config.task.factory!r} takes no {name}"
            )
    task = config.task(model, dataset, **{name: offered[name] for name in takes})
    if task.pixel_range is None:
        task = task._replace(pixel_range=functools.cache(lambda: pixel_range(dataset)))
    if task.model is None:
        task = task._replace(model=model)
    return _partly_frozen(config, _trained_by(config, dataset, task))


def _partly_frozen(config: Config, task: Task) -> Task:
    """The task with the run's frozen parameters and adapters."""
    dtype, of = lookup(PRECISIONS, config.frozen_precision, "frozen_precision"), config.lora
    if of.rank is not None:
        chosen: dict[str, Any] = {"full": of.full, "freeze": config.freeze}
        targets = of.targets or None
        return lora(task, of.rank, of.alpha, targets, **chosen, freeze_a=of.freeze_a, dtype=dtype)
    for name, value in vars(of).items():
        if value != getattr(Lora, name):
            raise ValueError(f"lora.{name} would change nothing: LoRA is off without --lora.rank")
    if config.freeze:
        return freeze(task, config.freeze, dtype)
    if dtype is not None and task.split is None:
        raise ValueError(
            "frozen_precision would change nothing: nothing is frozen without --freeze or "
            "--lora.rank"
        )
    return task


def _trained_by(config: Config, dataset: Dataset, task: Task) -> Task:
    """The task with the run's objective."""
    objective = config.objective
    if objective.make is not standard and len(dataset.input_shape) != 3:
        raise ValueError(
            f"objective={objective.factory!r}: allowed is 'standard'; others need images, and the "
            f"data set has input_shape {dataset.input_shape}"
        )
    if objective.make in OWN_LOSS:
        for name, only in {"task": "classification", "loss": "cross_entropy"}.items():
            if getattr(config, name).factory != only:
                raise ValueError(
                    f"{name}={getattr(config, name).factory!r}: allowed is {only!r} with "
                    f"objective={objective.factory!r}, which has a loss of its own"
                )
    return objective(task)


def make_attack(config: Config, workers: Workers) -> optax.GradientTransformation:
    """What bad workers bring to the rule's syncs."""
    options = config.rule.options()
    if config.attack.factory not in ("none", "label_flip") and "period" not in options:
        raise ValueError(
            f"attack={config.attack.factory!r}: allowed are 'none' and 'label_flip'; others change "
            f"what is brought to syncs of parameters, and the rule {config.rule.factory!r} has no "
            f"period (local_sgd with period=1 has)"
        )
    return config.attack(workers.axis, options.get("period", 1))
