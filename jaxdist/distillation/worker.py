"""A student's side of one teacher: a thread that asks it."""

import collections
import threading
from typing import TYPE_CHECKING

from jaxdist.distillation.link import Link, answered
from jaxdist.distillation.messages import Message, MessageError

if TYPE_CHECKING:
    from jaxdist.distillation.pool import Pool, Task

Shape = tuple[tuple[int, ...], str]
"""Of a request: the shape and the type of its inputs."""

DEPTH = 2
"""Requests that a teacher has at a time: the next one travels while it computes."""


class Worker:
    """Asks one teacher, as long as it is assigned."""

    def __init__(self, pool: "Pool", address: str):
        self._pool, self._address = pool, address
        self.stopping = False
        self._link: Link | None = None
        self.thread = threading.Thread(target=self._work, daemon=True)
        self.thread.start()

    def stop(self, *, at_once: bool = False) -> None:
        """Lets it end, after the requests that are under way or at once."""
        with self._pool.changed:
            self.stopping = True
            self._pool.changed.notify_all()
        if at_once and (link := self._link) is not None:
            link.close()

    def _work(self) -> None:
        pool, pause = self._pool, 0.1
        while not self.stopping:
            left: collections.deque[Task] = collections.deque()
            try:
                self._link = pool.open(self, self._address)
                pause = 0.1
                self._ask(self._link, left)
            except MessageError as error:
                if not self.stopping:
                    pool.refuse(self._address, error)
            except OSError as error:
                pool.note(self._address, str(error))
            finally:
                if self._link is not None:
                    self._link.close()
                    self._link = None
                pool.gone(self, left)
            with pool.changed:
                pool.changed.wait_for(lambda: self.stopping, pause)
            pause = min(2 * pause, 2.0)

    def _ask(self, link: Link, left: "collections.deque[Task]") -> None:
        """Sends and receives until it is to stop; `left` holds what is not answered."""
        pool = self._pool
        prepared: set[Shape] = set()
        while True:
            task = shape = None
            if len(left) < DEPTH:
                task, shape = pool.take(self, prepared, wait=not left)
            if task is not None:
                left.append(task)
                fields = {"id": task.number, "top": pool.top}
                link.send(Message("label", fields, {"x": task.x}), pool.lease)
            elif left:
                answer = answered(link.receive(pool.lease))
                if answer.get("id", int) != left[0].number:
                    raise MessageError("an answer came to another question")
                pool.done(left[0], dict(answer.arrays), self._address)
                left.popleft()
            elif shape is not None:
                self._prepare(link, *shape)
                prepared.add(shape)
            else:
                return

    def _prepare(self, link: Link, shape: tuple[int, ...], kind: str) -> None:
        """Lets the teacher compile, which may take long: it holds no task meanwhile."""
        fields = {"id": 0, "top": self._pool.top, "shape": list(shape), "type": kind}
        link.request(Message("prepare", fields), self._pool.patience)
