"""Staged runs: several trainings in sequence, in one workdir and with one compiled step."""

import dataclasses
import functools
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import jax
import numpy as np

from jaxdist import stacked
from jaxdist.checks import check_integer
from jaxdist.data import Sampler
from jaxdist.data.subsets import SubsetSampler
from jaxdist.tasks import Task
from jaxdist.traffic import Due, Traffic
from jaxdist.training.feed import Advance, Feed, Progress, Staging
from jaxdist.training.frozen import frozen_weights
from jaxdist.training.run import Run
from jaxdist.training.stage import Examples, Stage, Stages, pool
from jaxdist.training.state import TrainState, abstract
from jaxdist.training.step import Step
from jaxdist.training.way import Way


@dataclasses.dataclass(frozen=True)
class Staged(Way):
    """Stages of equal length, each an ordinary run on the examples that a method chooses.

    A stage begins as a new run would. All workers get the mean model of the stage before, or the
    initial model if the method restarts. The optimizer and the rule get fresh states, and see steps
    counted from the stage's start, so schedules and sync periods begin again. Only the method's
    memory carries over. Each stage ends with an evaluation and a checkpoint, before its boundary.

    Attributes:
        stages: the method. `run.tx` must be built on `stages.optimizer(optimizer)`.
        steps: of each stage; `run.steps` must be `stages.count` times as many.
    """

    stages: Stages
    steps: int

    def __post_init__(self) -> None:
        check_integer("Staged: steps", self.steps, 1)

    @property
    def stage_steps(self) -> int:
        """The steps of a stage."""
        return self.steps

    def check(self, run: Run) -> None:
        """Raises a ValueError for another length, and for what cannot be staged."""
        if run.steps != self.stages.count * self.steps:
            raise ValueError(
                f"steps={run.steps}: expected {self.stages.count * self.steps}, for "
                f"{self.stages.count} stages of {self.steps} steps"
            )
        unsupported = {
            "until, which would skip the later stages": run.until is not None,
            "batch_norm='reestimate', which reads the examples of all stages; use --batch_norm "
            "average": run.batch_norm == "reestimate",
            "base_workers (elastic runs)": run.elastic,
            "a virtual clock": run.virtual_seconds is not None,
        }
        for name, is_set in unsupported.items():
            if is_set:
                raise ValueError(f"staged runs do not support {name}")

    def extra(self, run: Run, model: tuple[Any, Any]) -> Any:
        """The method's memory, and the initial model if stages restart from it."""
        initial = {"initial": model} if self.stages.restarts else {}
        return {"memory": self.stages.memory(run, model)} | initial

    def task(self, run: Run, task: Task, stage: jax.Array, memory: Any) -> Task:
        """The method's task."""
        return self.stages.task(run, task, stage, memory)

    def traffic(self, run: Run, like: Any, only: Sequence[str] | None = None) -> Traffic:
        """The rule's traffic, which begins again in each stage. Boundaries are not counted."""
        plain = super().traffic(run, like, only)

        @functools.cache  # Traffic compares conditions by identity
        def repeating(due: Due) -> Due:
            return lambda step: due(step % self.steps)

        entries = tuple((tuple(map(repeating, due)), sent) for due, sent in plain.entries)
        return Traffic(entries, tuple(tuple(map(repeating, due)) for due in plain.conditions))

    def steps_per_epoch(self, run: Run) -> float:
        """Of a typical stage."""
        return steps_per_epoch(self.stages, len(pool(run)), run.workers.num * run.batch_size)

    def counts(self, run: Run, done: int) -> Mapping[str, int]:
        """The stage of the last step, from 0."""
        return {"stage": max(done - 1, 0) // self.steps}

    def make_advance(self, run: Run, traffic: Traffic, step: Step, feed: Feed) -> Advance:
        """Feeds the step with each stage's examples, and crosses the boundaries."""
        self.stages.check(run)
        runner = _Runner(self, run, step, feed)
        return Staging(runner.advance, runner.enter, runner.scores)


def steps_per_epoch(stages: Stages, examples: int, batch: int) -> int:
    """The steps in an epoch of a typical stage, given the pool's size and the global batch size."""
    return max(1, stages.epoch(examples) // batch)


class _Runner:
    """Takes one run through its stages."""

    def __init__(self, way: Staged, run: Run, step: Step, feed: Feed):
        self._stages, self._steps = way.stages, way.steps
        self._run, self._step, self._feed = run, step, feed
        self._entered: int | None = None
        self._evaluated: Stage | None = None  # of the present step, if it was evaluated
        self._programs: dict[Any, Any] = {}
        self._places = jax.tree.map(lambda x: x.sharding, abstract(run))
        self._begin = jax.jit(self._beginning, out_shardings=self._places.own)

    def advance(self, state: TrainState, done: int) -> Progress:
        state, within = self.enter(state, done, lambda: None), done % self._steps
        self._evaluated = None
        batch = self._feed.batch(within, after=state.step)
        frozen = frozen_weights(self._run)
        state, metrics = self._step(state, batch, self._feed.probe(within), frozen)
        return Progress(done + 1, state, metrics, [metrics["loss"]])

    def enter(self, state: TrainState, done: int, between: Callable[[], None]) -> TrainState:
        number, within = divmod(done, self._steps)
        if number == self._entered:
            return state
        if number and not within:
            state = self._cross(self._evaluated or self._view(state, done, between))
        examples = self._stages.examples(self._run, number, state.extra["memory"])
        self._feed.restart(*orders(self._run, number, examples), self._steps)
        self._entered = number
        return state

    def scores(self, state: TrainState, done: int, between: Callable[[], None]) -> dict[str, Any]:
        self._evaluated = self._view(state, done, between)
        return self._stages.scores(self._evaluated)

    def _view(self, state: TrainState, done: int, between: Callable[[], None]) -> Stage:
        return Stage(self._run, (done - 1) // self._steps, state, between, self._programs)

    def _cross(self, stage: Stage) -> TrainState:
        state, memory = stage.state, self._stages.boundary(stage)
        kind = lambda tree: jax.tree.map(lambda x: f"{x.dtype}{list(x.shape)}", tree)
        if kind(memory) != kind(stage.memory):
            raise ValueError(
                f"the boundary after stage {stage.number} returned a memory of {kind(memory)}: "
                f"expected the same types and shapes in every stage, {kind(stage.memory)}"
            )
        extra = jax.device_put(state.extra | {"memory": memory}, self._places.extra)
        model = extra["initial"] if self._stages.restarts else stage.model
        own = jax.block_until_ready(self._begin(model, extra["memory"], state.taken))
        return state.after(state.step, own, extra)

    def _beginning(self, model: Any, memory: Any, taken: jax.Array) -> tuple[Any, ...]:
        params, model_state = stacked.replicate(tuple(model), self._run.workers.num)
        fresh = lambda params: self._stages.optimizer_state(self._run.tx.init(params), memory)
        return params, model_state, jax.vmap(fresh)(params), taken


def orders(run: Run, stage: int, examples: Examples) -> tuple[Sampler, SubsetSampler]:
    """The samplers of a stage's batches and probe batches, by the step within the stage.

    Raises:
        ValueError: if the stage has no examples.
    """
    indices, workers, size = np.asarray(examples.indices), run.workers.num, run.batch_size
    if not len(indices):
        raise ValueError(f"stage {stage} has no training examples")
    seed = int(np.random.SeedSequence(run.seed, spawn_key=(10, stage)).generate_state(1)[0] >> 1)
    filled = lambda x, least: np.resize(x, len(x) * -(-least // len(x)))
    shuffled = filled(np.random.default_rng(seed).permutation(indices), workers)
    shards = [filled(shuffled[worker::workers], size) for worker in range(workers)]
    probe = SubsetSampler(filled(indices, size), workers, size, seed)
    if examples.replayed is None or not len(examples.replayed):
        return Sampler(shards, size, seed), probe
    check_integer("replay_batch", examples.replay_batch, 1, size - 1, ", below the batch size")
    return _Replaying(shards, size, seed, examples.replayed, examples.replay_batch), probe


class _Replaying(Sampler):
    """A sampler whose batches end with `count` draws from `replayed`, with replacement."""

    def __init__(
        self, shards: list[np.ndarray], batch_size: int, seed: int, replayed: Any, count: int
    ):
        super().__init__(shards, batch_size, seed)
        self._own = Sampler(shards, batch_size - count, seed)
        self._replayed, self._count = np.asarray(replayed), count

    def indices(self, worker: int, step: int) -> np.ndarray:
        rng = np.random.default_rng(np.random.SeedSequence(self.seed, spawn_key=(11, worker, step)))
        old = rng.choice(self._replayed, self._count)
        return np.concatenate([self._own.indices(worker, step), old])
