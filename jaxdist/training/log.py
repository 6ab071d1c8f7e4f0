"""What is written down about a run while it goes on."""

import contextlib
import functools
import logging
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

from jaxdist import stacked
from jaxdist.data import SlowSource
from jaxdist.rules import diagnostics
from jaxdist.traffic import Traffic
from jaxdist.training import divergence, multihost, rates, record
from jaxdist.training.due import passed, traffic_of
from jaxdist.training.events import EventsWriter
from jaxdist.training.feed import Progress
from jaxdist.training.looks import looks
from jaxdist.training.metrics import MetricsWriter, by_layer, plain
from jaxdist.training.progress import Show
from jaxdist.training.run import Run
from jaxdist.training.state import abstract
from jaxdist.training.stopwatch import Stopwatch
from jaxdist.training.throughput import throughput
from jaxdist.training.tracker import WandbWriter

log = logging.getLogger(__name__)

WINDOW = 32
"""Steps whose losses are looked over at once, for their mean and one that is not finite."""

TIMES = ("seconds", "train_seconds", "steps_per_second", "input_wait", "tokens_per_second", "mfu")
"""The metrics that depend on the wall clock, and so differ between two runs that are the same."""

HORIZON = 1024
"""Steps, at least, in which kinds of syncs are distinguished."""


