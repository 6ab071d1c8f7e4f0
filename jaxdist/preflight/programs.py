"""The programs of a run, compiled for a machine, and what they need."""

import contextlib
import dataclasses
import functools
import math
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

import jax
import numpy as np

from jaxdist.models import attention
from jaxdist.preflight.flops import flops, needed, product_bytes
from jaxdist.preflight.hlo import Sending, matrix_products, sendings
from jaxdist.preflight.refusal import refusal
from jaxdist.steps import at_step
from jaxdist.tasks.split import bind
from jaxdist.traffic import Traffic
from jaxdist.training import Run, checkpoint, evaluate, log, resize
from jaxdist.training.feed import Feed
from jaxdist.training.frozen import abstract_frozen
from jaxdist.training.state import abstract
from jaxdist.training.state import programs as creation
from jaxdist.training.step import make_step
from jaxdist.training.ways import EveryStep, Rounds
from jaxdist.training.ways.rounds import round_program
from jaxdist.workers import home

HORIZON = 4096
"""Steps of a run that are looked at for what is due."""
WITHOUT_TRIALS = {"xla_gpu_enable_triton_gemm": False}
"""For GPUs: XLA finds the tiles of its own matrix products by trying them, and without a GPU some
are refused ("Couldn't find output tile sizes"); cuBLAS brings its own."""
QUICK = {"xla_optimization_level": "EFFORT_O0"}
"""For TPUs, whose compiler spends most of its time generating code for large arrays."""
NEAR = 0.8
"""Share of a chip's memory from which a quickly compiled program is compiled again in full."""

Show = Callable[[str, "Program | None"], None]
"""Is given a program's name and None before it is compiled, and the `Program` afterwards."""


@dataclasses.dataclass(frozen=True)
class Memory:
    """What a program holds on each chip, in bytes.

    Attributes:
        parameters: of the model, those that are trained.
        states: of the optimizer and the rule, of the model (running statistics) and of the run.
        batch: what it is given besides.
        temporaries: what it needs while it runs, activations first of all, and results that do not
            take the place of what it is given.
        code: the program itself.
        resident: arrays that stay on the chip meanwhile: prefetched batches, the mean and centre
            during an evaluation, and the saved state during a resize.
        frozen: the frozen weights.
    """

    parameters: int
    states: int
    batch: int
    temporaries: int
    code: int
    resident: int = 0
    frozen: int = 0

    @property
    def total(self) -> int:
        """All of it."""
        return sum(dataclasses.astuple(self))


@dataclasses.dataclass(frozen=True)
class Program:
    """A compiled program of a run.

    Attributes:
        name: "step", "local step", "sync", "round", or a key of `around_the_step`.
        steps: training steps in it; 0 for the programs around the step.
        seconds: how long it took to compile here.
        memory: on each chip. Step by step, a local step and a sync are branches of one program,
            and both have the memory of that.
        flops: floating-point operations of a chip's matrix products and convolutions.
        accessed: bytes that a chip reads from and writes to its memory, as the compiler counts
            them (what is in a loop once), where it does not, what goes in and out and twice the
            temporaries; but not less than the operands and results of the matrix products, as often
            as they run.
        products: matrix products and convolutions, as often as they run.
        sendings: its collectives.
        attention: its attention kernel: "splash", "cuDNN", "blocked" or "XLA"; None without any.
        capacity: if the compiler refused the program for lack of memory, the bytes that it allows.
            `memory` is then a lower bound, and nothing is known of operations and collectives.
    """

    name: str
    steps: int
    seconds: float
    memory: Memory
    flops: float
    accessed: float
    products: int
    sendings: tuple[Sending, ...]
    attention: str | None = None
    capacity: int | None = None


def moments(run: Run, traffic: Traffic) -> dict[str, int]:
    """The steps that stand for the others: a local one, and that at which most is sent.

    A rule without local steps has only the latter.
    """
    steps = np.arange(min(run.steps, HORIZON))
    sent = bytes_by_step(traffic, steps)
    idle = ~traffic.pattern(steps).any(0) & (sent == 0)
    chosen = {"local step": int(idle.argmax())} if idle.any() else {}
    if sent.any():
        chosen["sync"] = int(sent.argmax())
    return chosen


def bytes_by_step(traffic: Traffic, steps: np.ndarray) -> np.ndarray:
    """What a worker sends at each of the steps, in bytes."""
    each = np.array([collective.sent for _, collective in traffic.entries], float)
    return each @ traffic.due(steps)


def around_the_step(run: Run, saved_workers: int | None = None) -> dict[str, jax.stages.Lowered]:
    """Every program besides its steps that a run executes on its model, lowered from shapes.

    Args:
        run: the run.
        saved_workers: the workers of a checkpoint that it resumes from; None for its own number.
    """
    resizing = resize.programs(run, saved_workers) if run.revive_every or saved_workers else {}
    if not run.revive_every:
        resizing.pop("revive", None)
    watching = log.programs(run) | checkpoint.programs(run)
    return evaluate.programs(run) | creation(run) | watching | resizing


