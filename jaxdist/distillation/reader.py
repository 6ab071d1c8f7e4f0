"""The student's reader: a source whose batches carry soft labels."""

import collections
import threading
import time
import weakref
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Literal

import numpy as np

from jaxdist.checks import check_above, check_choice, check_integer
from jaxdist.data import SlowSource, Source
from jaxdist.distillation.coordinator import LEASE_SECONDS
from jaxdist.distillation.finders import Finder
from jaxdist.distillation.pool import Pool, Task
from jaxdist.distillation.teacher import places
from jaxdist.distillation.tickets import Kept, Ticket, empty_soft

WhenNone = Literal["wait", "hard_labels", "last_cached"]
WHEN_NONE = ("wait", "hard_labels", "last_cached")

_HIGH_LOOKS = 3  # as many as the buffer must be full before a teacher is given back


class NoTeacherError(OSError):
    """No teacher answered for as long as the student waits for one."""


class DistillReader(SlowSource):
    """A source of (x, y) that adds soft labels: batches are (x, y, soft).

    `soft` is a dict: "log_probs" in bfloat16, `[B, ..., K]`, or `[B, ..., top]` of the likeliest
    classes with their "classes"; "known" bool `[B]`, whether a teacher gave them.

    Batches that are expected are asked for ahead, as many as `in_flight`; what was asked for comes
    in the order in which it is taken, whichever teacher answered when, once for each time that it
    is. What was not expected is asked for at once. Labels depend on the teachers' version and the
    batch alone, so neither on how many teachers there are nor on which are lost.

    Args:
        source: of (x, y), x one array.
        finder: finds the teachers.
        num_classes: K.
        input_shape: of one x.
        top: how many classes; 0 for all.
        in_flight: batches that are asked for and not taken, at most.
        rows: examples in a request, at most; a larger batch is several.
        low: asks for twice as many teachers where less than this part of the batches that are
            expected is ready, on average from one look for teachers to the next.
        high: gives one back where it is more than this three times running.
        most: teachers to ask for, at most.
        when_none: what is done when no teacher has answered for `patience` seconds: "wait" raises;
            "hard_labels" goes on without soft labels (`known` is False) until there is one again;
            "last_cached" with those that the examples had last, which are kept in memory.
        patience: seconds.
        lease: seconds in which a teacher must answer; else its requests go to another.
        secret: the shared secret, or None.
        version: what the teachers must serve; None for what the first one does.
        say: gets a line when `when_none` begins to hold, and when there is a teacher again.
        scale: of the inputs, as `Dataset.scale`, to compare with the teachers'; None skips this.

    Raises:
        ValueError: if an argument is out of range; by a batch, if a teacher serves other classes,
            shapes or another scale, returns NaN, or refuses the secret.
        NoTeacherError: by a batch, with `when_none="wait"`.
    """

    def __init__(
        self,
        source: Source,
        finder: Finder,
        *,
        num_classes: int,
        input_shape: tuple[int, ...],
        top: int = 0,
        in_flight: int = 32,
        rows: int = 256,
        low: float = 0.25,
        high: float = 0.75,
        most: int = 4,
        when_none: WhenNone = "wait",
        patience: float = 60.0,
        lease: float = LEASE_SECONDS,
        secret: bytes | None = None,
        version: str | None = None,
        say: Callable[[str], None] = lambda line: None,
        scale: float | None = None,
    ):
        check_options(top=top, num_classes=num_classes, in_flight=in_flight, most=most)
        check_integer("rows", rows, 1)
        if not 0 <= low < high <= 1:
            raise ValueError(f"low={low}, high={high}: allowed are 0 <= low < high <= 1")
        check_choice("when_none", when_none, WHEN_NONE)
        check_above("patience", patience)
        check_above("lease", lease)
        self._source, self._in_flight, self._rows = source, in_flight, rows
        self._low, self._high, self._most = low, high, most
        self._when_none, self._patience, self._say = when_none, patience, say
        example = source[np.zeros(1, np.int64)]
        if not isinstance(example, tuple) or len(example) != 2:
            raise ValueError(f"source gives {type(example).__name__}: allowed are pairs (x, y)")
        shape = (*places(example[1]), top or num_classes)
        self._soft = empty_soft(shape, classes=num_classes if top else 0)
        self.example = (*example, self._blank(1))
        pool = self._pool = Pool(
            finder,
            classes=num_classes,
            input_shape=input_shape,
            shape=shape,
            top=top,
            secret=secret,
            lease=lease,
            patience=patience,
            version=version,
            scale=scale,
        )
        weakref.finalize(self, pool.close)
        self._lock = threading.Lock()
        self._tickets: dict[bytes, Ticket] = {}
        self._kept = Kept(len(source), self._soft) if when_none == "last_cached" else None
        self._alone = False
        self._looked = time.monotonic()
        self._ready: list[float] = []
        self._full_looks, self._took = 0, False
        self._batches, self._waits, self._waited = 0, 0, 0.0
        self._interrupts = 0

    def __len__(self) -> int:
        return len(self._source)

    @property
    def labels(self) -> np.ndarray:
        """The class of each example, `[N]` int32."""
        return self._source.labels

    def expect(self, indices: np.ndarray) -> bool:
        """Asks for a batch that will be taken; False if as many are under way as may be."""
        key = _key(indices)
        with self._lock:
            if key not in self._tickets:
                self._look()
                self._forget()
                if len(self._tickets) >= self._in_flight:
                    return False
                self._tickets[key] = self._ask(indices, urgent=False)
            return True

    def __getitem__(self, indices: np.ndarray) -> tuple[Any, ...]:
        with self._lock:
            self._batches, self._took = self._batches + 1, True
            ticket = self._tickets.pop(_key(indices), None)
            if ticket is None:
                ticket = self._ask(np.asarray(indices), urgent=True)
        labels = self._wait(ticket)
        return (*ticket.batch, self._given(ticket, labels))

    def interrupt(self) -> None:
        """Ends the waiting for a batch in another thread, and drops what was expected."""
        with self._lock:
            while self._tickets:
                self._pool.drop(self._tickets.popitem()[1].tasks)
        with self._pool.changed:
            self._interrupts += 1
            self._pool.changed.notify_all()

    def batches(self, order: Iterable[np.ndarray]) -> Iterator[tuple[Any, Any, Any]]:
        """The batches of these indices, one after the other, asked for ahead.

        For a training loop of one's own; the trainer's loader does the same.

        Args:
            order: the indices of each batch, as those of an epoch.
        """
        ahead: collections.deque[np.ndarray] = collections.deque()
        for indices in order:
            while not self.expect(indices) and ahead:
                yield self[ahead.popleft()]
            ahead.append(indices)
        while ahead:
            yield self[ahead.popleft()]

    @property
    def version(self) -> str | None:
        """What the teachers serve, once there was one."""
        return self._pool.version

    def report(self) -> dict[str, float]:
        """How it goes, in numbers: batches that were waited for, and what of the teachers."""
        return {
            "batches": self._batches,
            "batches_waited": self._waits,
            "seconds_waited": round(self._waited, 3),
            "batches_resent": self._pool.resent,
            "teachers": len(self._pool.alive),
            "teachers_wanted": self._pool.want,
        }

    def close(self) -> None:
        """Gives the teachers back."""
        self._pool.close()

    def __enter__(self) -> "DistillReader":
        return self

    def __exit__(self, *_) -> None:
        self.close()

    def _ask(self, indices: np.ndarray, *, urgent: bool) -> Ticket:
        batch = self._source[indices]
        x = np.asarray(batch[0])
        tasks = [Task(x[at : at + self._rows]) for at in range(0, len(x), self._rows)]
        self._pool.put(tasks, urgent=urgent)
        return Ticket(np.asarray(indices), batch, tasks, self._batches)

    def _forget(self) -> None:
        """Drops what was expected and, by how many were taken since, never will be taken."""
        stale = [
            key for key, t in self._tickets.items() if self._batches - t.born > 4 * self._in_flight
        ]
        for key in stale:
            self._pool.drop(self._tickets.pop(key).tasks)

    def _wait(self, ticket: Ticket) -> dict[str, np.ndarray] | None:
        """The labels, None if there are none and the run is to go on without."""
        pool, began = self._pool, time.monotonic()
        with pool.changed:
            interrupts = self._interrupts
            if not ticket.is_ready:
                self._waits += 1
            while not ticket.is_ready:
                if self._interrupts > interrupts:
                    pool.drop(ticket.tasks)
                    raise InterruptedError("the batch is not waited for any more")
                if pool.fault is not None:
                    fault, pool.fault = pool.fault, None
                    pool.drop(ticket.tasks)
                    raise ValueError(str(fault))
                since = max(began, pool.answered)
                left = self._patience - (time.monotonic() - since)
                if self._alone and pool.alive:
                    self._alone, began = False, time.monotonic()
                    self._say("there is a teacher again: soft labels from here on")
                    continue
                if self._alone or left <= 0:
                    break
                pool.changed.wait(min(left, 1.0))
            self._waited += time.monotonic() - began
            if ticket.is_ready:
                return ticket.labels()
        pool.drop(ticket.tasks)
        why = f"no teacher answered within {self._patience:g} s ({pool.why()})"
        if self._when_none == "wait":
            raise NoTeacherError(f"{why}; the same command goes on once there is one")
        if not self._alone:
            self._alone = True
            self._say(f"{why}: goes on with {self._when_none.replace('_', ' ')}")
        return None

    def _given(self, ticket: Ticket, labels: dict[str, np.ndarray] | None) -> dict[str, np.ndarray]:
        num = len(ticket.indices)
        if labels is None:
            return self._blank(num) if self._kept is None else self._kept.get(ticket.indices)
        if self._kept is not None:
            self._kept.put(ticket.indices, labels)
        return {**labels, "known": np.ones(num, bool)}

    def _blank(self, num: int) -> dict[str, np.ndarray]:
        rows = {name: np.zeros((num, *x.shape[1:]), x.dtype) for name, x in self._soft.items()}
        return {**rows, "known": np.zeros(num, bool)}

    def _look(self) -> None:
        """Asks for more teachers, or for fewer, by how much of what was expected was ready."""
        if not self._took or not self._tickets:
            return
        self._took = False
        with self._pool.changed:
            ready = sum(ticket.is_ready for ticket in self._tickets.values())
        self._ready.append(ready / len(self._tickets))
        if time.monotonic() - self._looked < self._pool.pause:
            return
        part, want = sum(self._ready) / len(self._ready), self._pool.want
        self._full_looks = self._full_looks + 1 if part > self._high else 0
        if part < self._low:
            want = min(2 * want, self._most)
        elif self._full_looks == _HIGH_LOOKS:
            want, self._full_looks = max(1, want - 1), 0
        self._pool.want = want
        self._looked, self._ready = time.monotonic(), []


def check_options(*, top: int, num_classes: int, in_flight: int, most: int) -> None:
    """Raises a ValueError if an option is out of range."""
    check_integer("top", top, 0)
    if top > num_classes:
        raise ValueError(f"top={top}: allowed are 0 for all, and 1 to {num_classes} classes")
    check_integer("in_flight", in_flight, 1)
    check_integer("most", most, 1)


def _key(indices: np.ndarray) -> bytes:
    return np.ascontiguousarray(indices, np.int64).tobytes()