class RunLog:
    """The lines of the metrics file, each written once the step after it is on its way.

    A line every `run.log_every` steps, with what is so after them, and the mean of the losses since
    the line before; with each, one just before and one right after a sync, with the consensus
    distance there (see `looks`); and those of evaluations.

    Every process keeps one, because what several processes hold is reduced by all of them; only
    the main process writes.

    Args:
        run: the run.
        traffic: what it sends.
        workdir: its folder.
        step: the steps that are done.
        show: gets the lines of training metrics as well.
        note: the `note` of those steps; empty at the start of a run.
        seen: the numbers of steps after which it gets to see the run, ascending.
        waited: the seconds that steps have waited for their batches.

    Attributes:
        suspect: whether the last line had no consensus distance, as when no worker is finite. All
            processes see it at the same step, and nothing extra is computed or awaited for it.
    """

    def __init__(
        self,
        run: Run,
        traffic: Traffic,
        workdir: Path,
        step: int,
        show: Show,
        note: Mapping[str, Any],
        seen: np.ndarray,
        waited: Callable[[], float] = lambda: 0.0,
    ):
        self._run, self._traffic, self._show = run, traffic, show
        self._writers: list[MetricsWriter | EventsWriter | WandbWriter] = []
        last: Mapping[str, Any] = {}
        if multihost.is_main():
            tracked = [] if run.wandb is None else [WandbWriter(workdir, run)]
            lines = MetricsWriter(workdir / record.METRICS, step)
            last = lines.last
            self._writers.append(lines)
            if run.tensorboard:
                self._writers.append(EventsWriter(workdir / record.TENSORBOARD, step))
            self._writers += tracked
        self._evaluated = last.get("step") == step and run.task.headline.test in last
        self._rate = None if run.schedule is None else rates.on_host(run.schedule)
        self._throughput = throughput(run)
        self.suspect = False
        before = lambda name: max(last.get(name, 0.0), note.get(name, 0.0))
        self._began = time.monotonic() - before("seconds")
        self._watch = Stopwatch(before("train_seconds"))
        self._waited = waited
        self._mark: tuple[int, float, float] | None = None  # where the rates begin
        self._previous: jax.Array | None = None
        self._pending: tuple[int, bool, list[str], Any] | None = None
        self._start = step
        self._sent = step, note.get("bytes_sent", 0)
        self._per_epoch = run.way.steps_per_epoch(run)
        self._epoch = note.get("epoch", 0.0)
        place = run.workers.sharding
        make = lambda x: jax.make_array_from_callback(x.shape, place, lambda i: x[i])
        none = np.zeros(run.workers.num, bool), np.zeros(run.workers.num, np.float32)
        self._none = tuple(map(make, none))
        self._sums, self._since = self._none, step
        self._losses: list[jax.Array] = []
        if len(losses := note.get("losses", ())) == run.workers.num:
            bad, sums = np.array(losses, float).T  # null is NaN
            self._sums = make(bad > 0), make(sums.astype(np.float32))
            self._since = note["since"]
        self._before: Mapping[str, Any] = {}
        self._reported: set[str] = set()
        acting = traffic_of(run, only=("local", "sync")) if traffic.delayed else traffic
        horizon = max(run.steps, HORIZON) + 1  # a longer run has the same lines until here
        self._looks = looks(acting.pattern(np.arange(horizon)), run.log_every, seen)

        self._observe, self._look_over, self._gather = _programs(
            run.workers.sharding, run.workers.replicated, run.way.equal_steps
        )

    @property
    def seconds(self) -> float:
        """Time since the run began, without that between an interruption and the resumption."""
        return time.monotonic() - self._began

    def counted(self, done: int) -> dict[str, float]:
        """What the run's way counts in `done` steps, and its virtual seconds if it has a clock."""
        counts = self._run.way.counts(self._run, done)
        if self._run.virtual_seconds is None:
            return {**counts}
        advances = done // self._run.way.unit
        seconds = round(float(self._run.virtual_seconds[advances - 1]), 6)
        return {"virtual_seconds": seconds, **counts}

    def bytes_sent(self, done: int) -> int:
        """What each worker has sent in the first `done` steps; `done` never decreases."""
        before, sent = self._sent
        self._sent = done, sent + self._traffic.bytes_sent(before, done)
        return self._sent[1]

    def totals(self, done: int) -> dict[str, float]:
        """What counts up over the whole run, whatever its number of workers was."""
        epoch = self._epoch + (done - self._start) / self._per_epoch
        return {
            "epoch": epoch,
            "seconds": self.seconds,
            "train_seconds": self._watch.seconds,
            "bytes_sent": self.bytes_sent(done),
        }

    def note(self, done: int) -> dict[str, Any]:
        """The `totals`, and what the next line needs of the steps since the last, for a resumption.

        All processes ask for it.
        """
        self._look_over_losses(whole=False)
        losses = plain(np.asarray(self._gather(self._sums)).T)
        since = {"losses": losses, "since": self._since, "steps": self._run.steps}
        return self.totals(done) | since | self._learning_rate(done)

    def began_evaluated(self) -> bool:
        """Whether the metrics had an evaluation at the step it began at; all processes ask."""
        return bool(multihost.of_main(int(self._evaluated)))

    def progress(self, before: int, progress: Progress) -> None:
        """Takes note of steps that are on their way, and waits for those before them."""
        done, state, metrics, losses = progress
        if self._previous is not None:
            jax.block_until_ready(self._previous)
            self._mark = self._mark or (before, self._watch.seconds, self._waited())
        self._write_pending()
        self._previous = metrics["loss"]
        self._losses.extend(losses)
        due = passed(before, done, self._run.log_every, self._run.steps)
        self._look_over_losses(whole=not due)
        looked = [f"consensus_{when}_sync" for when, at in self._looks.items() if done in at]
        if due or looked:
            number = np.float32(done - self._since)
            observed = self._observe(state.params, metrics, self._sums, number)
            self._pending = done, due, looked, observed
        if due:
            self._sums, self._since = self._none, done

    def flush(self) -> None:
        """Writes all lines so far."""
        self._write_pending()

    @contextlib.contextmanager
    def pause(self) -> Iterator[None]:
        """For what is done between two steps: all lines so far are written, training waits."""
        self._write_pending()
        with self._watch.pause():
            yield

    def evaluation(self, done: int, result: dict[str, Any]) -> None:
        """Writes the line of an evaluation."""
        self._write(self._head(done) | result)

    def close(self) -> None:
        """Closes the files."""
        self._watch.close()
        for writer in self._writers:
            writer.close()

    def _look_over_losses(self, *, whole: bool) -> None:
        """Looks over the losses that have come: all of them, or the `whole` windows."""
        while len(self._losses) >= WINDOW or (self._losses and not whole):
            window, self._losses = self._losses[:WINDOW], self._losses[WINDOW:]
            number = len(window)
            window += window[:1] * (WINDOW - number)
            self._sums = self._look_over(self._sums, window, np.int32(number))

    def _write(self, line: dict[str, Any]) -> None:
        for writer in self._writers:
            writer.write(line)

    def _head(self, done: int) -> dict[str, Any]:
        totals = self.totals(done)
        return {
            "step": done,
            "epoch": round(totals["epoch"], 4),
            "seconds": round(totals["seconds"], 3),
            "train_seconds": round(totals["train_seconds"], 3),
            **self.counted(done),
            "bytes_sent": totals["bytes_sent"],
        }

    def _write_pending(self) -> None:
        if self._pending is None:
            return
        (done, due, looked, observed), self._pending = self._pending, None
        self.suspect = bool(np.isnan(np.asarray(observed["consensus_distance"])))
        if not self._writers:
            return
        values = by_layer(observed)
        line = self._head(done) | dict.fromkeys(looked, values["consensus_distance"])
        if not due:
            self._write(line)
            return
        bad = np.flatnonzero(values.pop("nonfinite_workers")).tolist()
        speed = self._rates(done) | self._learning_rate(done)
        self._mark = done, self._watch.seconds, self._waited()
        line |= {**speed, **values, **self._of_source(), "nonfinite_workers": bad}
        self._write(line)
        self._show(line)
        problems = [p for p in diagnostics.problems(values) if p not in self._reported]
        self._reported.update(problems)
        for said in (*self._run.way.warnings(line, self._before), *problems):
            log.warning("%s (noticed at step %d)", said, done)
        self._before = line

    def _learning_rate(self, done: int) -> dict[str, float]:
        """The schedule's value in the last step that is done."""
        return {} if self._rate is None else {"learning_rate": self._rate(done - 1)}

    def _of_source(self) -> dict[str, float]:
        train = self._run.dataset.train
        return train.report() if isinstance(train, SlowSource) else {}

    def _rates(self, done: int) -> dict[str, float | None]:
        """The speed of training since the last line, and what one step waited for its batch."""
        rate = wait = None
        if self._mark is not None and done > self._mark[0]:
            before, seconds, waited = self._mark
            steps, seconds = done - before, self._watch.seconds - seconds
            rate = steps / max(seconds, 1e-9)
            wait = round((self._waited() - waited) / steps, 6)
        tokens = {} if self._throughput is None else self._throughput.metrics(rate)
        return {"steps_per_second": rate and round(rate, 3), "input_wait": wait, **tokens}


