"""Every rule on accelerators that are not there: `python -m experiments.bench.machines`.

Compiles a local step and the sync at which most is sent for TPU slices and a host of H100s by their
own compilers, and reads of the programs what `experiments.preflight` does: the collectives of the
local step, the bytes that a chip sends over the least, which of them pass between slices, and the
temporaries of the sync over those of a step without a rule, in sizes of what a chip has of the
model. With `--rounds` it compiles rounds of rules whose averages are late, from a launch to its
application, and counts the matrix products between start and end of the collective. Nothing is run.
"""

import argparse
import collections
import dataclasses
import functools
import math
import sys
import time
from collections.abc import Sequence
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
import optax
from rich.console import Console
from rich.table import Table

from experiments.bench import common
from jaxdist import Workers, rules
from jaxdist.preflight import Sending, sendings, target
from jaxdist.preflight.hlo import matrix_products
from jaxdist.steps import at_step
from jaxdist.traffic import Collective, Traffic
from jaxdist.workers import home

WIDTH, LAYERS, BATCH, STEPS = 2048, 3, 64, 32
MACHINES = ("v5e:4x4", "v5e:4x4*2/4", "h100:1x8")
NUMBERS = 4096
"""Bytes of what is a number a worker or a layer: weights, norms, whether all is finite."""
RING = {"topology": "ring"}
RULES: dict[str, dict[str, Any]] = {
    **common.RULES,
    "post_local_sgd": {"period": common.PERIOD, "after": 1},
    "hierarchical_sgd": {},  # of the slices
    "dpsgd": {"period": common.PERIOD, **RING},
    "gossip_pga": {"global_period": 64, **RING},
    "matcha": {"period": common.PERIOD, "budget": 1.0, **RING},
    "al_dsgd": {"period": common.PERIOD, "topologies": "ring"},
    "sgp": {"period": common.PERIOD},
    "choco": {"period": common.PERIOD, "compress": "sign"},
}


@dataclasses.dataclass(frozen=True)
class Found:
    """What the programs of a rule do on a machine.

    Attributes:
        seconds: how long it took to compile them.
        local: collectives of a local step; None for a rule that has none.
        kinds: those of the sync, as text.
        over: bytes that a chip sends at the sync over the least: what its part of the model takes.
            Between slices a message is counted for every chip, also where only some workers have
            neighbours in another slice.
        between: bytes of the sync that pass between slices.
        temporaries: of the sync over no rule, in sizes of a chip's part of the model.
    """

    seconds: float
    local: int | None
    kinds: str
    over: int
    between: int
    temporaries: float


LATE = {
    "lasgd": {"period": common.PERIOD, "delay": 3},
    "cocod": {"period": 3},
    "dasgd": {"period": common.PERIOD, "delay": 3},
    "overlap_local_sgd": {"period": 3},
    "streaming_diloco": {"period": common.PERIOD, "fragments": 2, "delay": 3},
}
"""Rules whose averages are used three steps after their launch."""


