"""Tasks for teachers that come and go: a queue, and a worker for each teacher."""

import heapq
import threading
import time
from collections.abc import Collection, Iterable, Sequence

import numpy as np

from jaxdist.distillation.coordinator import LEASE_SECONDS
from jaxdist.distillation.finders import FIXED_SECONDS, Finder
from jaxdist.distillation.link import Link, connect
from jaxdist.distillation.messages import Message, MessageError
from jaxdist.distillation.teacher import invalid_examples
from jaxdist.distillation.worker import Shape, Worker

IDLE_SECONDS = 30.0
"""After which teachers that nobody asks are given back."""


class Task:
    """Examples that one teacher is to label.

    Args:
        x: the inputs, `[n, ...]`.

    Attributes:
        labels: the soft labels, once they are there.
        dropped: whether nobody waits for it any more.
    """

    def __init__(self, x: np.ndarray):
        self.x, self.number, self.urgent = x, -1, False
        self.labels: dict[str, np.ndarray] | None = None
        self.dropped = False

    @property
    def shape(self) -> Shape:
        """By which teachers compile."""
        return self.x.shape, str(self.x.dtype)

    def __lt__(self, other: "Task") -> bool:
        """Whether it comes first: somebody waits for it already, or it is older."""
        return (not self.urgent, self.number) < (not other.urgent, other.number)


