"""How a run goes from one step to a later one: what a way is."""

import abc
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, ClassVar

import jax
import numpy as np

from jaxdist.tasks import Task
from jaxdist.traffic import Traffic

if TYPE_CHECKING:
    from jaxdist.training.feed import Advance, Feed
    from jaxdist.training.run import Run
    from jaxdist.training.step import Step


class Way(abc.ABC):
    """A way to advance: all do the same arithmetic. A new one is a file with a frozen dataclass.

    The loop, checkpoints, the log, faults, reports and elastic runs know nothing else of it.
    """

    equal_steps: ClassVar[bool] = True
    """Whether all workers take the same local steps."""

    @property
    def unit(self) -> int:
        """The steps that are never divided: a run stops at multiples of them only."""
        return 1

    @property
    def longest(self) -> int:
        """The most steps of one advance."""
        return self.unit

    @property
    def saves_anywhere(self) -> bool:
        """Whether training may continue after a save that `checkpoint_every` did not schedule."""
        return True

    @property
    def stage_steps(self) -> int:
        """The steps of a stage, see `ways.Staged`; 0 for a run without stages."""
        return 0

    def task(self, run: "Run", task: Task, stage: jax.Array, memory: Any) -> Task:
        """The task that a step of this stage trains; only a run with stages asks for it."""
        return task

    def check(self, run: "Run") -> None:  # noqa: B027, most ways ask for nothing
        """Raises a ValueError if a run cannot advance so, whatever its rule."""

    @abc.abstractmethod
    def make_advance(self, run: "Run", traffic: Traffic, step: "Step", feed: "Feed") -> "Advance":
        """Compiles what takes the run from one step to a later one.

        Args:
            run: the run.
            traffic: what it sends.
            step: `make_step(run)`, for a way that takes its steps as they are. A way that compiles
                its own gives them `frozen_weights(run)` as an argument.
            feed: its batches; a way asks for those of a step with the step before as `after`.

        Raises:
            ValueError: if its rule cannot be run so.
        """

    def extra(self, run: "Run", model: tuple[Any, Any]) -> Any:
        """What it keeps besides the workers: `TrainState.extra` at step 0, which checkpoints hold.

        Args:
            run: the run.
            model: the parameters and other variables that all workers start from.

        Returns:
            A pytree of arrays, () of a way that keeps nothing. It is computed under `jax.jit`.
        """
        return ()

    def places(self, run: "Run", extra: Any) -> Any:
        """The sharding of each array of `extra`: whole on every device, unless a way says else."""
        return jax.tree.map(lambda _: run.workers.replicated, extra)

    def traffic(self, run: "Run", like: Any, only: Sequence[str] | None = None) -> Traffic:
        """What a run sends, see `jaxdist.training.due.traffic_of`: here, what its rule does.

        Args:
            run: the run.
            like: one worker's parameters, or their shapes.
            only: the parts of the rule to look at; None for all.
        """
        extra = {}
        if run.features:
            batch = run.dataset.train[np.zeros(1, np.int64)]
            features = run.task.features
            assert features is not None
            rows = lambda key: features(*run.task.init(key), batch).reshape(1, -1)
            extra["features"] = jax.eval_shape(rows, jax.random.key(0))
        return Traffic.of(run.tx, like, run.workers.num, only=only, **extra)

    def steps_per_epoch(self, run: "Run") -> float:
        """The steps in which as many examples are drawn as there are."""
        return run.sampler.steps_per_epoch

    def counts(self, run: "Run", done: int) -> Mapping[str, int]:
        """What it counts up to a step, for the log and the summary."""
        return {}

    def warnings(self, line: Mapping[str, Any], before: Mapping[str, Any]) -> list[str]:
        """What whoever trains should hear of: here, workers whose loss is not finite any more.

        Args:
            line: a line of training metrics.
            before: the one before it; empty for the first one.
        """
        bad = {*line["nonfinite_workers"]} - {*before.get("nonfinite_workers", ())}
        return [f"worker {worker}: its loss is not finite" for worker in sorted(bad)]

    def stops(self, run: "Run", traffic: Traffic) -> np.ndarray:
        """The numbers of steps after which the run can be seen, ascending: `Progress.done`."""
        return np.arange(self.unit, run.steps + 1, self.unit)
