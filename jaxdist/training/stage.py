"""What a staged method supplies, and what it sees of a run."""

import abc
import dataclasses
import functools
from collections.abc import Callable, Iterator, Mapping
from typing import Any, ClassVar, NamedTuple, TypeVar

import jax
import numpy as np
import optax

from jaxdist import stacked
from jaxdist.data import Source
from jaxdist.tasks import Task
from jaxdist.tasks.split import bind
from jaxdist.training.eval_batches import Batches
from jaxdist.training.evaluate import largest_batch
from jaxdist.training.frozen import frozen_weights
from jaxdist.training.run import Run
from jaxdist.training.state import TrainState
from jaxdist.trees import vary
from jaxdist.workers import unroll

T = TypeVar("T")


class Examples(NamedTuple):
    """The training examples of a stage, as indices of `run.dataset.train`.

    Attributes:
        indices: the stage's own examples. They are dealt evenly to the workers, and repeated if a
            worker's part is smaller than a batch.
        replayed: further examples that every worker draws from uniformly; None or empty for none.
        replay_batch: how many examples of each worker's batch come from `replayed`.
    """

    indices: np.ndarray
    replayed: np.ndarray | None = None
    replay_batch: int = 0


class Stages(abc.ABC):
    """A method that trains in stages; `ways.Staged` runs it.

    All that it remembers is its memory, a pytree of arrays with fixed shapes. Checkpoints hold the
    memory, and the compiled step gets it as an argument. Every function must be deterministic: a
    resumed run repeats the last boundary, and every process runs it.
    """

    requires: ClassVar[Mapping[str, str]] = {}
    """The components that a configuration must have, such as `{"task": "classification"}`."""

    @property
    @abc.abstractmethod
    def count(self) -> int:
        """The number of stages."""

    @property
    def restarts(self) -> bool:
        """Whether each stage starts from the run's initial weights, instead of the last model."""
        return False

    def epoch(self, pool: int) -> int:
        """The examples in one epoch of a typical stage, given the size of the `pool`."""
        return pool

    def check(self, run: Run) -> None:  # noqa: B027
        """Raises a ValueError if the run's data or task does not fit; nothing is written yet."""

    def memory(self, run: Run, model: tuple[Any, Any]) -> Any:
        """The memory of stage 0, given the initial trained parameters and model state.

        It is traced, also when a run is opened without its data, so it must not read examples.
        """
        return ()

    def examples(self, run: Run, stage: int, memory: Any) -> Examples:
        """What a stage trains on. `np.asarray` reads the memory's arrays on any process."""
        return Examples(pool(run))

    def task(self, run: Run, task: Task, stage: jax.Array, memory: Any) -> Task:
        """The task that the step trains; `task` takes the trained parameters. It is traced."""
        return task

    def optimizer(self, optimizer: optax.GradientTransformation) -> optax.GradientTransformation:
        """A worker's local optimizer, before the rule is added."""
        return optimizer

    def optimizer_state(self, fresh: optax.OptState, memory: Any) -> optax.OptState:
        """The state with which one worker begins a later stage. It is traced."""
        return fresh

    def boundary(self, stage: "Stage") -> Any:
        """The next stage's memory, at the end of each stage but the last."""
        return stage.memory

    def scores(self, stage: "Stage") -> dict[str, Any]:
        """Numbers, or nested lists of them, that an evaluation adds to the metrics and summary."""
        return {}


def pool(run: Run) -> np.ndarray:
    """The indices of a run's training examples, ascending, without its validation split."""
    return np.unique(np.concatenate(run.shards))


