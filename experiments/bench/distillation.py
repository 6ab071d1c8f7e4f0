"""A student's images per second by the number of its teachers, and with labels in memory.

`python -m experiments.bench.distillation [--rounds 3] [--steps 24] [--milliseconds 50]
[--teachers 1 2 4] [--teacher RUN]`

8 workers with MGRAWA train the CNN of two convolutions on 28 x 28 digits, 32 a worker and step, as
the trainer feeds them: on labels (`plain`), on soft labels in memory (`cached`), and on those of
1, 2 and 4 teachers in processes on this machine. A teacher answers a request of 32 images after so
many milliseconds in which it does nothing, as one on an accelerator of its own would; the most that
n of them can do is n 32 / that time. With `--teacher` there are real ones besides, which serve that
run on the student's own cores. All take turns, and two steps are asked for ahead.

`of_ceiling` is the rate over what the teachers can do, or the `cached` rate if that is less;
`waiting` the share of the batches that were not there when they were needed.
"""

import argparse
import contextlib
import dataclasses
import statistics
import sys
import time
from collections.abc import Iterator
from typing import Any

import jax
import ml_dtypes
import numpy as np
from rich.console import Console
from rich.table import Table

from experiments.bench import common
from jaxdist import cli
from jaxdist.cli.arguments import POSITIVE, at_least
from jaxdist.data import Dataset, digits
from jaxdist.distillation import (
    Coordinated,
    Coordinator,
    DistillReader,
    Serves,
    SoftLabels,
    Teacher,
)
from jaxdist.launch.children import Children
from jaxdist.models import MODELS
from jaxdist.tasks import distillation
from jaxdist.training import Run
from jaxdist.training.feed import Feed
from jaxdist.training.state import create
from jaxdist.training.step import make_step
from jaxdist.workers import force_host_devices

PROG = "python -m experiments.bench.distillation"
BATCH = 32
_CLASSES = 10
_AHEAD = 2  # steps that are asked for
_SETTLE_SECONDS = 6.0  # in which a student asks for the teachers it needs


class Side:
    """A run that takes steps on demand, fed as by the trainer.

    Args:
        run: the run.
        step: its compiled step.
    """

    def __init__(self, run: Run, step: Any):
        self._step, self._feed, self._state, self._done = step, Feed(run), create(run), 0
        until = time.perf_counter() + _SETTLE_SECONDS
        self._take(1)
        while time.perf_counter() < until:
            self._take(1)

    def __call__(self, steps: int) -> float:
        """Takes some steps, so that what was asked for before is used up, and times `steps`."""
        self._take(_AHEAD)
        return self._take(steps)

    def _take(self, steps: int) -> float:
        began, before = time.perf_counter(), None
        for t in range(self._done, self._done + steps):
            self._state, metrics = self._step(self._state, self._feed.batch(t), None)
            if before is not None:  # as the trainer: one step in flight
                jax.block_until_ready(before)
            before = metrics["loss"]
        jax.block_until_ready(self._state)
        self._done += steps
        return time.perf_counter() - began


@contextlib.contextmanager
def served(num: int, command: list[str], dataset: Dataset) -> Iterator[DistillReader]:
    """The soft labels of so many teachers, each a process of its own."""
    with Coordinator() as coordinator, Children() as children:
        for _ in range(num):
            children.start([*command, "--coordinator", coordinator.address])
        while len(coordinator.status()["teachers"]) < num:
            time.sleep(0.1)
        finder = Coordinated(coordinator.address, None)
        shape = dataset.input_shape
        options = {"num_classes": _CLASSES, "input_shape": shape, "most": num}
        options |= {"in_flight": _AHEAD, "rows": BATCH}
        with DistillReader(dataset.train, finder, **options) as reader:
            yield reader


