"""Teachers that cost next to nothing: real servers in real processes, with a linear model in numpy.

The processes are forked from one that has imported all this, so that each starts at once.
"""

import contextlib
import multiprocessing
import os
import signal
import time
from collections.abc import Iterator

import ml_dtypes
import numpy as np

from jaxdist.distillation import Coordinator, Serves, Teacher, ask

K = 10
KERNEL = np.random.default_rng(5).normal(size=(64, K)) / 100
SERVES = Serves("v1", K, (8, 8, 1))
LEASE = 0.6
"""Seconds; short, so that a teacher that hangs is noticed within a test."""


def label(x, top):
    """Soft labels of a linear model, row by row: those of an example depend on nothing else."""
    z = (x.reshape(len(x), -1).astype(np.float64)[:, :, None] * KERNEL[None]).sum(1)
    log_p = (
        z
        - np.log(np.exp(z - z.max(1, keepdims=True)).sum(1, keepdims=True))
        - z.max(1, keepdims=True)
    )
    if not top:
        return {"log_probs": log_p.astype(ml_dtypes.bfloat16)}
    classes = np.argsort(-log_p, 1, kind="stable")[:, :top]
    values = np.take_along_axis(log_p, classes, 1)
    return {"log_probs": values.astype(ml_dtypes.bfloat16), "classes": classes.astype(np.int16)}


def serve(coordinator, seconds, serves):
    """The process of a teacher; it takes `seconds` for an answer."""
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))

    def slowly(x, top):
        time.sleep(seconds)
        return label(x, top)

    with Teacher(slowly, serves, coordinator=coordinator):
        while True:
            time.sleep(0.1)


_CONTEXT = multiprocessing.get_context("forkserver")
_CONTEXT.set_forkserver_preload([__name__])


def start(coordinator, *, seconds=0.002, serves=SERVES):
    """A teacher in a process of its own."""
    process = _CONTEXT.Process(target=serve, args=(coordinator, seconds, serves), daemon=True)
    process.start()
    return process


def until(true, seconds=20.0):
    """Waits for something that other threads or processes bring about."""
    end = time.monotonic() + seconds
    while not true():
        assert time.monotonic() < end, "it did not come"
        time.sleep(0.01)


def known(coordinator, num):
    """Waits until so many teachers are there."""
    until(lambda: len(ask(coordinator, "status")["teachers"]) == num)


@contextlib.contextmanager
def crowd(num, **options) -> Iterator[tuple[Coordinator, list]]:
    """A coordinator and so many teachers; those that are in the list at the end are ended."""
    with Coordinator(lease=LEASE) as coordinator:
        teachers = [start(coordinator.address, **options) for _ in range(num)]
        try:
            known(coordinator.address, num)
            yield coordinator, teachers
        finally:
            for teacher in teachers:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(teacher.pid, signal.SIGKILL)
                teacher.join()