@dataclasses.dataclass(frozen=True)
class Stage:
    """A staged run at an evaluation or a boundary.

    Attributes:
        run: the run.
        number: of the stage that has just been trained on, from 0.
        state: the state of all workers.
        between: called between batches; it raises if the run must stop.
        programs: compiled functions, shared by all stages of the run.
    """

    run: Run
    number: int
    state: TrainState
    between: Callable[[], None]
    programs: dict[Any, Any]
    _results: dict[Any, Any] = dataclasses.field(default_factory=dict)

    @property
    def memory(self) -> Any:
        """The method's memory during this stage."""
        return self.state.extra["memory"]

    @property
    def key(self) -> jax.Array:
        """A random key that depends on the run's seed and the stage only."""
        apart = jax.random.fold_in(jax.random.key(self.run.seed), 2)  # 0 and 1 are the run's own
        return jax.random.fold_in(apart, self.number)

    @functools.cached_property
    def model(self) -> tuple[Any, Any]:
        """The mean of the finite workers: trained parameters, and model state."""
        params, model_state = self.state.params, self.state.model_state
        return stacked.mean(params), stacked.mean(model_state) if model_state else model_state

    def once(self, compute: Callable[["Stage"], T]) -> T:
        """`compute(self)`, shared between a stage's last evaluation and its boundary."""
        if compute not in self._results:
            self._results[compute] = compute(self)
        return self._results[compute]

    def map(self, function: Callable[..., Any], source: Source, *shared: Any) -> Any:
        """Applies the mean model to a source, whose batches are divided between the workers.

        Args:
            function: `function(task, params, model_state, batch, *shared)`, a pytree of arrays
                `[B, ...]`. It is compiled once for equal functions and shapes, so pass a
                module-level function or a bound method, and not a new lambda.
            source: the examples, such as `Subset(run.dataset.train, indices)`.
            *shared: pytrees of arrays.

        Returns:
            The pytree with NumPy arrays `[len(source), ...]`, in the order of the source.
        """
        in_order = lambda x: np.asarray(x).swapaxes(0, 1).reshape(-1, *x.shape[2:])
        parts = [jax.tree.map(in_order, x) for x in self._batches(function, source, shared, False)]
        return jax.tree.map(lambda *x: np.concatenate(x)[: len(source)], *parts)

    def sum(self, function: Callable[..., Any], source: Source, *shared: Any) -> Any:
        """As `map`, but adds up the results on the devices.

        `function(task, params, model_state, batch, size, number, *shared)` returns a sum over the
        first `size` examples of the batch, of which there may be none; the rest is padding.
        `number` differs from batch to batch, to fold into a key.
        """
        add = self.programs.setdefault("add", jax.jit(optax.tree.add, donate_argnums=0))
        return functools.reduce(add, self._batches(function, source, shared, True))

    def _batches(
        self, function: Callable[..., Any], source: Source, shared: Any, summed: bool
    ) -> Iterator[Any]:
        run, workers = self.run, self.run.workers
        if "batch" not in self.programs:  # one shape for sources of any length
            self.programs["batch"] = largest_batch(run)
        most = min(self.programs["batch"], run.batch_size // run.microbatches if summed else 2**31)
        batches = Batches.of(workers.mesh, workers.num, most * workers.num, most)
        if (function, summed) not in self.programs:
            self.programs[function, summed] = _program(run, function, summed)
        given = frozen_weights(run), *self.model, shared
        for i, batch in enumerate(batches.read(source)):
            numbers = np.arange(i * workers.num, (i + 1) * workers.num, dtype=np.int32)
            yield jax.block_until_ready(self.programs[function, summed](given, batch, numbers))
            self.between()


def _program(run: Run, function: Callable[..., Any], summed: bool) -> Callable[..., Any]:
    def apply(given: Any, batch: Any, number: jax.Array) -> Any:
        examples, real = batch
        frozen, params, model_state, shared = given
        # Otherwise shard_map would sum a gradient by the parameters over the devices.
        params, model_state, shared = vary((params, model_state, shared), examples)
        place = (real.sum(), number) if summed else ()
        return function(bind(run.task, frozen), params, model_state, examples, *place, *shared)

    each = unroll(apply) if run.local == "unroll" else apply
    of_workers = run.workers.spmd(lambda *given: ((), each(*given)))

    def program(*given: Any) -> Any:
        results = of_workers(*given)[1]
        return jax.tree.map(lambda x: x.sum(0), results) if summed else results

    return jax.jit(program, out_shardings=run.workers.replicated)
