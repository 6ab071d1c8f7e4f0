"""Continual learning as a staged run: each task is a stage."""

import dataclasses
import functools
import types
from collections.abc import Callable, Mapping
from typing import Any, ClassVar, Literal, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
import optax

from jaxdist import stacked
from jaxdist.checks import check_choice, check_fraction, check_integer
from jaxdist.continual import METHODS, buffers, memory_of, metrics, quadratic, with_memory
from jaxdist.continual.methods import Batch, End, Learner, Method, Network
from jaxdist.data import Source, subsets
from jaxdist.losses import is_correct
from jaxdist.names import parse
from jaxdist.stages.class_split import ClassSplit
from jaxdist.tasks import Task
from jaxdist.training import Examples, Run, Stage, Stages, data_record
from jaxdist.training.stage import pool

PENALTIES = ("l2", "ewc", "online_ewc", "mas", "si")
"""The methods with a quadratic penalty in the optimizer's state."""

SUPPORTED = ("sgd", "joint", *PENALTIES, "lwf", "replay")
"""The methods that a staged run can train with."""

_CHUNK = 1024  # examples that enter the reservoir at a time; the cost is quadratic in this


class Replay(NamedTuple):
    """The options of `replay`."""

    capacity: int
    share: float


def replay(*, capacity: int = 500, share: float = 0.5) -> Replay:
    """Experience replay by index: part of each batch is read again from earlier tasks.

    The indices are a reservoir sample of all finished tasks. With `share` = 0.5 the loss is that of
    `jaxdist.continual.methods.er`, whose reservoir also holds examples of the present task.

    Args:
        capacity: examples that are remembered, by all workers together.
        share: fraction of each batch that is replayed, between 0 and 1.
    """
    check_integer("capacity", capacity, 1)
    check_fraction("share", share, "(0, 1)")
    return Replay(capacity, share)


def continual(
    *,
    method: str = "sgd",
    tasks: int = 5,
    scenario: Literal["task", "class"] = "class",
    order: tuple[str, ...] | None = None,
) -> Stages:
    """Continual learning: the classes are divided into tasks, which are learned one by one.

    Args:
        method: sgd (plain fine-tuning), joint, replay, ewc, online_ewc, mas, si, l2 or lwf, with
            options as in 'ewc(strength=100)' or 'replay(capacity=200, share=0.5)'.
        tasks: number of tasks, at least 2.
        scenario: task (task-incremental: only the classes of an example's task compete) or class
            (class-incremental: all classes so far compete).
        order: all classes in the order in which they are learned, by name or index. The default
            is the data set's order.

    Raises:
        ValueError: for a method that only `jaxdist.continual.learn` supports, or a bad option.
    """
    check_integer("tasks", tasks, 2)
    check_choice("scenario", scenario, ("task", "class"))
    table: dict[str, Callable[..., Any]] = {**METHODS, "replay": replay}
    (name, options), *others = parse(table, method, "method")
    if others or name not in SUPPORTED:
        hint = "; replay is the staged form of er" if name == "er" else ""
        raise ValueError(
            f"method={method!r} cannot train in stages: expected one of {', '.join(SUPPORTED)}. "
            f"jaxdist.continual.learn runs the other methods{hint}"
        )
    made, split = table[name](**options), ClassSplit(tasks, scenario, order)
    if isinstance(made, Replay):
        return _Continual(name, Method(), split, made)
    return _Continual(name, made, split)


