"""The training loop: one run, from its start or its last checkpoint to its summary."""

import contextlib
import dataclasses
import logging
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from jaxdist import formats, storage
from jaxdist.training import multihost, plots, rates, record, statistics, stored_base, targets
from jaxdist.training.advance import make_advance
from jaxdist.training.autosave import Autosave, longest_interval
from jaxdist.training.checkpoint import Checkpoints
from jaxdist.training.divergence import DivergedError, diverged
from jaxdist.training.due import passed, traffic_of
from jaxdist.training.evaluate import evaluated, make_evaluate
from jaxdist.training.faults import Interrupt, PreemptedError, StopSignal, naming_the_lost
from jaxdist.training.feed import Advance, Feed, Settling, Staging
from jaxdist.training.frozen import frozen_weights
from jaxdist.training.hooks import Hooks
from jaxdist.training.log import RunLog
from jaxdist.training.metrics import write_json
from jaxdist.training.mirror import Mirror
from jaxdist.training.profile import Profile
from jaxdist.training.progress import Show
from jaxdist.training.progress import progress as console
from jaxdist.training.resize import make_revive
from jaxdist.training.run import Run
from jaxdist.training.startup import Startup, parameter_counts
from jaxdist.training.state import TrainState, create

logger = logging.getLogger(__name__)


def train(
    run: Run,
    workdir: str | Path,
    *,
    progress: bool = True,
    profile: bool = False,
    allow_changed_data: bool = False,
    stop_if_diverged: bool = True,
    base: str | Path | None = None,
    hooks: Hooks | None = None,
) -> dict[str, Any]:
    """Trains, from the last checkpoint in the workdir if there is one.

    The workdir receives `config.json`, `metrics.jsonl`, `checkpoints/` and, at the end,
    `summary.json` and `plots/`. A run that is finished there is not trained again.

    Args:
        run: the run.
        workdir: its folder or `gs://` address; all processes must see the same one.
        progress: whether to show how it goes.
        profile: whether to trace some steps, into `profile/` in the workdir.
        allow_changed_data: whether to resume although the data is not what the run was trained on.
        stop_if_diverged: False trains to the end although no worker is finite, and returns a
            summary of NaNs, as studies of failures need. The last finite checkpoint still stays.
        base: another copy of the frozen weights' source, for resuming a run whose own has moved.
        hooks: functions to call after each step, evaluation and save.

    Returns:
        The summary: "rule", "workers", "steps", what `make_evaluate` gives at the end (as
        "test_accuracy" and "consensus_distance"), "bytes_sent_per_worker", "seconds", on a virtual
        clock "virtual_seconds" and, if `run.until` is reached, that as "until". It equals
        `summary.json`, including that file's version, "jaxdist_format".

    Raises:
        ValueError: if the workdir cannot be written, is not shared, is in use by another run, holds
            what a run of another configuration or on other data was trained to or a damaged
            checkpoint, or if that run is past `run.steps` already; or if the step refuses what it
            is given, or the run's start does not fit, before a file is written; or if the frozen
            base is missing or has changed.
        DivergedError: at all processes, if no worker is finite any more. That state is not saved.
        KeyboardInterrupt: after Ctrl-C, at the end of the step that is under way, or while it waits
            for its batch.
        PreemptedError: after SIGTERM at any process, when the state is saved.
        SaveError: if a checkpoint cannot be saved; the ones before it stay as they are.
        OSError: if another file cannot be written, with its name.
        LostProcessError: if another process is gone, or stuck; the message names it.
    """
    with contextlib.ExitStack() as stack:
        interrupt = stack.enter_context(Interrupt())
        run = record.continued(workdir, run)
        claim = record.claimed(workdir, run, allow_changed_data=allow_changed_data)
        workdir, lock = stack.enter_context(claim)
        if (summary := record.finished(workdir, run)) is not None:
            return summary
        run = stored_base.attached(workdir, run, base)
        startup = stack.enter_context(Startup(run))
        folder = workdir / record.CHECKPOINTS
        checkpoints = stack.enter_context(Checkpoints(folder, run, clean=True))
        traffic = traffic_of(run)  # refuses what does not fit, before a file is written
        feed = stack.enter_context(Feed(run, interrupt.look))
        advance = make_advance(run, traffic, feed)  # and this too
        settle = advance.settle if isinstance(advance, Settling) else lambda state: state
        staging = advance if isinstance(advance, Staging) else None
        if run.until is not None:
            targets.check(run.until, evaluated(run), argument="until")
        interrupt.look()
        start, state, note = _begin(run, checkpoints)
        interrupt.look()
        main, of_base = multihost.is_main(), stored_base.keep(workdir, run)
        if main:
            record.begin(workdir, run, start, of_base)
        visible = progress and main
        show = stack.enter_context(console(run.rule, start, run.steps, visible=visible))
        stops = run.way.stops(run, traffic)
        if run.task.split is not None:
            show(parameter_counts(run))
        if run.start is not None:
            show(
                run.start.describe() if start == 0 else f"goes on from step {start}, not its start"
            )
        logs, sync = workdir, lambda: None
        if lock is not None:
            resumed = record.METRICS, record.WANDB
            mirror = stack.enter_context(Mirror(workdir, resumed, [record.TENSORBOARD], lock.check))
            logs, sync = mirror.folder, mirror.sync
        log = RunLog(run, traffic, logs, start, show, note, stops, lambda: feed.waited)
        stack.callback(log.close)
        advance = startup.watch(advance, show)
        if profile:
            traced = Profile(run, start, workdir / record.PROFILE, show)
            advance = stack.enter_context(traced).watch(advance)
        stop = stack.enter_context(StopSignal())

        def check() -> None:
            interrupt.look()
            checkpoints.check()
            if lock is not None:
                lock.check()

        parts = advance, settle, log, checkpoints, stop, check, sync, show
        loop = _Loop(
            run, workdir, *parts, stop_if_diverged, state, start, staging, hooks or Hooks()
        )
        with naming_the_lost():
            result = loop.to_the_end(note)
        done = loop.done
        summary = {
            "rule": run.rule,
            "workers": run.workers.num,
            "steps": done,
            **result,
            "bytes_sent_per_worker": log.bytes_sent(done),
            "seconds": round(log.seconds, 3),
            **log.counted(done),
        }
        if run.until is not None and run.until.reached(result):
            summary["until"] = str(run.until)
        summary = formats.stamped("summary", summary)
    if main:
        if loop.statistics:
            statistics.write(workdir / record.STATISTICS, loop.statistics, done)
        plots.draw(workdir / record.METRICS, workdir / record.PLOTS, run.task.headline)
        write_json(workdir / record.SUMMARY, summary)
    multihost.barrier("the run is finished")
    return summary


