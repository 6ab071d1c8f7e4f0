"""A run that was trained, opened again: its task, and the models that it came to."""

import dataclasses
import functools
import json
import logging
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import jax
import numpy as np

from jaxdist import models, rules, stacked, storage
from jaxdist.tasks import Task
from jaxdist.tasks.split import bind
from jaxdist.training import data_record, extraction, frozen, record, stored_base
from jaxdist.training import statistics as stored_statistics
from jaxdist.training.checkpoint import steps_in
from jaxdist.training.evaluate import make_reestimate
from jaxdist.training.extraction import HeldState, Source
from jaxdist.training.inputs import as_batch
from jaxdist.training.portable import DATASET, STATE, Point, Portable, point_name, portable
from jaxdist.training.run import Run
from jaxdist.training.state import TrainState, abstract
from jaxdist.training.stored_state import StoredState, size_of

SMALL = 2**25
"""The bytes of a state up to which `load` reads it at once, so that its folder may then go."""

log = logging.getLogger(__name__)


class _OnDemand:
    """The field `Loaded.train_state`, which restores a `StoredState` when it is first read."""

    def __get__(self, loaded: "Loaded | None", owner: type) -> TrainState:
        if loaded is None:
            raise AttributeError("train_state")  # to a dataclass: the field has no default
        state = loaded._source.restore()
        self.__set__(loaded, state)
        return state

    def __set__(self, loaded: "Loaded", state: TrainState | Source) -> None:
        vars(loaded)["_source"] = state if isinstance(state, Source) else HeldState(state)


