"""A student whose teachers die, hang and come: `python -m
experiments.studies.elastic_distillation.run --teacher RUN --workdir DIR`.

The student of `--config distill_digits` takes `--steps` steps twice, with teachers that serve RUN:
once with two that nothing happens to, and once so that at a fifth of the way one of two is killed
(SIGKILL), at two fifths all are, while two more are being started, at three fifths one is stopped
for `--pause` seconds, and at four fifths there are two more. DIR gets a table of what followed each
event, until the next: images per second, the longest wait for a batch, the batches that were sent
to another teacher; and whether all losses are the same bits as those of the first time. A figure
shows the images per second all along.
"""

import contextlib
import dataclasses
import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from jaxdist import cli, files, pictures, recipes
from jaxdist.cli.arguments import at_least

_WINDOWS = 120
"""Into how many parts of equal length the run is divided for its rate."""

EVENTS = ("two teachers", "one is killed", "all are killed", "one hangs", "two are added")


class Teachers:
    """Those of a coordinator, each a process of its own.

    Args:
        children: starts them.
        coordinator: who knows them.
        run: the folder of the run that they serve.
    """

    def __init__(self, children: Any, coordinator: Any, run: Path):
        self._children, self._coordinator = children, coordinator
        self._command = [sys.executable, "-m", "jaxdist", "teacher", "--workdir", str(run)]
        self._living: list[subprocess.Popen] = []

    def add(self, num: int, *, wait: bool = True) -> None:
        """Starts some, and waits until all are known."""
        for _ in range(num):
            command = [*self._command, "--coordinator", self._coordinator.address]
            self._living.append(self._children.start(command, stdout=subprocess.DEVNULL))
        while wait and len(self._coordinator.status()["teachers"]) < len(self._living):
            time.sleep(0.1)

    def kill(self, num: int) -> None:
        """Kills the oldest ones."""
        for _ in range(num):
            child = self._living.pop(0)
            os.kill(child.pid, signal.SIGKILL)
            child.wait()

    def stop(self, seconds: float) -> None:
        """Lets the oldest one hang for a while."""
        pid = self._living[0].pid

        def go_on():
            with contextlib.suppress(ProcessLookupError):  # the run may be over by then
                os.kill(pid, signal.SIGCONT)

        os.kill(pid, signal.SIGSTOP)
        threading.Timer(seconds, go_on).start()

    def replace(self) -> None:
        """Starts two, and kills all others before these can answer."""
        old = len(self._living)
        self.add(2, wait=False)
        self.kill(old)


def main(argv: Sequence[str] | None = None) -> None:
    """Trains twice, and writes the table."""
    parser = cli.Parser(
        prog="python -m experiments.studies.elastic_distillation.run",
        description="What a student notices of teachers that die, hang and come.",
    )
    parser.add_argument("--teacher", required=True, type=cli.path, help="the folder of a run")
    parser.add_argument("--workdir", required=True, type=cli.path, help="folder for the results")
    parser.add_argument(
        "--steps", type=at_least(int, 50, multiple=5), default=1500, help="of the student"
    )
    parser.add_argument("--pause", type=at_least(float, 0), default=10.0, help="seconds")
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        cli.start(8)
        rows, seen, same = study(args.teacher, args.steps, args.pause)
        found = {"same_losses": same, "steps": args.steps, "pause": args.pause, "rows": rows}
        found["images_by_second"] = seen
        args.workdir.mkdir(parents=True, exist_ok=True)
        files.write_atomically(args.workdir / "elastic.json", json.dumps(found, indent=2))
        files.write_atomically(args.workdir / "elastic.md", text := table(rows))
        plot(rows, seen, args.workdir / "elastic.png")
        print(f"{text}\nthe losses are the same, bit for bit: {same}")