def _begin(run: Run, checkpoints: Checkpoints) -> tuple[int, TrainState, dict[str, Any]]:
    """Where the run stands: the steps done, the state, and what its log noted."""
    if (start := checkpoints.latest()) is None:
        return 0, create(run), {}
    state = checkpoints.restore()
    if start > run.steps:
        raise ValueError(f"steps={run.steps}, but the workdir's run is at step {start} already")
    if start % run.way.unit:
        raise ValueError(
            f"rounds of {run.way.unit} steps, but the workdir's run is at step {start}, within one"
        )
    note = checkpoints.note()
    if multihost.is_main() and (warning := rates.jump(run, start, note)):
        logger.warning("%s", warning)
    return start, state, note["log"]


@dataclasses.dataclass
class _Loop:
    """The steps of one run, with the evaluations and saves between them.

    Every process takes the same branches here: each decision comes from the step, from a value that
    all processes hold, or from the main process.

    Attributes:
        check: raises if the run must end, as after Ctrl-C.
        sync: makes the logged metrics durable, which precedes each save.
        settle: completes a state before it is saved, see `Settling`.
        state: the state after `done` steps.
        staging: the boundaries and scores of a staged run, else None.
        statistics: the BatchNorm statistics that the last evaluation re-estimated, if any.
    """

    run: Run
    workdir: storage.Location
    advance: Advance
    settle: Callable[[TrainState], TrainState]
    log: RunLog
    checkpoints: Checkpoints
    stop: StopSignal
    check: Callable[[], None]
    sync: Callable[[], None]
    show: Show
    stop_if_diverged: bool
    state: TrainState
    done: int
    staging: Staging | None
    hooks: Hooks
    statistics: dict[str, Any] = dataclasses.field(default_factory=dict)

    def __post_init__(self) -> None:
        self._evaluation = make_evaluate(self.run)
        self._autosave = Autosave(longest_interval(self.run))
        self._saved = self._finite = self.done  # the last checkpoint and the last finite one, or 0
        self._evaluates = False  # whether an evaluation is due at this step

    def to_the_end(self, note: Mapping[str, Any]) -> dict[str, Any]:
        """Trains from the checkpoint with this note; returns the last evaluation."""
        run, revive = self.run, make_revive(self.run)
        result = self._resume(note) if self.done else None
        while result is None or not self._ends(result):
            before = self.done
            if self.staging is not None and self._ends_stage():
                with self.log.pause():
                    self.state = self.staging.enter(self.state, before, self._between)
            self.done, self.state, *_ = progress = self.advance(self.state, before)
            self.check()
            self.log.progress(before, progress)
            if self.hooks.after_step is not None:
                self.hooks.after_step(progress)
            if run.revive_every and self.done // run.revive_every > before // run.revive_every:
                self.state = revive(self.state)
            ended = self._ends_stage()
            self._evaluates = ended or passed(before, self.done, run.eval_every, run.steps)
            overdue = self._autosave.due(self.done)
            if ended or passed(before, self.done, run.checkpoint_every, run.steps):
                self._save()
            elif overdue:
                self._save(interim=True)
            elif self._evaluates or self.log.suspect:
                self._is_finite()
            if self.done < run.steps:
                self._stop_if_asked()
            result = self._evaluate() if self._evaluates else None
        self._save()
        self.checkpoints.wait()
        return result

    def _resume(self, note: Mapping[str, Any]) -> dict[str, Any] | None:
        """The evaluation at the checkpoint's step, if it is still due or may end the run."""
        run, done = self.run, self.done
        if diverged(self.state):  # saved by jaxdist 0.2.0, or with stop_if_diverged=False
            self._finite = 0
            self._is_finite()
        was_due = note.get("evaluates", run.eval_every > 0 and done % run.eval_every == 0)
        missing = (was_due or done == run.steps) and not self.log.began_evaluated()
        if missing or done == run.steps or (was_due and run.until is not None):
            return self._evaluate(logged=missing)
        return None

    def _ends(self, result: Mapping[str, Any]) -> bool:
        until = self.run.until
        return self.done == self.run.steps or (until is not None and until.reached(result))

    def _ends_stage(self) -> bool:
        length = self.run.way.stage_steps
        return length > 0 and self.done > 0 and self.done % length == 0

    def _between(self) -> None:
        self.check()
        self._stop_if_asked()

    def _evaluate(self, *, logged: bool = True) -> dict[str, Any]:
        with self.log.pause():
            keep, frozen = self.statistics.update, frozen_weights(self.run)
            result = self._evaluation(
                self.state, between=self._between, reestimated=keep, show=self.show, frozen=frozen
            )
            if self.staging is not None:
                result |= self.staging.scores(self.state, self.done, self._between)
            try:
                if logged:
                    self.log.evaluation(self.done, result)
            except OSError:
                self.checkpoints.wait()  # on a full disk, its error says where the run resumes
                raise
            if logged and self.hooks.after_evaluation is not None:
                self.hooks.after_evaluation(self.done, self.state, result)
        self.check()
        if not self._ends(result):
            self._stop_if_asked()
        return result

    def _stop_if_asked(self) -> None:
        if self.stop.requested():
            self._save()
            self.checkpoints.wait()
            raise PreemptedError(self._saved)

    def _save(self, *, interim: bool = False) -> None:
        """Saves this step unless it is saved; a diverged state only if it is the run's last."""
        if self._saved == self.done:
            return
        self.state = self.settle(self.state)
        finite = self._is_finite()
        began = time.monotonic()
        if finite or self.done == self.run.steps:
            with self.log.pause():
                save = self.checkpoints.save_interim if interim else self.checkpoints.save
                note = self.log.note(self.done) | {"evaluates": self._evaluates}
                self.sync()
                save(self.state, self.done, note)
                if self.hooks.after_save is not None:
                    self.checkpoints.wait()
                    folder = self.workdir / record.CHECKPOINTS / str(self.done)
                    self.hooks.after_save(self.done, folder)
            self._saved = self.done
        if finite:
            self._finite = self.done
        self._autosave.saved(took=time.monotonic() - began)

    def _is_finite(self) -> bool:
        """Whether any worker is finite; if none is, it ends a run that stops for that."""
        self.log.flush()
        self.log.suspect = False
        if not diverged(self.state):
            return True
        if not self.stop_if_diverged:
            return False
        self.checkpoints.wait()
        error = DivergedError(self.workdir, self.done, self._finite or None)
        if multihost.is_main():
            record.note_divergence(error)
        multihost.barrier("the run has diverged")
        raise error