def programs(run: Run) -> dict[str, jax.stages.Lowered]:
    """The programs that read the whole state to watch a run, lowered from shapes.

    Of the step's metrics, which are a few numbers for each worker, only the loss is included.
    """
    workers, state = run.workers, abstract(run)
    observe, *_ = _programs(workers.sharding, workers.replicated, run.way.equal_steps)
    rows = functools.partial(jax.ShapeDtypeStruct, (workers.num,), sharding=workers.sharding)
    metrics, sums = {"loss": rows(np.float32)}, (rows(bool), rows(np.float32))
    return {
        "logging": observe.lower(state.params, metrics, sums, np.float32(1)),
        "divergence check": divergence.lowered(state),
    }


@functools.lru_cache(maxsize=4)
def _programs(
    rows: jax.sharding.Sharding, everywhere: jax.sharding.Sharding, equal_steps: bool
) -> tuple[jax.stages.Wrapped, ...]:
    """What a log compiles, for all runs on the same devices: observe, look_over, gather."""

    def observe(params, metrics, sums, number):
        bad, total = sums
        values = {"consensus_distance": stacked.consensus_distance(params), **metrics}
        if equal_steps:
            values["mean_loss"] = total / number
        return values | {"nonfinite_workers": bad}

    def look_over(sums, losses, number):
        bad, total = sums
        for i, loss in enumerate(losses):  # one by one: the sum is the same after a resumption
            total = jnp.where(i < number, total + loss.astype(jnp.float32), total)
        return bad | ~jnp.isfinite(jnp.stack(losses)).all(0), total

    return (
        jax.jit(observe, out_shardings=everywhere),
        jax.jit(look_over, out_shardings=rows),
        jax.jit(jnp.stack, out_shardings=everywhere),
    )