@dataclasses.dataclass(frozen=True, eq=False)
class _Continual(Stages):
    """Runs a `Method` on streamed data and a model with state.

    The memory has the correct test answers on each task after each stage ("correct"), the method's
    own memory ("method"), the model state at the last boundary ("statistics") and, where the
    method has them, a "penalty" and the "replay" indices.
    """

    requires: ClassVar[Mapping[str, str]] = {
        "task": "classification",
        "loss": "cross_entropy",
        "objective": "standard",
    }

    name: str
    method: Method
    split: ClassSplit
    replay: Replay | None = None

    @property
    def count(self) -> int:
        return self.split.tasks

    def epoch(self, pool: int) -> int:
        return pool // self.count

    def check(self, run: Run) -> None:
        if data_record.example(run.dataset.train)[1].ndim != 1:
            raise ValueError("continual learning needs one class label for each example")
        self.split.check(run.dataset, run.dataset.train.labels[pool(run)], "training")
        for part, source in _scored(run).items():
            self.split.check(run.dataset, source.labels, part)
        if self.replay and not 0 < round(self.replay.share * run.batch_size) < run.batch_size:
            raise ValueError(
                f"replay(share={self.replay.share}) of batch_size={run.batch_size} leaves no new "
                f"or no replayed example in a batch"
            )

    def memory(self, run: Run, model: tuple[Any, Any]) -> Any:
        (params, state), masks = model, self.split.masks(run.dataset, 0)
        stream: Any = types.SimpleNamespace(masks=masks[None])  # all that these methods read of one
        memory = {"method": self.method.init(params, stream), "statistics": state}
        memory["correct"] = jnp.zeros((self.count, self.count), jnp.int32)
        if self.name in PENALTIES:
            memory["penalty"] = quadratic().empty(params)
        if self.replay:
            memory["replay"] = buffers.empty(self.replay.capacity, jnp.int32(0))
        return memory

    def examples(self, run: Run, stage: int, memory: Any) -> Examples:
        if self.name == "joint":
            return Examples(np.concatenate([self._of_task(run, t) for t in range(stage + 1)]))
        if not self.replay:
            return Examples(self._of_task(run, stage))
        kept, seen = map(np.asarray, memory["replay"])
        count = round(self.replay.share * run.batch_size)
        return Examples(self._of_task(run, stage), kept[:seen], count)

    def task(self, run: Run, task: Task, stage: jax.Array, memory: Any) -> Task:
        owners, masks = self.split.owners(run.dataset), self.split.masks(run.dataset, stage)

        def loss(params: Any, state: Any, batch: Any, key: jax.Array) -> Any:
            assert task.forward is not None
            (x, y), (outputs, state) = batch, task.forward(params, state, batch, key)
            earlier = _logits(task, memory["statistics"])
            # These methods use training mode only for the present parameters on the batch itself.
            logits = lambda weights, x, key=None: earlier(weights, x) if key is None else outputs
            network, examples = Network(logits, masks, stage), Batch(x, y, jnp.asarray(owners)[y])
            value = self.method.objective(network, params, memory["method"], examples, key)
            return value, (state, {})

        return task._replace(loss=loss)

    def optimizer(self, optimizer: optax.GradientTransformation) -> optax.GradientTransformation:
        no_stream: Any = None
        return self.method.chain(optimizer, no_stream)

    def optimizer_state(self, fresh: optax.OptState, memory: Any) -> optax.OptState:
        return with_memory(fresh, memory["penalty"]) if "penalty" in memory else fresh

    def boundary(self, stage: Stage) -> Any:
        run, (params, state), memory = stage.run, stage.model, {**stage.memory}
        indices = self._of_task(run, stage.number)
        memory["correct"], memory["statistics"] = self._correct_so_far(stage), state
        if self.replay:
            for start in range(0, len(indices), _CHUNK):
                chunk, key = indices[start : start + _CHUNK], jax.random.fold_in(stage.key, start)
                memory["replay"] = _remember(memory["replay"], chunk.astype(np.int32), key)
            return memory
        place, total = (self.split.masks(run.dataset, stage.number), np.int32(stage.number)), None
        if self.method.importance is not None:
            examples = subsets.Subset(run.dataset.train, indices)
            total = stage.sum(self._importance, examples, place, stage.key)
        workers = stage.state.opt_state if "penalty" in memory else None
        given = params, workers, memory["method"], place, total, np.float32(len(indices))
        return memory | self._finish(*given)

    def scores(self, stage: Stage) -> dict[str, Any]:
        run, seen = stage.run, stage.number + 1
        sizes = {part: self._by_task(run, source, None) for part, source in _scored(run).items()}
        matrix = self._correct_so_far(stage) / sizes["test"][None]
        scores = {
            "task_accuracies": matrix[stage.number].tolist(),
            "average_accuracy": float(metrics.accuracy(matrix[:seen, :seen])),
        }
        if stage.number:
            scores["forgetting"] = float(metrics.forgetting(matrix[:seen, :seen]))
        if run.validation is not None:
            held_out = self._correct(stage, "validation") / sizes["validation"]
            scores["validation_average_accuracy"] = float(held_out[:seen].mean())
        if int(stage.state.step) == run.steps:
            scores["accuracy_matrix"] = matrix.tolist()
        return scores

    def _of_task(self, run: Run, task: int) -> np.ndarray:
        indices = pool(run)
        return indices[self.split.owners(run.dataset)[run.dataset.train.labels[indices]] == task]

    def _by_task(self, run: Run, source: Source, counted: np.ndarray | None) -> np.ndarray:
        tasks = self.split.owners(run.dataset)[source.labels]
        return np.bincount(tasks, counted, self.count)

    def _correct(self, stage: Stage, part: str = "test") -> np.ndarray:
        """The mean model's correct answers on each task, `[T]`."""
        run, source = stage.run, _scored(stage.run)[part]
        masks = np.asarray(self.split.masks(run.dataset, stage.number))
        right = stage.map(_is_right, source, masks, self.split.owners(run.dataset))
        return self._by_task(run, source, right)

    def _correct_so_far(self, stage: Stage) -> np.ndarray:
        correct = np.array(stage.memory["correct"])
        correct[stage.number] = stage.once(self._correct)
        return correct

    def _importance(self, task: Task, params: Any, state: Any, batch: Any, *given: Any) -> Any:
        """The sum of the importances on a batch, for `Stage.sum`."""
        assert self.method.importance is not None
        size, number, place, key = given
        network, data = Network(_logits(task, state), *place), (*batch, jnp.maximum(size, 1))
        end = _end(network, data, jax.random.fold_in(key, number))
        mean = self.method.importance(Learner(params, (), ()), end)
        return jax.tree.map(lambda x: x * size, mean)

    @functools.cached_property
    def _finish(self) -> Callable[..., dict[str, Any]]:
        """The method's own `finish`, on the mean of the workers."""

        def finish(params: Any, workers: Any, own: Any, place: Any, total: Any, size: Any) -> Any:
            unused: Any = None
            mean = jax.tree.map(lambda x: x / size, total)
            end = _end(Network(unused, *place), unused, unused)._replace(importance=mean)
            opt_state = () if workers is None else stacked.typical(workers)
            learner = self.method.finish(Learner(params, opt_state, own), end)
            penalty = {} if workers is None else {"penalty": memory_of(learner.opt_state)}
            return {"method": learner.memory} | penalty

        return jax.jit(finish)


_remember = jax.jit(buffers.add)


def _end(network: Network, data: Any, key: jax.Array) -> End:
    """The end of a task, for methods that take no further steps."""
    unused: Any = None
    return End(network, data, key, unused, unused, unused)


def _scored(run: Run) -> dict[str, Source]:
    parts = {"test": run.dataset.test, "validation": run.validation}
    return {k: subsets.sample(x, run.eval_examples) for k, x in parts.items() if x is not None}


def _logits(task: Task, state: Any) -> Callable[..., jax.Array]:
    predict = task.predict
    assert predict is not None
    return lambda params, x, key=None: predict(params, state, (x,))


def _is_right(task: Task, params: Any, state: Any, batch: Any, masks: Any, owners: Any) -> Any:
    x, y = batch
    return is_correct(Network(_logits(task, state), masks, jnp.int32(0))(params, x, owners[y]), y)
