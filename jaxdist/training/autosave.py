"""When a run saves by elapsed time, in addition to every `checkpoint_every` steps."""

import math
import time
from collections.abc import Callable

import jax

from jaxdist.training import multihost
from jaxdist.training.run import Run

SECONDS = 300.0
"""The default of `Run.checkpoint_seconds`."""

FIRST = 1.0
"""Seconds from the first step to the first save."""

PAYBACK = 10
"""An early save comes only after this many times the duration of the previous save."""


def longest_interval(run: Run) -> float:
    """The most seconds between two saves of a run; 0 if it does not save by time."""
    if run.checkpoint_seconds is not None:
        return run.checkpoint_seconds
    return SECONDS if run.checkpoint_every and run.way.saves_anywhere else 0.0


class Autosave:
    """Says when a save is due by the clock, at the same step in all processes.

    The interval starts at `FIRST` and doubles up to `longest`, so that short runs are saved too.

    With several processes only the main one's clock counts. It announces the step at which it
    expects the interval to end, and the processes exchange nothing until then.

    Args:
        longest: the most seconds between two saves; 0 for no saves.
        clock: returns the time in seconds.

    Example:
        >>> now = 0
        >>> autosave, saves = Autosave(8, clock=lambda: now), []
        >>> for now in range(30):
        ...     if autosave.due(now):
        ...         saves.append(now)
        ...         autosave.saved(took=0.0)
        >>> saves
        [1, 2, 4, 8, 16, 24]
    """

    def __init__(self, longest: float, clock: Callable[[], float] = time.monotonic):
        self._longest, self._clock = longest, clock
        self._first: tuple[int, float] | None = None  # step and time, after compiling
        self._deadline = math.inf
        self._announced = 0
        self._warm = False  # the first save is slow for importing and compiling

    def due(self, done: int) -> bool:
        """Whether to save at this step; every process calls it after every advance."""
        if not self._longest or done < self._announced:
            return False
        now = self._clock()
        if self._first is None:
            self._first = done, now
            self._deadline = now + min(FIRST, self._longest)
        left = self._deadline - now
        if jax.process_count() == 1:
            return left <= 0
        steps, seconds = done - self._first[0], now - self._first[1]
        ahead = min(math.ceil(left * steps / max(seconds, 1e-9)), steps)
        ahead = multihost.of_main(0 if left <= 0 else max(ahead, 1))
        self._announced = done + ahead
        return ahead == 0

    def saved(self, took: float) -> None:
        """Starts the next interval, after any save that held up training for `took` seconds."""
        if self._first is not None:
            now = self._clock()
            interval = max(now - self._first[1], PAYBACK * took * self._warm, FIRST)
            self._deadline = now + min(interval, self._longest)
        self._warm = True