def study(
    teacher: Path, steps: int, pause: float
) -> tuple[list[dict[str, Any]], list[tuple[float, int]], bool]:
    """What followed each event, the images seen by what second, and if the losses are the same."""
    from jaxdist.config import build, component
    from jaxdist.distillation import Coordinated, Coordinator, DistillReader
    from jaxdist.launch.children import Children
    from jaxdist.training.step import make_step

    config = recipes.load("distill_digits")
    alone = component("teacher", "none")
    run = build(dataclasses.replace(config, teacher=alone, steps=steps, eval_every=0))
    step, losses, rows, seen = make_step(run), [], [], []
    for faulty in (False, True):
        with Coordinator() as coordinator, Children() as children:
            teachers = Teachers(children, coordinator, teacher)
            teachers.add(2)
            events: list[Callable[[], None]] = [lambda: None] * len(EVENTS)
            if faulty:
                stop = lambda teachers=teachers: teachers.stop(pause)
                add = lambda teachers=teachers: teachers.add(2)
                events = [lambda: None, lambda t=teachers: t.kill(1), teachers.replace, stop, add]
            finder, data = Coordinated(coordinator.address, None), run.dataset
            options = {"num_classes": data.num_classes, "input_shape": data.input_shape}
            with DistillReader(data.train, finder, **options) as reader:
                fed = dataclasses.replace(run, dataset=dataclasses.replace(data, train=reader))
                rows, seen, each = _train(fed, step, events, reader)
                losses.append(each)
    return rows, seen, bool(np.array_equal(*losses))


def _train(run, step, events, reader):
    from jaxdist.training.feed import Feed
    from jaxdist.training.state import create

    feed, state, losses, rows = Feed(run), create(run), [], []
    part, images = run.steps // len(events), run.workers.num * run.batch_size
    seen, start = [], time.perf_counter()
    for name, event in zip(EVENTS, events, strict=True):
        waits = time.perf_counter()
        event()
        start += time.perf_counter() - waits  # those that are added are waited for
        before, began, longest = reader.report(), time.perf_counter(), 0.0
        for t in range(len(losses), len(losses) + part):
            asked = time.perf_counter()
            batch = feed.batch(t)
            longest = max(longest, time.perf_counter() - asked)
            state, metrics = step(state, batch, None)
            losses.append(np.asarray(metrics["loss"]))
            seen.append((round(time.perf_counter() - start, 4), (t + 1) * images))
        seconds = time.perf_counter() - began
        rows.append(
            {
                "event": name,
                "second": round(began - start, 2),
                "images_per_second": round(part * images / seconds),
                "longest_wait": round(longest, 2),
                "resent": reader.report()["batches_resent"] - before["batches_resent"],
            }
        )
    return rows, seen, np.array(losses)


def table(rows: Sequence[dict[str, Any]]) -> str:
    """The rows as Markdown."""
    lines = [
        "| event | second | images/s | longest wait, s | sent again |",
        "|---|---|---|---|---|",
    ]
    for row in rows:
        lines.append("| " + " | ".join(map(str, row.values())) + " |")
    return "\n".join([*lines, ""])


def plot(rows: Sequence[dict[str, Any]], seen: Sequence[tuple[float, int]], path: Path) -> None:
    """The images per second, with the events."""
    seconds, images = np.transpose(seen)
    number, edges = np.histogram(
        seconds, _WINDOWS, (0, seconds[-1]), weights=np.diff(images, prepend=0)
    )
    with pictures.figure(path, pictures.WIDTHS["page"], 2.0) as figure:
        axes = figure.subplots()
        axes.stairs(number / np.diff(edges), edges, color=pictures.COLORS[0], fill=True, alpha=0.6)
        for row in rows:
            axes.axvline(row["second"], color="black", linestyle=":")
            place = {"xytext": (2, -2), "textcoords": "offset points", "va": "top", "rotation": 90}
            axes.annotate(
                row["event"], (row["second"], 1), xycoords=("data", "axes fraction"), **place
            )
        axes.set(xlabel="seconds", ylabel="images/s", xlim=(0, seconds[-1]))
        axes.set_ylim(0, 1.6 * axes.get_ylim()[1])  # room for the words


if __name__ == "__main__":
    main()