def main() -> None:
    """Times all sides in turn, as the command line asks."""
    parser = argparse.ArgumentParser(
        prog=PROG, description="A student's images per second, by how many teachers it has."
    )
    parser.add_argument("--rounds", type=POSITIVE, default=3, help="how often all are timed")
    parser.add_argument("--steps", type=POSITIVE, default=24, help="steps of each timing")
    parser.add_argument(
        "--milliseconds",
        type=at_least(float, 0, above=True),
        default=50.0,
        help="a teacher's time for a request (default: %(default)s)",
    )
    parser.add_argument("--teachers", type=POSITIVE, nargs="*", default=[1, 2, 4], help="how many")
    parser.add_argument("--teacher", type=cli.path, metavar="RUN", help="a run on 28 x 28 digits")
    parser.add_argument("--coordinator", help=argparse.SUPPRESS)  # of a process that is a teacher
    args = parser.parse_args()
    if args.coordinator is not None:
        teach(args.coordinator, args.milliseconds / 1000)
    with cli.clean_errors(traceback=False):
        jax.config.update("jax_platforms", "cpu")
        force_host_devices(common.WORKERS)
        fields = measure(args)
        common.finish("distillation", **fields)


def teach(coordinator: str, seconds: float) -> None:
    """Serves labels after so many seconds a request, without computing."""
    sure = np.zeros((BATCH, _CLASSES), ml_dtypes.bfloat16)

    def label(x, top):
        time.sleep(seconds)
        return {"log_probs": sure[: len(x)]}

    with Teacher(label, Serves("fixed", _CLASSES, (28, 28, 1)), coordinator=coordinator):
        time.sleep(1e6)


def measure(args: argparse.Namespace) -> dict[str, Any]:
    """Times all sides in turn; prints the tables and returns the figures for the last line."""
    steps, milliseconds = args.steps, args.milliseconds
    dataset = digits(size=28)
    plain = common.cnn_run("mgrawa", period=common.PERIOD)
    task = distillation(MODELS["cnn"](dataset.input_shape, _CLASSES), dataset)
    student = dataclasses.replace(plain, task=task)
    step = make_step(student)
    fake = [sys.executable, "-m", "experiments.bench.distillation", "--milliseconds"]
    kinds = {"teachers": [*fake, str(milliseconds)]}
    if args.teacher is not None:
        real = [sys.executable, "-m", "jaxdist", "teacher", "--workdir", str(args.teacher)]
        kinds["real teachers"] = real
    soft = SoftLabels(dataset.train, np.zeros((len(dataset.train), 10)), num_classes=_CLASSES)
    readers: dict[str, DistillReader] = {}
    with contextlib.ExitStack() as stack:
        fed = {"cached": dataclasses.replace(dataset, train=soft)}
        for kind, command in kinds.items():
            for num in args.teachers:
                name = f"{num} {kind}"
                readers[name] = stack.enter_context(served(num, command, dataset))
                fed[name] = dataclasses.replace(dataset, train=readers[name])
        sides = {"plain": Side(plain, make_step(plain))}
        for name, data in fed.items():
            sides[name] = Side(dataclasses.replace(student, dataset=data), step)
        before = {name: reader.report() for name, reader in readers.items()}
        taken = common.interleave(sides, steps, args.rounds)
        waiting = {name: _share(readers[name], before[name]) for name in readers}
    images = steps * common.WORKERS * BATCH
    rates = {name: [images / t for t in seconds] for name, seconds in taken.items()}
    middle = {name: statistics.median(each) for name, each in rates.items()}
    can = {f"{n} teachers": n * BATCH / (milliseconds / 1000) for n in args.teachers}
    ceiling = {name: min(most, middle["cached"]) for name, most in can.items()}
    _show(middle, ceiling, waiting)
    return {
        "cached_of_plain": round(common.ratio(rates["cached"], rates["plain"]), 3),
        "of_ceiling": {name: round(middle[name] / most, 3) for name, most in ceiling.items()},
        "waiting": {name: round(share, 3) for name, share in waiting.items()},
        "images_per_second": {name: [round(r) for r in each] for name, each in rates.items()},
        "milliseconds": milliseconds,
        "steps": steps,
    }


def _share(reader: DistillReader, before: dict[str, float]) -> float:
    now = reader.report()
    waited, batches = (now[k] - before[k] for k in ("batches_waited", "batches"))
    return waited / batches


def _show(rates: dict[str, float], ceiling: dict[str, float], waiting: dict[str, float]) -> None:
    table = Table("labels", "images/s", "of ceiling", "waiting", box=None)
    for name, rate in rates.items():
        of = f"{rate / ceiling[name]:.2f}" if name in ceiling else ""
        share = f"{waiting[name]:.2f}" if name in waiting else ""
        table.add_row(name, f"{rate:,.0f}", of, share)
    Console(soft_wrap=True, highlight=False).print(table)


if __name__ == "__main__":
    main()
