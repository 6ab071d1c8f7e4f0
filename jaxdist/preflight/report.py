"""What a run will do on a machine: its programs, their estimates, and whether it fits."""

import dataclasses
import math
from typing import Any

import jax
import numpy as np

from jaxdist import federated
from jaxdist.checks import check_integer
from jaxdist.preflight.estimate import Estimate, estimate, link, sent
from jaxdist.preflight.programs import HORIZON, Program, Show, bytes_by_step, compile_programs
from jaxdist.preflight.targets import Target
from jaxdist.training import Run, frozen
from jaxdist.training.due import traffic_of
from jaxdist.training.state import abstract


@dataclasses.dataclass(frozen=True)
class Report:
    """What `preflight` found.

    Attributes:
        target: the machine.
        workers: W.
        chips_per_worker: over which a worker is split.
        batch_size: examples of a worker and step.
        programs: the steps and the evaluation, whose time is estimated; only one step, if the
            compiler refused it for lack of memory.
        syncs: bytes that a worker sends on average at a step, over those that it sends at the
            largest sync.
        remat: whether the model computes its blocks anew for the gradient; None if it cannot.
        others: the other programs that the run executes, such as "create" and "logging".
        microbatches: the parts in which a worker's batch is computed.
        tensor: the chips of a worker that tensor parallelism uses.
        length: the tokens of an example; None for other data.
        trained: the parameters that a worker trains.
        frozen: those that are frozen.
    """

    target: Target
    workers: int
    chips_per_worker: int
    batch_size: int
    programs: tuple[Program, ...]
    syncs: float
    remat: bool | None = None
    others: tuple[Program, ...] = ()
    microbatches: int = 1
    tensor: int = 1
    length: int | None = None
    trained: int = 0
    frozen: int = 0

    @property
    def timed(self) -> bool:
        """Whether the steps were compiled, so that there are estimates of their time."""
        return all(program.capacity is None for program in self.programs if program.steps)

    @property
    def estimates(self) -> dict[str, Estimate]:
        """The roofline of each program."""
        return {program.name: estimate(program, self.target.chip) for program in self.programs}

    @property
    def largest(self) -> Program:
        """The program that needs the most memory."""
        refused_first = lambda program: (program.capacity is not None, program.memory.total)
        return max((*self.programs, *self.others), key=refused_first)

    @property
    def capacity(self) -> int:
        """The bytes of a chip; no more than the compiler allows, if it refused a program."""
        return int(min(self.target.chip.memory, self.largest.capacity or math.inf))

    @property
    def missing(self) -> int:
        """The bytes by which the largest program exceeds a chip's memory; 0 if it fits."""
        refused = self.largest.capacity is not None
        return max(self.largest.memory.total - self.capacity, int(refused))

    @property
    def step_seconds(self) -> float:
        """The estimate of a step on average, with its part of the syncs; NaN unless `timed`."""
        if not self.timed:
            return math.nan
        of = self.estimates
        if "sync" not in of:
            return of["local step"].seconds
        local = of["local step"].seconds if "local step" in of else 0.0
        return local + self.syncs * (of["sync"].seconds - local)

    @property
    def communication(self) -> float:
        """The share of a step's time, on average, in which nothing is done but to send."""
        of = self.estimates
        exposed = {name: of[name].exposed if name in of else 0.0 for name in ("local step", "sync")}
        rest = self.syncs * (exposed["sync"] - exposed["local step"])
        return (exposed["local step"] + rest) / self.step_seconds

    def remedies(self) -> list[str]:
        """Settings near this one that may fit, as flags; extrapolated, and none if it fits."""
        if not self.missing:
            return []
        name, memory = self.largest.name, self.largest.memory
        by_batch = self.largest.steps or name in ("evaluation", "evaluation: workers")
        varying = memory.batch + memory.temporaries if by_batch else 0
        fixed, flags = memory.total - varying, []
        if varying and fixed < self.capacity:
            parts = max(math.ceil(varying / (self.capacity - fixed)), 2)
            least = parts * self.microbatches
            divisors = [n for n in range(least, self.batch_size + 1) if self.batch_size % n == 0]
            if divisors:
                flags.append(f"--microbatches {divisors[0]}")
                flags.append(f"--batch_size {self.batch_size // divisors[0] * self.microbatches}")
            if self.remat is False and self.largest.steps:
                flags.append("--model.remat")
            if self.length is not None and self.length >= parts:
                flags.append(f"--data.length {2 ** int(math.log2(self.length / parts))}")
        if name == "revive":
            flags.append("--revive_every 0")
        chips, fsdp = len(self.target.devices), self.chips_per_worker // self.tensor
        shares = lambda size: size if self.batch_size % size == 0 else 1  # of a worker's batch
        for size in range(fsdp + 1, chips // self.tensor + 1):
            needed = fixed * fsdp / size + varying * shares(fsdp) / shares(size)
            if chips % (size * self.tensor) == 0 and needed <= self.capacity:
                workers = chips // (size * self.tensor)
                flags.append(f"--mesh.fsdp {size} (and {workers} worker{'s' * (workers > 1)})")
                break
        return flags

    def clock(self) -> dict[str, float]:
        """The same estimates as `jaxdist.clock` takes them: a step, and the slowest link used."""
        if not self.timed:
            return {}
        of = self.estimates
        name = "local step" if "local step" in of else "sync"
        between = any(s.between for program in self.programs for s in program.sendings)
        slowest = link(self.target.chip, between)
        compute = max(of[name].matrix, of[name].memory)
        return {
            "step_seconds": compute,
            "latency": slowest.latency,
            "bandwidth": slowest.bandwidth,
        }

    def plain(self) -> dict[str, Any]:
        """All of it in JSON types."""
        programs = {}
        for program in (*self.programs, *self.others):
            programs[program.name] = {
                "steps": program.steps,
                "compile_seconds": program.seconds,
                "memory": dataclasses.asdict(program.memory) | {"total": program.memory.total},
                "refused": program.capacity is not None,
            }
            if program.capacity is not None:
                continue
            of = estimate(program, self.target.chip)
            programs[program.name] |= {
                "flops": program.flops,
                "bytes_accessed": program.accessed,
                "matrix_products": program.products,
                "attention": program.attention,
                "share_of_peak": of.share_of_peak,
                "sent_inside": sent(program.sendings, between=False),
                "sent_between": sent(program.sendings, between=True),
                "collectives": [
                    {
                        "kind": s.collective.kind,
                        "bytes": s.collective.bytes,
                        "members": s.collective.members,
                        "between": s.between,
                        "times": s.times,
                        "asynchronous": s.overlapped is not None,
                        "products_meanwhile": s.overlapped or 0,
                    }
                    for s in program.sendings
                ],
                "estimate": dataclasses.asdict(of) | {"seconds": of.seconds},
            }
        return {
            "on": self.target.name,
            "chips": len(self.target.devices),
            "chip": dataclasses.asdict(self.target.chip),
            "workers": self.workers,
            "chips_per_worker": self.chips_per_worker,
            "batch_size": self.batch_size,
            "trained_parameters": self.trained,
            "frozen_parameters": self.frozen,
            "programs": programs,
            "step_seconds": self.step_seconds if self.timed else None,
            "communication": self.communication if self.timed else None,
            "fits": not self.missing,
            "largest": self.largest.name,
            "missing_bytes": self.missing,
            "remedies": self.remedies(),
            "clock": self.clock(),
        }


def preflight(
    run: Run,
    target: Target,
    *,
    saved_workers: int | None = None,
    quick: bool = False,
    show: Show = lambda name, program: None,
) -> Report:
    """Compiles a run's programs for a machine, and reads what they will do there.

    Args:
        run: built on `target.devices`, as `jaxdist.config.build(config, target.devices)`.
        target: the machine.
        saved_workers: the workers of a checkpoint that the run resumes from, which adds the
            programs that resize it. None takes `base_workers`, if the run has them.
        quick: whether a TPU compiler optimises least. That is several times faster, but the
            figures are then not those of the programs that training compiles.
        show: is given each program's name and None before it is compiled, and the `Program` after.

    Raises:
        ValueError: if the rule does not fit the workers, or the run is federated.
        jax.errors.JaxRuntimeError: if the compiler fails for another reason than a chip's memory.
    """
    if isinstance(run.way, federated.Rounds):
        raise ValueError(
            f"algorithm={run.rule!r}: allowed is none; how long a federated round takes depends on "
            f"its clients"
        )
    if saved_workers is not None:
        check_integer("saved_workers", saved_workers, 1)
    traffic = traffic_of(run)
    programs = compile_programs(
        run,
        traffic,
        saved_workers=saved_workers or run.description.get("base_workers") or None,
        quick=quick,
        memory=target.chip.memory,
        show=show,
    )
    is_timed = lambda program: program.steps or program.name == "evaluation"
    data = run.description.get("data", {})
    sent_at = bytes_by_step(traffic, np.arange(min(run.steps, HORIZON)))
    most = sent_at.max(initial=0)
    mesh = run.workers.mesh
    return Report(
        target=target,
        workers=run.workers.num,
        chips_per_worker=mesh.size // mesh.shape["worker"],
        batch_size=run.batch_size,
        programs=tuple(filter(is_timed, programs)),
        syncs=float(sent_at.mean() / most) if most else 0.0,
        remat=run.description.get("model", {}).get("remat"),
        others=tuple(program for program in programs if not is_timed(program)),
        microbatches=run.microbatches,
        tensor=mesh.shape.get("tensor", 1),
        length=data.get("length") if data.get("factory") in ("text", "tokens") else None,
        trained=sum(math.prod(x.shape[1:]) for x in jax.tree.leaves(abstract(run).params)),
        frozen=frozen.count(run),
    )