@dataclasses.dataclass(frozen=True, repr=False)
class Loaded:
    """A run and one of its checkpoints.

    Of a large checkpoint, each model is read when it is asked for, without the optimizer state and
    with memory that does not grow with the number of workers. Reading raises `ValueError` if the
    arrays are damaged, or the checkpoint has been removed meanwhile.

    The models of a run with frozen weights are plain, whole parameters, with any adapters merged.
    `trained` and `frozen` give the two parts.

    Attributes:
        run: the run, on the devices that there are.
        train_state: all that the checkpoint holds, of all workers; restored when it is first used.
        reestimated: the BatchNorm statistics that the run's last evaluation re-estimated, by name;
            empty unless it did so at this step.
    """

    run: Run
    train_state: _OnDemand = _OnDemand()
    reestimated: Mapping[str, Any] = dataclasses.field(default_factory=dict)

    def __repr__(self) -> str:
        return f"Loaded(rule={self.run.rule!r}, workers={self.run.workers.num}, step={self.step})"

    def with_task(self, task: Task) -> "Loaded":
        """The same checkpoint under an equivalent task; unlike `dataclasses.replace`, no read."""
        return Loaded(dataclasses.replace(self.run, task=task), self._source, self.reestimated)

    @property
    def step(self) -> int:
        """The steps that were done."""
        return self._source.step

    @property
    def task(self) -> Task:
        """What was learned: its functions take `params, state` of a point, and a batch."""
        return self.run.task

    @property
    def class_names(self) -> tuple[str, ...]:
        """The name of each class, by index; empty if the classes have no names."""
        return self.run.dataset.class_names

    @property
    def feature_names(self) -> tuple[str, ...]:
        """The name of each input column of a table, in order; empty if there are none."""
        return self.run.dataset.feature_names

    @property
    def names(self) -> list[str]:
        """The models that there are: "mean", "center" if the rule keeps one, "worker 0", ..."""
        workers = [f"worker {i}" for i in range(self.run.workers.num)]
        return [*self._candidates, *workers]

    @property
    def mean(self) -> Point:
        """The mean of the workers that are finite."""
        return self.point("mean")

    @property
    def center(self) -> Point:
        """The rule's centre."""
        return self.point("center")

    def worker(self, i: int) -> Point:
        """The own model of worker i."""
        return self.point(i)

    @functools.cached_property
    def frozen(self) -> Any:
        """The frozen weights, as NumPy arrays; None if all parameters were trained.

        Raises:
            ValueError: if the base is missing or has changed.
        """
        if self.run.base is None:
            return jax.device_get(frozen.frozen_weights(self.run))
        return frozen.filled(self.run, dict(self.run.base(self.run)))

    @property
    def frozen_saved(self) -> dict[str, np.ndarray]:
        """The frozen leaves that the run saved itself, by path; the base's source is not read."""
        base = self.run.base
        leaves = base.saved(self.run) if isinstance(base, stored_base.StoredBase) else ()
        return {name.partition("/")[2]: x for name, x in leaves}

    @property
    def base(self) -> dict[str, Any] | None:
        """The record of the frozen weights, with their "from", "revision" and "sha256"; or None."""
        base = self.run.base
        return dict(base.about) if isinstance(base, stored_base.StoredBase) else None

    @property
    def finite_workers(self) -> list[int]:
        """The workers whose parameters are finite."""
        return np.flatnonzero(self._finite).tolist()

    def point(self, which: str | int = "mean", batches: Any = None) -> Point:
        """One model.

        The mean and the centre have the mean of the workers' BatchNorm statistics or, of a run that
        re-estimates them, those that its evaluation takes.

        Args:
            which: "mean", "center", or a worker's number.
            batches: what to re-estimate from instead, `[N, B, ...]`, of a run that does.

        Raises:
            ValueError: if there is no such model.
        """
        model = self._model(which, batches)
        return jax.device_put(model, self._on(model))

    def _model(self, which: str | int, batches: Any = None) -> Point:
        """As `point`, but with the parameters on the host."""
        params, state = self.trained(which, batches)
        split = self.task.split
        return Point(params if split is None else split.merge(params, self.frozen), state)

    def trained(self, which: str | int = "mean", batches: Any = None) -> Point:
        """As `point`, but only the parameters that were trained, as NumPy arrays."""
        name, source, num = point_name(which), self._source, self.run.workers.num
        if name not in self.names:
            raise ValueError(
                f"which={which!r}: the run has none; allowed are "
                f"{', '.join(self._candidates)}, and workers to {num - 1}"
            )
        state = source.leaves
        if name.startswith("worker"):
            own = Point(state.params, state.model_state)
            return extraction.worker(source, own, int(name.split()[1]))
        params = extraction.mean(source, self._candidates[name], num, like=state.params)
        statistics = extraction.mean(source, state.model_state, num) if state.model_state else {}
        if self.run.batch_norm != "reestimate" or not state.model_state:
            return Point(params, statistics)
        if batches is None and any(key.startswith(f"{STATE}/{name}") for key in self.reestimated):
            return Point(params, stored_statistics.of_model(self.reestimated, name, statistics))
        if batches is None and isinstance(self.run.dataset.train, data_record.Absent):
            log.warning(
                "BatchNorm statistics cannot be re-estimated for step %d without the training "
                "data; using the average of the workers' statistics",
                self.step,
            )
            return Point(params, statistics)
        placed = jax.device_put(params, self._on(params))
        if batches is None:
            run, whole = self.run, {name: placed}
            every = stacked.replicate({name: statistics}, run.workers.num)
            every = make_reestimate(run)(whole, jax.device_put(every, run.workers.sharding))
            return Point(params, stacked.worker(every[name], 0))
        task = bind(self.task, frozen.frozen_weights(self.run))
        for i in range(len(jax.tree.leaves(batches)[0])):
            batch = jax.tree.map(lambda a, i=i: a[i], batches)
            statistics = models.reestimate(task, placed, statistics, batch, i)
        return Point(params, statistics)

    def predictor(self, which: str | int = "mean") -> Callable[[Any], Any]:
        """The compiled `predict(batch) -> outputs` of one model, in evaluation mode.

        It takes a batch like the data set's, or a bare array of inputs `[B, ...]`, in the units of
        the training data: it applies the run's normalisation itself.

        Raises:
            ValueError: if there is no such model, or the task has no `predict`; from the function,
                if images have another pixel range than the training images.
        """
        if self.task.predict is None:
            raise ValueError("task has no predict: allowed is its measure, of a point")
        point, predict = self.point(which), jax.jit(self.task.predict)
        dataset = self.run.dataset
        example = data_record.example(dataset.test)

        def predictor(given: Any) -> Any:
            batch = as_batch(given, example, dataset)
            try:
                return predict(*point, batch)
            except IndexError as error:
                if batch is given:
                    raise
                raise ValueError(
                    f"this task predicts from more than the inputs: pass a batch of "
                    f"{len(example)} arrays, like those of run.dataset.test"
                ) from error

        return predictor

    def portable(self, which: str | int = "mean", **about: str) -> Portable:
        """One model as named arrays, described by its name, the step and the data set's fields.

        Raises:
            ValueError: if there is no such model.
        """
        origin = {"which": point_name(which), "step": str(self.step)}
        origin[DATASET] = json.dumps(data_record.fields(self.run.dataset))
        return portable(self._model(which), **about, **origin)

    @property
    def _source(self) -> Source:
        return vars(self)["_source"]

    @property
    def _candidates(self) -> dict[str, Any]:
        """The arrays `[W, ...]` that give the mean and, if the rule keeps one, the centre."""
        state = self._source.leaves
        center = rules.center(state.opt_state)
        return {"mean": state.params} | ({} if center is None else {"center": center})

    @functools.cached_property
    def _finite(self) -> np.ndarray:
        return extraction.finite(self._source, self._source.leaves.params, self.run.workers.num)

    def _on(self, model: Any) -> Any:
        """The shardings of one model: a copy for each worker, sharded as the worker's own is."""
        return jax.tree.map(lambda x: x.sharding, frozen.sharded(self.run.workers, model))


