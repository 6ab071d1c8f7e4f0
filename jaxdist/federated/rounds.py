"""Federated rounds: the way in which a run with clients advances."""

import dataclasses
import functools
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
from jax import lax

from jaxdist.federated import work
from jaxdist.federated.agenda import Pace, Together
from jaxdist.federated.base import Algorithm, Solver
from jaxdist.federated.cohorts import Cohort
from jaxdist.federated.plan import Plan
from jaxdist.federated.program import Server, Shared, one_reply, one_worker
from jaxdist.federated.states import Resident, Stored
from jaxdist.federated.store import index
from jaxdist.federated.uplink import check_accounted, message_bytes, privacy_spent
from jaxdist.tasks import Task
from jaxdist.traffic import Traffic
from jaxdist.training.feed import Advance, Feed, Progress
from jaxdist.training.frozen import abstract_frozen, frozen_weights
from jaxdist.training.run import Run
from jaxdist.training.state import abstract, initial_trained
from jaxdist.training.step import Step
from jaxdist.training.way import Way


@dataclasses.dataclass(frozen=True, eq=False)
class Rounds(Way):
    """Federated rounds: N clients on W workers; a step of the run is a round.

    In a round a cohort of clients is drawn and dealt to the workers, those with the most local
    steps first, each to the worker with the fewest so far. A worker takes its clients one after the
    other, in a loop: each begins with the server's model, takes its local steps on its own
    examples, and replies. The replies are summed in one all-reduce, and every worker does what the
    server does. A client that keeps a state is always at the same worker, where its state is.

    An algorithm with an agenda has other visits in a round, which may begin with older models, or
    with what another client came to.

    The workers' parameters are the server's model. A reply that is not finite is left out and
    counted; a round without replies changes nothing, unless the algorithm adds noise for privacy.

    Attributes:
        algorithm: what clients and server do.
        parts: for each client the indices of its training examples.
        cohort: how the clients of a round are drawn.
        solver: how clients descend.
        epochs: E, passes of a client over its examples in a round, in batches of the run's size;
            the last one of a pass may have fewer.
        steps: K, local steps of a client in a round; None for those of E passes.
        store: a file for the clients' states, which are on the devices without one. Of one process
            only.
        pace: how fast clients are, for algorithms that go by it; None without a virtual clock.

    Raises:
        ValueError: by `check`, if the clients, the cohort or the solver do not fit, or the model
            has BatchNorm statistics; by `make_advance`, if the privacy accountant does not cover
            the run.
    """

    algorithm: Algorithm
    parts: Sequence[np.ndarray]
    cohort: Cohort
    solver: Solver
    epochs: int = 1
    steps: int | None = None
    store: str | Path | None = None
    pace: Pace | None = None

    @property
    def saves_anywhere(self) -> bool:
        """A store protects its rows only for the checkpoints of `checkpoint_every`."""
        return self.store is None

    def check(self, run: Run) -> None:
        """Raises a ValueError if the run cannot be federated so."""
        _, state = jax.eval_shape(lambda: initial_trained(run))
        if state:
            raise ValueError(
                "the model keeps statistics of batches: allowed in federated rounds are models "
                "without BatchNorm, as clients' batches differ"
            )
        if self.algorithm.sgd and self.solver.momentum is None:
            raise ValueError(
                "the algorithm counts what SGD steps add up to: allowed as the clients' optimizer "
                "is sgd without Nesterov's momentum (--optimizer.no_nesterov)"
            )
        refused = {"microbatches": run.microbatches != 1, "gradient": run.gradient is not None}
        for name in (name for name, given in refused.items() if given):
            raise ValueError(f"{name}: allowed in federated rounds is its default")
        if run.workers.mesh.size != run.workers.mesh.shape["worker"]:
            raise ValueError("mesh: allowed in federated rounds is 1, a device for a worker")
        keeps = self._keeps(run)
        if self.store is not None and not keeps:
            raise ValueError(
                f"store={str(self.store)!r}: allowed is None, as the algorithm's clients keep "
                f"nothing"
            )
        if self.store is not None and jax.process_count() > 1:
            raise ValueError(f"store={str(self.store)!r}: allowed with several processes is None")
        if run.elastic and keeps and self.store is None:
            raise ValueError(
                "elastic=True: allowed are algorithms without a state of clients, which stays at "
                "its worker"
            )
        self.algorithm.check(self.solver, run.task)
        plan, together = self.plan(run), self.algorithm.agenda is None
        if self.store is not None and not together:
            raise ValueError(
                f"store={str(self.store)!r}: allowed is None with an algorithm that has a client "
                f"reply more than once in a round"
            )
        if (aggregate := self.algorithm.aggregate) is not None:
            aggregate.check(self.cohort.size if together else len(plan.visits(0).client))
        chained = plan.rounds.chained  # refuses what the agenda cannot be made of
        of_one_client = {
            "an aggregate of replies": aggregate is not None,
            "compressed changes": self.algorithm.compressor is not None,
            "a state of clients": keeps,
            "a first pass": self.algorithm.first is not None,
            "weights by examples": self.algorithm.weighting == "examples",
        }
        for name in (name for name, given in of_one_client.items() if given and chained):
            raise ValueError(
                f"the algorithm has {name}: allowed is none where models go from client to client"
            )

    def plan(self, run: Run) -> Plan:
        """Who does what in each round."""
        key = num, batch_size, seed, _ = run.workers.num, run.batch_size, run.seed, run.task
        if key not in self._plans:
            self._plans[key] = Plan(
                parts=self.parts,
                cohort=self.cohort,
                workers=num,
                batch_size=batch_size,
                epochs=self.epochs,
                steps=self.steps,
                seed=seed,
                whole=self.algorithm.whole,
                stays=self.store is None and self._keeps(run),
                agenda=self.algorithm.agenda or Together,
                pace=self.pace,
            )
        return self._plans[key]

    @functools.cached_property
    def _plans(self) -> dict[Any, Plan]:
        return {}

    def _keeps(self, run: Run) -> bool:
        """Whether clients have a state."""
        if run.task not in self._stateful:
            make = lambda: self.algorithm.client_state(initial_trained(run)[0])
            self._stateful[run.task] = bool(jax.tree.leaves(jax.eval_shape(make)))
        return self._stateful[run.task]

    @functools.cached_property
    def _stateful(self) -> dict[Task, bool]:
        return {}

    def extra(self, run: Run, model: tuple[Any, Any]) -> Any:
        """The server's state, its kept models, and each client's state `[W, M, ...]`.

        With a file, in place of the last where each client's is in it.
        """
        params = jax.tree.map(jnp.copy, model[0])
        of_each = lambda tree, *shape: jax.tree.map(
            lambda x: jnp.broadcast_to(x, (*shape, *x.shape)), tree
        )
        plan = self.plan(run)
        if self.store is None:
            one = self.algorithm.client_state(params)
            clients = of_each(one, run.workers.num, plan.states)
        else:
            clients = jax.tree.map(jnp.asarray, dict(index(len(self.parts))))
        state = self.algorithm.server_state(params, self.solver)
        places = plan.rounds.places
        past = of_each(params, places) if places > 1 else ()
        return {"server": Server(params, state, jnp.int32(0)), "past": past, "clients": clients}

    def places(self, run: Run, extra: Any) -> Any:
        """The server is on every device, a client at its worker."""
        shardings = jax.tree.map(lambda _: run.workers.replicated, extra)
        if self.store is None:
            shardings["clients"] = run.workers.shardings(extra["clients"])
        return shardings

    def traffic(self, run: Run, like: Any, only: Sequence[str] | None = None) -> Traffic:
        """What a round sends: the replies' sum, and that of a first pass."""
        del like
        if only is not None and "sync" not in only:
            return Traffic((), ())
        shared, *stacked = self.inputs(run)
        one = jax.tree.map(lambda x: jax.ShapeDtypeStruct(x.shape[1:], x.dtype), stacked)
        return Traffic.traced(self._one_worker(run), run.workers.num, shared, *one)

    def steps_per_epoch(self, run: Run) -> float:
        """The rounds in which clients see as many examples as there are."""
        return self.plan(run).rounds_per_epoch

    def counts(self, run: Run, done: int) -> dict[str, Any]:
        """Uploads and their bytes; where they apply, models between clients, epsilon and delta."""
        replies, sends = self.plan(run).sent(done)
        counted = {"uploads": replies, "uplink_bytes": replies * self.reply_bytes(run)}
        counted |= {"sends": sends} if self.plan(run).rounds.chained else {}
        return {**counted, **self._privacy(run, done)}

    def _privacy(self, run: Run, done: int) -> dict[str, float]:
        if (privacy := self.algorithm.privacy) is None:
            return {}
        check_accounted(self.algorithm, self.cohort)
        rounds = done if run.until is None else run.steps  # an early stop depends on the data
        sizes = {"clients": len(self.parts), "cohort": self.cohort.size}
        return privacy_spent(privacy, rounds, **sizes, stateful=self._keeps(run))

    def reply_bytes(self, run: Run) -> int:
        """What a client sends the server in a round, as compressed as that is."""
        if run.task not in self._bytes:
            shared, *stacked = self.inputs(run)
            one = jax.tree.map(lambda x: jax.ShapeDtypeStruct(x.shape[1:], x.dtype), stacked)
            make = one_reply(self.algorithm, run.task, self.solver)
            mean, others = jax.eval_shape(make, shared, *one)
            sent = message_bytes(mean, self.algorithm.compressor) + message_bytes(others)
            self._bytes[run.task] = sent
        return self._bytes[run.task]

    @functools.cached_property
    def _bytes(self) -> dict[Task, int]:
        return {}

    def warnings(self, line: Mapping[str, Any], before: Mapping[str, Any]) -> list[str]:
        """Says that replies were left out, and why."""
        new = line["left_out"][0] - before.get("left_out", [0])[0]
        if not new:
            return []
        said = [f"left out {new} of the clients' replies: {self.algorithm.wrong}"]
        if "sends" not in line and line["left_out"][0] == line.get("uploads"):  # no chains
            said.append(
                "every client update so far was discarded, so the model has learnt nothing; "
                "lower the learning rate or check the data"
            )
        return said

    def make_advance(self, run: Run, traffic: Traffic, step: Step, feed: Feed) -> Advance:
        """Compiles the round."""
        del traffic, step
        check_accounted(self.algorithm, self.cohort)  # not in `check`: stored runs must still open
        plan, workers, source = self.plan(run), run.workers, run.dataset.train
        states = Resident() if self.store is None else Stored(self, run)
        compiled = self.program(run)
        jax.eval_shape(compiled, *self.inputs(run))  # kept for when it is compiled

        def read(number):
            tables = plan.tables(number)
            return tables.keep, *work.put(tables, source, workers)

        feed.reads(read)

        def advance(state, done):
            keep, about, mine = feed.batch(done, after=state.step)
            extra, frozen = state.extra, frozen_weights(run)
            shared = Shared(state.step, state.key, extra["server"], extra["past"], about, frozen)
            clients = states.of(extra["clients"], mine.slots)
            (number, server), (params, clients, metrics) = compiled(shared, clients, mine)
            past = _kept(extra["past"], server.params, keep) if extra["past"] else ()
            clients = states.after(clients, done)
            own = params, state.model_state, state.opt_state, state.taken + 1
            extra = {"server": server, "past": past, "clients": clients}
            return Progress(done + 1, state.after(number, own, extra), metrics, [metrics["loss"]])

        return advance

    def program(self, run: Run) -> Callable:
        """The compiled round; see `federated.program.one_worker`."""
        return run.workers.spmd(self._one_worker(run), donate_argnums=1)

    def inputs(self, run: Run) -> tuple[Any, Any, Any]:
        """What the round is called with, as shapes and where they lie."""
        state = abstract(run)
        tables = self.plan(run).tables(0)
        about, mine = work.shapes(tables, run.dataset.train, run.workers)
        server, past, clients = (state.extra[name] for name in ("server", "past", "clients"))
        if self.store is not None:
            make = lambda: self.algorithm.client_state(initial_trained(run)[0])
            shape, place = mine.slots.real.shape, run.workers.sharding
            of = lambda x: jax.ShapeDtypeStruct((*shape, *x.shape), x.dtype, sharding=place)
            clients = jax.tree.map(of, jax.eval_shape(make))
        shared = Shared(state.step, state.key, server, past, about, abstract_frozen(run))
        return shared, clients, mine

    def _one_worker(self, run: Run) -> Callable:
        num, axis, chained = len(self.parts), run.workers.axis, self.plan(run).rounds.chained
        return one_worker(self.algorithm, run.task, self.solver, num, axis, chained=chained)


@functools.partial(jax.jit, donate_argnums=0)
def _kept(past: Any, params: Any, place: int) -> Any:
    """The kept models, with the newest in the place of an old one."""
    write = lambda a, x: lax.dynamic_update_index_in_dim(a, x, place, 0)
    return jax.tree.map(write, past, params)