class Machine:
    """A machine with workers on it, and a model on which rules are compiled for it.

    Args:
        name: that of a target, with "/4" if each worker is split over 4 chips.
    """

    def __init__(self, name: str):
        self.name = name
        slices, _, inside = name.partition("/")
        self.devices = devices = target(slices).devices
        inner, workers = ({"fsdp": int(inside)}, len(devices) // int(inside)) if inside else ({}, 0)
        self.workers = Workers.create(workers or len(devices), devices=devices, inner=inner)
        self.homes = [home(device) for device in self.workers.mesh.devices.flat]
        shapes = {f"layer_{i}": (WIDTH, WIDTH) for i in range(LAYERS)} | {"bias": (WIDTH,)}
        of = lambda shape: jax.ShapeDtypeStruct((self.workers.num, *shape), jnp.float32)
        self.params = self._placed({name: of(shape) for name, shape in shapes.items()})
        self.batch = self._placed(of((BATCH, WIDTH)))
        self.part = {
            name: jax.ShapeDtypeStruct(x.sharding.shard_shape(x.shape)[1:], x.dtype)
            for name, x in self.params.items()
        }
        self.bytes = sum(4 * math.prod(x.shape) for x in self.part.values())

    @functools.cached_property
    def alone(self) -> int:
        """What a step without a rule needs, in bytes."""
        return self._memory(self._compiled(optax.sgd(0.1, momentum=0.9), 0))

    def look(self, rule: str) -> Found:
        """Compiles a rule's steps."""
        row, workers = rules.row(rule), self.workers
        options = row.grouped(row.options(**RULES[rule]), workers.groups)
        optimizer = optax.sgd(0.1, momentum=None if row.momentum else 0.9)
        tx = rules.compose(optimizer, rule, workers.axis, **options)
        traffic = Traffic.of(tx, self.part, workers.num)
        sent = np.array([sum(c.sent for c in traffic.at(step)) for step in range(STEPS)])
        idle = [step for step in range(STEPS) if not traffic.pattern(np.array([step])).any()]
        sync, start = int(sent.argmax()), time.perf_counter()
        program = self._compiled(tx, sync)
        local = self._compiled(tx, idle[0]) if idle and sent[idle[0]] == 0 else None
        seconds = time.perf_counter() - start
        found = self._sent(program)
        return Found(
            seconds,
            None if local is None else len(self._sent(local)),
            ", ".join(f"{n} {k}" for k, n in self._kinds(found).items()),
            self._over(found, traffic.at(sync)),
            sum(s.collective.sent for s in found if s.between),
            (self._memory(program) - self.alone) / self.bytes,
        )

    def overlap(self, rule: str) -> tuple[str, list[int], int]:
        """Of a round from a launch to its use: the collectives, and the products meanwhile.

        Returns:
            The kinds, as text; for each collective of the launch the matrix products between its
            start and its end, 0 if it is not asynchronous; and how many that could be.
        """
        tx = rules.compose(optax.sgd(0.1, momentum=0.9), rule, self.workers.axis, **LATE[rule])
        traffic = Traffic.of(tx, self.part, self.workers.num)
        launch = next(step for step in range(STEPS) if traffic.at(step))
        steps = range(launch, launch + 4)
        program = self._compiled(tx, *steps)
        found = self._sent(program)
        launches = sum(bool(traffic.at(step)) for step in steps)  # the last step may be the next
        first = found[: len(found) // launches]
        kinds = ", ".join(f"{n} {k}" for k, n in self._kinds(first).items())
        possible = matrix_products(program.as_text()) * 3 // 4
        return kinds, [s.overlapped or 0 for s in first], possible

    def _compiled(self, tx: optax.GradientTransformation, *at: int) -> Any:
        """Steps in one program."""
        tx = optax.with_extra_args_support(tx)
        state = self._placed(jax.eval_shape(jax.vmap(tx.init), self.params))

        def loss(params, x):
            for i in range(LAYERS):
                x = jnp.tanh(x @ params[f"layer_{i}"])
            return jnp.square(x + params["bias"][None]).mean()

        def one(t, params, state, x):
            for step in at:
                value, grad = jax.value_and_grad(loss)(params, x)
                extra = {"value": value, "grad": grad, "probe_grad": grad}
                with at_step(step):
                    updates, state = tx.update(grad, state, params, step=t, **extra)
                params, t = optax.apply_updates(params, updates), t + 1
            return t, (params, state)

        step = self.workers.spmd(one, donate_argnums=(1, 2), overlap=len(at) > 1)
        shared = jax.ShapeDtypeStruct((), jnp.int32)
        lowered = step.lower(shared, self.params, state, self.batch)
        return lowered.compile()

    def _placed(self, tree: Any) -> Any:
        put = lambda x, at: jax.ShapeDtypeStruct(x.shape, x.dtype, sharding=at)
        return jax.tree.map(put, tree, self.workers.shardings(tree))

    def _sent(self, program: Any) -> list[Sending]:
        """Its collectives in which chips of several workers take part, numbers left out."""
        text, mesh = program.as_text(), self.workers.mesh
        inside = mesh.size // mesh.shape["worker"]
        pairs = zip(
            sendings(text, self.homes),
            sendings(text, [chip // inside for chip in range(mesh.size)]),
            strict=True,
        )
        leaves = [by_home for by_home, by_worker in pairs if by_worker.between]
        return [s for s in leaves if s.collective.bytes > NUMBERS]

    @staticmethod
    def _kinds(found: Sequence[Sending]) -> dict[str, int]:
        return dict(collections.Counter(s.collective.kind for s in found))

    @staticmethod
    def _memory(program: Any) -> int:
        memory = program.memory_analysis()
        results = memory.output_size_in_bytes - memory.alias_size_in_bytes
        return memory.temp_size_in_bytes + max(results, 0)

    @staticmethod
    def _over(found: Sequence[Sending], least: Sequence[Collective]) -> int:
        needed = sum(c.sent for c in least if c.bytes > NUMBERS)
        return sum(s.collective.sent for s in found) - needed


def main() -> None:
    """Prints a table for each machine; exits with 1 if a local step sends, or a sync too much."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--on", nargs="+", default=MACHINES, help="machines, as v5e:4x4*2/4")
    parser.add_argument("--rules", nargs="+", default=list(RULES), help="some of the rules")
    parser.add_argument("--rounds", action="store_true", help="rounds of late averages")
    given = parser.parse_args()
    jax.config.update("jax_platforms", "cpu")  # the machines are not there
    if given.rounds:
        return rounds(given.on, [rule for rule in given.rules if rule in LATE])
    console, results = Console(soft_wrap=True), {}
    head = ("rule", "compiled in", "local step", "a sync", "over", "between slices", "temporaries")
    for name in given.on:
        machine = Machine(name)
        num, size = machine.workers.num, machine.bytes
        table = Table(*head, title=f"{name}: {num} workers, {size / 1e6:.1f} MB of each on a chip")
        for rule in given.rules:
            found = results[f"{name} {rule}"] = machine.look(rule)
            print(f"{name} {rule}: {found}", file=sys.stderr, flush=True)
            table.add_row(
                rule,
                f"{found.seconds:.1f} s",
                "has none" if found.local is None else f"{found.local} collectives",
                found.kinds,
                f"{found.over:,} B",
                f"{found.between:,} B",
                f"{found.temporaries:.2f} models",
            )
        console.print(table)
    common.finish("machines", **{k: dataclasses.asdict(v) for k, v in results.items()})
    too_much = lambda found: found.local or found.over > NUMBERS
    raise SystemExit(any(map(too_much, results.values())))


def rounds(machines: Sequence[str], late: Sequence[str]) -> None:
    """Prints what is computed while averages of late rules are on their way."""
    table, results = Table("machine", "rule", "collectives", "products meanwhile"), {}
    for name in machines:
        machine = Machine(name)
        for rule in late:
            kinds, each, possible = results[f"{name} {rule}"] = machine.overlap(rule)
            meanwhile = f"{', '.join(map(str, each))} of {possible}"
            table.add_row(name, rule, kinds, meanwhile)
            print(f"{name} {rule}: {kinds}, {meanwhile}", file=sys.stderr, flush=True)
    Console(soft_wrap=True).print(table)
    common.finish("machines", products_meanwhile=results)


if __name__ == "__main__":
    main()