def compile_programs(
    run: Run,
    traffic: Traffic,
    *,
    saved_workers: int | None = None,
    quick: bool = False,
    memory: float = math.inf,
    show: Show = lambda name, program: None,
) -> list[Program]:
    """Compiles a run's local step, largest sync and round, then the programs `around_the_step`.

    If the compiler refuses a step for lack of memory, that step is the only result.

    Args:
        run: built on the devices of a `Target`.
        traffic: what it sends.
        saved_workers: the workers of a checkpoint that it resumes from; None for its own number.
        quick: whether a TPU compiler optimises least. Otherwise it does so only for programs whose
            time is not estimated and which stay well below `memory`.
        memory: the bytes of a chip.
        show: is told of each program.

    Raises:
        ValueError: if its rule does not fit the workers.
    """
    fast = QUICK if _platform(run) == "tpu" else {}
    effort = fast if quick else {}
    steps: dict[str, Program] = {}
    for name, make in step_programs(run, traffic, effort):
        show(name, None)
        steps[name] = make()
        show(name, steps[name])
        if steps[name].capacity is not None:
            return [steps[name]]
    if whole := steps.pop("step", None):  # what is run: local step and sync are its branches
        for name in steps.keys() - {"round"}:
            steps[name] = dataclasses.replace(steps[name], memory=whole.memory)
    programs = sorted(steps.values(), key=lambda program: program.name == "round")
    kept = 0
    for name, lowered in around_the_step(run, saved_workers).items():
        show(name, None)
        options = effort if name == "evaluation" else fast
        held = _held(run, name, lowered, saved_workers, kept)
        program = _compiled(run, name, 0, lowered, held, options)
        if options != effort and (program.capacity or program.memory.total > NEAR * memory):
            program = _compiled(run, name, 0, lowered, held, effort)
        if name == "evaluation: prepare":
            kept = len(lowered.out_info[0]) * program.memory.parameters  # the mean and the centre
        if name == "evaluation":
            program = _counted(run, program, _scoring(run, lowered))
        show(name, program)
        programs.append(program)
    return programs


def step_programs(
    run: Run, traffic: Traffic, options: dict[str, Any]
) -> Iterator[tuple[str, Callable[[], Program]]]:
    """The programs that train, each with what compiles it; the one that needs most comes first."""
    chosen: dict[str, int | None] = {**moments(run, traffic)}
    if isinstance(run.way, Rounds):
        length, start = run.way.steps, chosen.get("sync") or 0
        start = min(start, max(run.steps - length, 0))
        if not traffic.delayed:
            start = max(start + 1 - length, 0)
        state, batches = abstract(run), [_given(run, at) for at in range(start, start + length)]
        arguments = (*state.shared, abstract_frozen(run)), state.own, batches
        program = round_program(run, traffic, start)
        yield "round", lambda: _step(run, "round", length, program, arguments, batches, options)
    if isinstance(run.way, EveryStep) and any(due for due, _ in traffic.entries):
        chosen = {"step": None, **chosen}
    for name, at in chosen.items():
        yield name, functools.partial(compile_step, run, name, at, **options)


def compile_step(run: Run, name: str, at: int | None = None, **options: Any) -> Program:
    """Compiles what is done at a step; for None what is done at any, with a sync as a branch.

    `options` are the compiler's.
    """
    given = _given(run, at)
    step = jax.jit(make_step(run), donate_argnums=0, keep_unused=True)
    with contextlib.nullcontext() if at is None else at_step(at):
        arguments = abstract(run), *given, abstract_frozen(run)
        return _step(run, name, 1, step, arguments, given, options)


def _given(run: Run, at: int | None) -> tuple[Any, Any]:
    """The shapes of a step's batch and probe batch; for None, of a step that has both."""
    batch, period = Feed(run).shapes, run.probe_period
    probed = period is not None and (at is None or (at + 1) % period == 0)
    return batch, batch if probed else None


def _step(
    run: Run,
    name: str,
    steps: int,
    program: Any,
    arguments: Sequence[Any],
    batches: Any,
    options: dict[str, Any],
) -> Program:
    traced = program.trace(*arguments)
    held = dataclasses.replace(_state(run), batch=bytes_on_a_chip(batches))
    given = bytes_on_a_chip(arguments)
    found = _compiled(run, name, steps, traced.lower(), _Held(held, given), options)
    return _counted(run, found, traced.jaxpr)


class _Held(NamedTuple):
    """What a chip holds around a program, as far as shapes tell.

    Attributes:
        memory: all but the temporaries and the code.
        known: the bytes of `memory` that are arguments or results of the program.
        made: the bytes of the results, if `memory` includes them; else None.
    """

    memory: Memory
    known: int
    made: int | None = None


def _state(run: Run) -> Memory:
    """The state, and the batches that are prefetched beside it."""
    state = abstract(run)
    parameters = bytes_on_a_chip(state.params)
    ahead = run.read_ahead * (run.way.longest if run.way.equal_steps else 1)
    prefetched = ahead * bytes_on_a_chip(_given(run, None))
    frozen = bytes_on_a_chip(abstract_frozen(run))
    return Memory(parameters, bytes_on_a_chip(state) - parameters, 0, 0, 0, prefetched, frozen)