class Pool:
    """Hands tasks to the teachers that there are, each until it is answered once.

    A task whose teacher fails, is gone, or does not answer within the lease goes to the next one,
    before those that came after it. Answers that come later go nowhere: the connection is closed.
    While nothing is asked for long, teachers are given back.

    Args:
        finder: finds the teachers.
        classes: K; a teacher of another number is refused.
        input_shape: of one example, likewise.
        shape: of the labels of one example.
        top: how many classes are asked for; 0 for all.
        secret: the shared secret, or None.
        lease: seconds in which a teacher must answer.
        patience: seconds that a teacher has to compile its program.
        version: what teachers must serve; None for what the first one does.
        scale: of the student's inputs; a teacher that states another scale is refused.

    Attributes:
        changed: whoever looks at the others holds it.
        want: how many teachers are asked for.
        alive: the connections to teachers that serve what is needed.
        version: of what they serve, the same throughout.
        fault: what a student cannot go on with, as a teacher of another number of classes.
        answered: when the last answer came.
        resent: tasks that went to another teacher.
    """

    def __init__(
        self,
        finder: Finder,
        *,
        classes: int,
        input_shape: tuple[int, ...],
        shape: tuple[int, ...],
        top: int = 0,
        secret: bytes | None = None,
        lease: float = LEASE_SECONDS,
        patience: float = 60.0,
        version: str | None = None,
        scale: float | None = None,
    ):
        self._finder, self._secret, self._scale = finder, secret, scale
        self._serves = {"classes": classes, "input_shape": list(input_shape)}
        self._shape, self.top, self.lease, self.patience = shape, top, lease, patience
        self.changed = threading.Condition()
        self.want = 1
        self.alive: set[object] = set()
        self.version = version
        self.fault: Exception | None = None
        self.answered = self._asked = time.monotonic()
        self.resent = 0
        self._reasons: dict[str, str] = {}
        self._queue: list[Task] = []  # a heap
        self._number = self._under_way = 0
        self._workers: dict[str, Worker] = {}
        self._thread: threading.Thread | None = None
        self._ended = self._known_good = False

    @property
    def pause(self) -> float:
        """Seconds between two looks for teachers."""
        return self._finder.pause

    def put(self, tasks: Iterable[Task], *, urgent: bool = False) -> None:
        """Adds tasks, behind the others or, if they are urgent, before them."""
        with self.changed:
            for task in tasks:
                task.number, self._number = self._number, self._number + 1
                task.urgent = urgent
                heapq.heappush(self._queue, task)
            self._asked = time.monotonic()
            if self._thread is None and not self._ended:
                self._thread = threading.Thread(target=self._manage, daemon=True)
                self._thread.start()
            self.changed.notify_all()

    def drop(self, tasks: Iterable[Task]) -> None:
        """Takes tasks back that nobody waits for any more."""
        with self.changed:
            for task in tasks:
                task.dropped = True
            self._queue = [task for task in self._queue if not task.dropped]
            heapq.heapify(self._queue)

    def note(self, address: str, reason: str | None) -> None:
        """Why nothing comes from a teacher, or "" for the finder; None if something does."""
        with self.changed:
            self._reasons.pop(address, None)
            if reason is not None:
                self._reasons[address] = reason

    def why(self) -> str:
        """Where teachers were looked for, and why there is none, in words."""
        with self.changed:
            reasons = dict(self._reasons)
        mine = f": {reasons.pop('')}" if "" in reasons else ""
        others = [f"{address}: {reason}" for address, reason in reasons.items()]
        return "; ".join([f"asked for at {self._finder.place}{mine}", *others[-4:]])

    def close(self) -> None:
        """Ends it and its threads."""
        with self.changed:
            self._ended = True
            workers, thread = list(self._workers.values()), self._thread
            self.changed.notify_all()
        for worker in workers:
            worker.stop(at_once=True)
        for each in (thread, *(worker.thread for worker in workers)):
            if each is not None and each is not threading.current_thread():
                each.join(timeout=5)

    def _manage(self) -> None:
        while True:
            try:
                self._assign(self._finder.find(self.want))
                self.note("", None)
            except OSError as error:
                self.note("", str(error))
            except ValueError as error:
                self.refuse("", error)
            with self.changed:
                pause = self._finder.pause
                if self._queue and not self.alive:  # somebody may be waiting
                    pause = min(pause, FIXED_SECONDS)
                self.changed.wait_for(lambda: self._ended, pause)
                idle = time.monotonic() - self._asked > IDLE_SECONDS
                if self._ended or (idle and not self._queue and not self._under_way):
                    for worker in self._workers.values():
                        worker.stop()
                    self._workers.clear()
                    self._finder.leave()
                    self._thread = None
                    return

    def _assign(self, addresses: Sequence[str]) -> None:
        with self.changed:
            for address in set(self._workers) - set(addresses):
                self._workers.pop(address).stop()
            for address in addresses:
                if address not in self._workers and not self._ended:
                    self._workers[address] = Worker(self, address)

    def refuse(self, address: str, error: Exception) -> None:
        """Somebody there is not what is needed: at the start of all that is the student's fault."""
        with self.changed:
            self.note(address, str(error))
            if not self._known_good:
                self.fault = error
            self.changed.notify_all()

    # What follows is called by the workers' threads.

    def open(self, worker: Worker, address: str) -> Link:
        """A connection to a teacher that serves what is needed."""
        link = connect(address, self._secret)
        try:
            serves = link.request(Message("serves"), self.lease).fields
            there = {name: serves.get(name) for name in self._serves}
            if there != self._serves:
                raise MessageError(
                    f"teacher {address} serves {there}: allowed is what the student has, "
                    f"{self._serves}"
                )
            if self._scale is not None and serves.get("scale", self._scale) != self._scale:
                raise MessageError(
                    f"teacher {address} was trained on inputs of scale {serves['scale']}, but the "
                    f"student's data have scale {self._scale}; give both the same kind of data"
                )
            version = str(serves.get("version"))
            with self.changed:
                if self.version not in (None, version):
                    raise ConnectionError(
                        f"serves version {version}: allowed is {self.version}, of this run"
                    )
                self.version = version
                self.alive.add(worker)
                self.note(address, None)
                self.changed.notify_all()
        except BaseException:
            link.close()
            raise
        return link

    def take(
        self, worker: Worker, prepared: Collection[Shape], *, wait: bool
    ) -> tuple[Task | None, Shape | None]:
        """The next task, or its shape if that is not prepared; neither if there is none.

        With `wait` that is only where the worker is to stop.
        """
        with self.changed:
            if wait:
                self.changed.wait_for(lambda: self._queue or worker.stopping)
            if worker.stopping or not self._queue:
                return None, None
            if self._queue[0].shape not in prepared:
                return None, self._queue[0].shape
            self._under_way += 1
            return heapq.heappop(self._queue), None

    def done(self, task: Task, labels: dict[str, np.ndarray], address: str) -> None:
        """A task is answered by the teacher at an address."""
        num = self.top or self._serves["classes"]
        names = {"log_probs", "classes"} if self.top else {"log_probs"}
        shape = (len(task.x), *self._shape)
        if labels.keys() != names or any(each.shape != shape for each in labels.values()):
            shapes = {name: list(each.shape) for name, each in labels.items()}
            raise MessageError(f"labels {shapes}: allowed is {list(shape)}, {num} classes")
        if len(invalid := invalid_examples(labels["log_probs"])):
            error = MessageError(
                f"teacher {address} returned NaN or infinite soft labels for {len(invalid)} of "
                f"{len(task.x)} examples; check the teacher's model and these inputs"
            )
            with self.changed:  # every teacher of this version would answer the same
                self.fault = error
                self.changed.notify_all()
            raise error
        with self.changed:
            self._under_way -= 1
            self._known_good = True
            self.answered = time.monotonic()
            task.labels = labels
            self.changed.notify_all()

    def gone(self, worker: Worker, left: Sequence[Task]) -> None:
        """A teacher is gone; what it left goes to others, in order."""
        with self.changed:
            self.alive.discard(worker)
            self._under_way -= len(left)
            for task in left:
                if not task.dropped:
                    self.resent += 1
                    heapq.heappush(self._queue, task)
            self.changed.notify_all()
