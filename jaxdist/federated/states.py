"""Where the states of clients come from in a round, and where they go: the device, or a file."""

from typing import TYPE_CHECKING, Any

import jax
import numpy as np

from jaxdist.federated.base import Tree
from jaxdist.federated.store import Store, check, sums
from jaxdist.federated.work import Slots
from jaxdist.training.due import passed
from jaxdist.training.run import Run
from jaxdist.training.state import initial_trained

if TYPE_CHECKING:
    from jaxdist.federated.rounds import Rounds


class Resident:
    """States that are on the devices: the round takes those that it needs itself."""

    def of(self, clients: Tree, slots: Slots) -> Tree:
        """What the round is called with."""
        del slots
        return clients

    def after(self, clients: Tree, done: int) -> Tree:
        """What the run keeps of what the round gives back."""
        del done
        return clients


class Stored:
    """States in a file, of which a round gets those of its cohort, `[W, S, ...]`."""

    def __init__(self, way: "Rounds", run: Run):
        self._run = run
        initial = jax.jit(lambda: way.algorithm.client_state(initial_trained(run)[0]))
        self._shapes = jax.eval_shape(initial)
        assert way.store is not None
        self._path = way.store
        check(way.store, run, self._shapes)
        self._make = initial
        self._store: Store | None = None
        self._index = self._before = np.empty(0, np.int32)
        self._sums = np.empty(0, np.uint32)
        self._clients, self._places = np.empty(0, np.int64), np.empty(0, bool)

    def of(self, clients: Tree, slots: Slots) -> Tree:
        """What the round is called with: each slot has the state of its client."""
        self._index = np.asarray(clients["index"])
        if self._store is None:
            self._store = Store(self._path, self._run, jax.tree.map(np.asarray, self._make()))
            self._store.begin(self._index, np.asarray(clients["before"]))
            self._before = self._index  # of the checkpoint that the run goes on from
        self._places = np.asarray(slots.real)
        at = np.asarray(slots.client)
        self._clients = at[self._places]
        rows = np.where(self._places, self._index[at], -1)
        read = self._store.read(rows.ravel())
        self._sums = np.asarray(clients["sums"])
        written = rows.ravel() >= 0
        other = written & (sums(read) != self._sums[at].ravel())
        if other.any():
            raise ValueError(
                f"store={str(self._path)!r} has another state of client "
                f"{at.ravel()[other.argmax()]} than the run wrote: allowed is the file as the run "
                f"left it, which no other run has used since"
            )
        shaped = jax.tree.map(lambda x: x.reshape(*rows.shape, *x.shape[1:]), read)
        return jax.device_put(shaped, self._run.workers.sharding)

    def after(self, clients: Tree, done: int) -> dict[str, Any]:
        """Writes the states; what the run keeps is where they are."""
        assert self._store is not None
        states = jax.tree.map(lambda x: np.asarray(x)[self._places], clients)
        index, run = self._store.write(self._index, self._clients, states), self._run
        checks = self._sums.copy()
        checks[self._clients] = sums(states)
        kept = {"index": index, "before": self._before, "sums": checks}
        if passed(done, done + 1, run.checkpoint_every, run.steps):
            self._store.saved()
            self._before = index
        if done + 1 == run.steps:
            self._store.close()
            self._store = None
        return jax.device_put(kept, run.workers.replicated)
