"""What a run is fed with, and what comes out of its steps."""

import contextlib
import dataclasses
import functools
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import jax
import numpy as np

from jaxdist.data import Loader, SlowSource
from jaxdist.data.ahead import Ahead, Processes
from jaxdist.data.loader import Block, Order, Reader
from jaxdist.training.run import Run
from jaxdist.training.state import TrainState
from jaxdist.training.step import Batch, Metrics


class Progress(NamedTuple):
    """Where a run has come to.

    Attributes:
        done: the number of steps done.
        state: the state after them.
        metrics: of the last step of each worker, `[W]`.
        losses: the losses `[W]` of all steps since the last progress.
    """

    done: int
    state: TrainState
    metrics: Metrics
    losses: Sequence[jax.Array]


Advance = Callable[[TrainState, int], Progress]


@dataclasses.dataclass(frozen=True)
class Settling:
    """An `Advance` that keeps work in flight outside the state.

    Attributes:
        advance: the advance itself.
        settle: returns the state with that work in it, as a checkpoint needs it.
    """

    advance: Advance
    settle: Callable[[TrainState], TrainState]

    def __call__(self, state: TrainState, done: int) -> Progress:
        """Advances."""
        return self.advance(state, done)


@dataclasses.dataclass(frozen=True)
class Staging:
    """The `Advance` of a staged run. `between()` is called between batches, and may raise.

    Attributes:
        advance: the advance itself.
        enter: `enter(state, done, between) -> state` crosses the boundary before the next step, if
            there is one. `advance` does that too, but cannot be interrupted meanwhile.
        scores: `scores(state, done, between)`, what the method adds to an evaluation.
    """

    advance: Advance
    enter: Callable[[TrainState, int, Callable[[], None]], TrainState]
    scores: Callable[[TrainState, int, Callable[[], None]], dict[str, Any]]

    def __call__(self, state: TrainState, done: int) -> Progress:
        """Advances."""
        return self.advance(state, done)


class Feed:
    """The batches of a run's steps, prepared ahead.

    A context manager, which ends what reads ahead. Without it that ends when the feed is forgotten.

    Args:
        run: the run.
        look: called every now and then while a batch is waited for; what it raises ends that.
    """

    def __init__(self, run: Run, look: Callable[[], None] = lambda: None):
        self._run, self._look = run, look
        self._period = run.probe_period
        self._waited = 0.0
        self._start(run.sampler, None if run.probe_period is None else run.probe_sampler, run.steps)

    def restart(self, order: Order, probe_order: Order, steps: int) -> None:
        """From now on it gives the batches of these samplers, for `steps` steps counted from 0."""
        self.__exit__()
        self._start(order, None if self._period is None else probe_order, steps)

    def _start(self, order: Order, probe_order: Order | None, steps: int) -> None:
        run = self._run
        train, place = run.dataset.train, run.batch_sharding
        self._load = Loader(train, order, place, in_order=True)
        self._interrupt = train.interrupt if isinstance(train, SlowSource) else lambda: None
        read_probe = None
        if probe_order is not None:
            self._load_probe = Loader(train, probe_order, place)
            read_probe = self._load_probe.read
        self._read: Callable[[int | np.ndarray], _Blocks]
        self._read = _Reading(self._load.read, read_probe, run.probe_period)
        self._last, self._processes = steps - 1, None
        if run.read_processes:
            self._processes = Processes(self._read, run.read_processes, last=self._last)
            self._read = self._processes
        together = run.way.longest if run.way.equal_steps else 1
        self._depth = run.read_ahead * together
        self._ahead = Ahead(self._make, self._depth)
        self._probe: tuple[int, Batch] | None = None

    def __enter__(self) -> "Feed":
        return self

    def __exit__(self, *_: object) -> None:
        self._ahead.close(self._interrupt)
        if self._processes is not None:
            self._processes.close()

    def reads(self, make: Callable[[int], Any]) -> None:
        """From now on `make(step)` takes the place of the batch of a step, also read ahead."""
        self._ahead.close(self._interrupt)
        self._ahead = Ahead(lambda step: (make(step), None), self._depth)

    @property
    def shapes(self) -> Batch:
        """What a batch looks like; nothing is read."""
        return self._load.shapes

    @property
    def waited(self) -> float:
        """The seconds in which batches were waited for and the step before was done already."""
        return self._waited

    def batch(
        self, step: int | np.ndarray, *, by: int | np.ndarray | None = 1, after: Any = ()
    ) -> Batch:
        """The batch of step `step`, of each worker's own if it is an array `[W]`.

        Args:
            step: the step.
            by: what the step of the next batch differs by, where that is known.
            after: results of the step before, until which nobody waits for the batch.

        Raises:
            Exception: what the source raises, with a note of the step.
        """
        last = None if isinstance(step, np.ndarray) else self._last
        waiting = functools.partial(self._waiting, after)
        try:
            batch, probe = self._ahead(
                np.array(step) if np.ndim(step) else step,
                by=by,
                last=last,
                waiting=waiting,
                look=self._look,
            )
        except Exception as error:
            error.add_note(f"while the batch of step {step} was read (steps count from 0)")
            raise
        self._probe = None if probe is None else (int(step), probe)
        return batch

    def probe(self, step: int) -> Batch | None:
        """The probe batch of step `step` if it needs one; after `batch(step)` it is there."""
        if self._probe is not None and self._probe[0] == step:
            return self._probe[1]
        return self._load_probe(step) if _due(self._period, step) else None

    def _make(self, step: int | np.ndarray) -> tuple[Batch, Batch | None]:
        with jax.profiler.TraceAnnotation("read the input"):
            batch, probe = self._read(step)
        with jax.profiler.TraceAnnotation("put the input on the devices"):
            return self._load.put(batch), self._load_probe.put(probe) if probe else None

    @contextlib.contextmanager
    def _waiting(self, after: Any) -> Iterator[None]:
        jax.block_until_ready(after)
        with jax.profiler.TraceAnnotation("wait for the input"):
            began = time.perf_counter()
            yield
            self._waited += time.perf_counter() - began


_Blocks = tuple[list[Block], list[Block]]


class _Reading:
    """What a process reads of a step: its blocks of the batch, and of the probe batch if due."""

    def __init__(self, batch: Reader, probe: Reader | None, period: int | None):
        self._batch, self._probe, self._period = batch, probe, period

    def __call__(self, step: int | np.ndarray) -> _Blocks:
        if self._probe is None or np.ndim(step) or not _due(self._period, step):
            return self._batch(step), []
        return self._batch(step), self._probe(step)


def _due(period: int | None, step: int | np.ndarray) -> bool:
    return period is not None and (step + 1) % period == 0