def load(
    workdir: str | Path,
    run: Run,
    *,
    step: int | None = None,
    lazy: bool = False,
    base: str | Path | None = None,
) -> Loaded:
    """Opens what a run has saved; nothing in its folder is changed.

    `jaxdist.config.load(workdir)` makes the run as well, of the configuration in the folder.

    Args:
        workdir: the folder that `train` was given.
        run: the same run; its devices may be others.
        step: of a checkpoint that is kept; None for the last one.
        lazy: whether even a small checkpoint is read only on demand, as a large one always is.
        base: another copy of the frozen weights' source, if the recorded one has moved.

    Raises:
        ValueError: if there is no such checkpoint, it is damaged, or of another configuration.
    """
    root = storage.absolute(storage.path("workdir", workdir))
    step = checkpoint_step(workdir, step)
    run = stored_base.attached(root, record.continued(workdir, run), base)
    stored = StoredState(root / record.CHECKPOINTS, step, run)
    small = not lazy and size_of((abstract(run), frozen.abstract_frozen(run))) <= SMALL
    resized = stored.workers != run.workers.num  # an elastic run, whose workers are then new ones
    state = stored.restore() if small or resized else stored
    loaded = Loaded(run, state, stored_statistics.read(root / record.STATISTICS, step))
    if small:
        _ = loaded.frozen
    return loaded


def checkpoint_step(workdir: str | Path, step: int | None) -> int:
    """The given step if a run has a complete checkpoint of it; without one, its last checkpoint's.

    Raises:
        ValueError: if there is no such checkpoint.
    """
    if not (there := steps_in(storage.path("workdir", workdir) / record.CHECKPOINTS)):
        raise ValueError(f"workdir={str(workdir)!r} holds no checkpoint")
    if step is not None and step not in there:
        kept = ", ".join(map(str, there))
        raise ValueError(f"step={step}: allowed are the checkpoints that are kept, {kept}")
    return there[-1] if step is None else step