def _held(
    run: Run, name: str, lowered: jax.stages.Lowered, saved_workers: int | None, kept: int
) -> _Held:
    memory = _state(run)
    state = memory.parameters + memory.states
    if name == "create":
        return _Held(dataclasses.replace(memory, resident=0), state, made=state)
    if name == "create: frozen":
        return _Held(Memory(0, 0, 0, 0, 0, frozen=memory.frozen), memory.frozen, made=memory.frozen)
    if name.startswith("resize"):
        assert saved_workers is not None
        saved = bytes_on_a_chip(resize.with_workers(run, saved_workers, padded=True))
        made = state if name == "resize" else None
        return _Held(dataclasses.replace(memory, resident=saved), saved + state, made)
    if name in ("evaluation", "evaluation: workers", "evaluation: BatchNorm"):
        batch = lowered.args_info[0][-1]  # [W or 1, B, ...], at most B examples on a chip
        rows = run.workers.num // run.workers.mesh.shape["worker"]
        size = lambda x: min(x.shape[0], rows) * math.prod(x.shape[1:]) * x.dtype.itemsize
        given = sum(map(size, jax.tree.leaves(batch)))
        memory = dataclasses.replace(memory, batch=given, resident=memory.resident + kept)
        return _Held(memory, memory.parameters + memory.frozen + given)
    if name == "evaluation: pool":
        return _Held(dataclasses.replace(memory, resident=memory.resident + kept), 0)
    return _Held(memory, memory.parameters if name in ("logging", "divergence check") else state)


def _compiled(
    run: Run,
    name: str,
    steps: int,
    lowered: jax.stages.Lowered,
    held: _Held,
    options: dict[str, Any],
) -> Program:
    """Compiles a program; one that is too large for the compiler's chip has a `capacity`."""
    start, memory = time.perf_counter(), held.memory
    try:
        compiled = lowered.compile(WITHOUT_TRIALS | options if _platform(run) == "gpu" else options)
    except jax.errors.JaxRuntimeError as error:
        if (refused := refusal(str(error))) is None:
            error.add_note(f"while the program {name!r} was compiled")
            raise
        memory = dataclasses.replace(memory, temporaries=max(refused.needed - held.known, 0))
        seconds = time.perf_counter() - start
        return Program(name, steps, seconds, memory, 0, 0, 0, (), capacity=refused.capacity)
    seconds = time.perf_counter() - start
    text, cost = compiled.as_text() or "", compiled.cost_analysis() or {}
    analysis: Any = compiled.memory_analysis()
    counted = analysis.alias_size_in_bytes if held.made is None else held.made
    memory = dataclasses.replace(
        memory,
        temporaries=analysis.temp_size_in_bytes + max(analysis.output_size_in_bytes - counted, 0),
        code=analysis.generated_code_size_in_bytes,
    )
    homes = [home(device) for device in run.workers.mesh.devices.flat]
    return Program(
        name=name,
        steps=steps,
        seconds=seconds,
        memory=memory,
        flops=float(cost.get("flops", 0)),
        accessed=float(cost.get("bytes accessed", memory.total + memory.temporaries)),
        products=matrix_products(text),
        sendings=tuple(sendings(text, homes)),
        attention=attention.used(text),
    )


def _counted(run: Run, program: Program, jaxpr: Any) -> Program:
    """The program with the operations of its jaxpr; the compiler counts a loop's body only once."""
    part = run.workers.mesh.shape["worker"] / run.workers.mesh.size
    if run.task.split is not None:
        jaxpr = needed(jaxpr)
    accessed = max(program.accessed, part * product_bytes(jaxpr))
    return dataclasses.replace(program, flops=part * flops(jaxpr), accessed=accessed)


def _scoring(run: Run, evaluation: jax.stages.Lowered) -> Any:
    """The jaxpr of what the workers that share a chip compute in the program "evaluation"."""
    state, rows = abstract(run), run.workers.num // run.workers.mesh.shape["worker"]
    examples, _ = evaluation.args_info[0][-1]
    local = lambda x: jax.ShapeDtypeStruct((rows, *x.shape[1:]), x.dtype)
    arguments = jax.tree.map(local, (state.params, state.model_state, examples))
    score = lambda frozen, *each: jax.vmap(bind(run.task, frozen).measure)(*each)
    frozen = jax.tree.map(lambda x: x.update(sharding=None), abstract_frozen(run))
    return jax.make_jaxpr(score)(frozen, *arguments)


def _platform(run: Run) -> str:
    return run.workers.mesh.devices.flat[0].platform


def bytes_on_a_chip(tree: Any) -> int:
    """The bytes that a tree of shapes with shardings takes on each device."""
    one = lambda x: math.prod(x.sharding.shard_shape(x.shape)) * x.dtype.itemsize
    return sum(one(x) for x in jax.tree.leaves(tree))
