"""The whole trainer with DiLoCo against PyTorch with gloo: `python -m experiments.bench.diloco`.

Two processes on each side train the Transformer of the benchmark `models` in float32, each on its
own half of the cores and on 4 sequences of 256 random tokens a step. The inner optimizer is AdamW;
every 8 steps the workers all-reduce over loopback and take a Nesterov outer step.

Ours is `jaxdist.training.train` on a configuration, reading a token file and logging as usual. It
pauses after each period while the other sides take their turns. PyTorch's side (`torch_workers`) is
an eager loop over batches in memory, with the fused optimizer and attention. `matmuls` is the
limit: the gradients' FLOPs as square matmuls. Both sides keep freed memory in glibc's allocator.

The first period compiles and is not timed. After it, both sides must have moved the parameters
alike.
"""

import argparse
import dataclasses
import os
import statistics
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any, TextIO

import jax
import numpy as np

from experiments.bench import common, matmuls, processes
from experiments.bench.models import WORKLOADS, Workload, check_same
from experiments.bench.torch_workers import TorchSide
from jaxdist import cli
from jaxdist.cli.arguments import POSITIVE
from jaxdist.config import Config, build, component
from jaxdist.launch.allocator import keep_freed_memory
from jaxdist.traffic import Traffic
from jaxdist.training import Run, train
from jaxdist.training.feed import Advance, Feed, Progress
from jaxdist.training.state import TrainState, initial_model
from jaxdist.training.step import Step
from jaxdist.training.ways import EveryStep
from jaxdist.workers import force_host_devices

WORKERS = 2
WORKLOAD = WORKLOADS["transformer_256"]
"""Its batch is that of both workers together."""
ADAMW = {"learning_rate": 3e-4, "b1": 0.9, "b2": 0.95, "weight_decay": 0.1}
OUTER = {"outer_lr": 0.7, "momentum": 0.9}
TOLERANCE = 1e-2  # of the distance that the parameters have moved


def configuration(folder: Path, workload: Workload, period: int, periods: int) -> Config:
    """The run, on the tokens that `write_tokens` has put in the folder."""
    (sequences, length), file = workload.batch, str(folder / "tokens.npy")
    inner = {name: value for name, value in ADAMW.items() if name != "learning_rate"}
    return Config(
        data=component("data", "tokens", path=file, length=length, vocabulary=workload.classes),
        model=component("model", "transformer", **workload.options),
        task=component("task", "language_model"),
        rule=component("rule", "diloco", period=period, **OUTER),
        optimizer=component("optimizer", "adamw", **inner),
        schedule=component("schedule", "constant"),
        learning_rate=ADAMW["learning_rate"],
        workers=WORKERS,
        batch_size=sequences // WORKERS,
        steps=period * periods,
        log_every=period,
        eval_every=0,
        eval_models=("mean",),
        checkpoint_every=0,
    )


def write_tokens(folder: Path, workload: Workload) -> None:
    """Writes a thousand sequences of random tokens."""
    rng, size = np.random.default_rng(0), 1000 * workload.batch[1]
    np.save(folder / "tokens.npy", rng.integers(workload.classes, size=size, dtype=np.uint16))


@dataclasses.dataclass(frozen=True)
class OnRequest(EveryStep):
    """The trainer's usual steps, taken only when `processes.Standby` asks for them."""

    folder: Path
    answers: TextIO

    def make_advance(self, run: Run, traffic: Traffic, step: Step, feed: Feed) -> Advance:
        """Waits for requests before a step, once the steps asked for are done."""
        advance, until = super().make_advance(run, traffic, step, feed), 0

        def when_asked(state: TrainState, done: int) -> Progress:
            nonlocal until
            if done == until:
                jax.block_until_ready(jax.live_arrays())  # the log's programs count too
                if done:
                    print("done", file=self.answers, flush=True)
                until += self._next_steps(state)
            return advance(state, done)

        return when_asked

    def _next_steps(self, state: TrainState) -> int:
        while (request := sys.stdin.readline().split()) == ["save"]:
            own = jax.tree.map(lambda x: np.asarray(x.addressable_data(0))[0], state.params)
            arrays: dict[str, Any] = common.named(own)
            np.savez(self.folder / f"saved{jax.process_index()}.npz", **arrays)
            print("saved", file=self.answers, flush=True)
        if not request:
            os._exit(0)  # the benchmark is over, and needs neither evaluation nor checkpoint
        return int(request[1])


def train_on_request(config: Config, folder: Path) -> None:
    """Runs one process of the trainer, which advances when its standard input asks for it."""
    way = OnRequest(folder, os.fdopen(os.dup(1), "w"))
    os.dup2(2, 1)  # gloo prints to the standard output, which must hold only answers
    cli.start(1)
    train(dataclasses.replace(build(config), way=way), folder / "run", progress=False)


def main(argv: Sequence[str] | None = None) -> None:
    """Checks and times both sides; prints the figures."""
    parser = argparse.ArgumentParser(
        prog="python -m experiments.bench.diloco",
        description="Tokens per second of the trainer with DiLoCo over those of PyTorch with gloo.",
    )
    parser.add_argument("--rounds", type=POSITIVE, default=4, help="periods that are timed")
    parser.add_argument("--period", type=POSITIVE, default=8, help="steps between outer steps")
    parser.add_argument("--tiny", action="store_true", help="try the command with a tiny model")
    parser.add_argument(processes.CHILD, type=Path, help=argparse.SUPPRESS)
    words = sys.argv[1:] if argv is None else [*argv]
    args = parser.parse_args(words)
    workload = WORKLOAD.tiny() if args.tiny else WORKLOAD
    config = lambda folder: configuration(folder, workload, args.period, args.rounds + 2)
    with cli.clean_errors(traceback=False):
        os.environ["JAX_PLATFORMS"] = "cpu"
        jax.config.update("jax_platforms", "cpu")
        kept = keep_freed_memory()
        if args.child:
            train_on_request(config(args.child), args.child)
            return
        force_host_devices(WORKERS)
        with tempfile.TemporaryDirectory(prefix="bench_diloco_") as name:
            write_tokens(folder := Path(name), workload)
            command = [sys.executable, "-m", "experiments.bench.diloco", *words]
            with _trainers([*command, processes.CHILD, name]) as ours:
                run = build(config(folder))
                figures = measure(ours, run, workload, folder, args.period, args.rounds)
        for side, rate in figures["tokens_per_second"].items():
            print(f"{side:8}{rate:10,} tokens/s{figures['ratio'].get(side, 1):7.2f} of PyTorch's")
        setting = {"period": args.period, "rounds": args.rounds, "tiny": args.tiny}
        common.finish("diloco", **figures, **setting, keeps_freed_memory=kept)


def measure(
    ours: processes.Standby, run: Run, workload: Workload, folder: Path, period: int, rounds: int
) -> dict[str, Any]:
    """Compares the first period of both sides, then times further periods in turn."""
    start = common.named(initial_model(run)[0])
    batch = lambda worker, step: run.dataset.train[run.sampler.indices(worker, step)]
    rows = [[batch(i, t) for i in range(WORKERS)] for t in range(run.steps)]
    x, y = np.moveaxis(np.array(rows), 2, 0)
    heads = workload.options["heads"]
    setting: dict[str, Any] = {"adamw": ADAMW, "heads": heads, "pinned": True, **OUTER}
    with TorchSide(start, x, y, rule="diloco", period=period, **setting) as theirs:
        limit = matmuls.limit(matmuls.transformer_gradient(start, *workload.batch), jax.devices())
        ours.run(period)
        theirs.run(period)
        limit(1)
        if (answers := ours.ask("save")) != ["saved"] * WORKERS:
            raise RuntimeError(
                f"the trainers' answers are out of step with the requests: {answers}"
            )
        moved = lambda arrays: {name: arrays[name] - start[name] for name in start}
        difference = max(
            check_same(moved(np.load(folder / f"saved{i}.npz")), moved(arrays), TOLERANCE)
            for i, arrays in enumerate(theirs.weights())
        )
        sides = {"ours": ours.run, "PyTorch": theirs.run, "matmuls": limit}
        taken, version = common.interleave(sides, period, rounds), theirs.version()
    over = lambda side: round(common.ratio(taken["PyTorch"], taken[side]), 2)
    rate = lambda seconds: round(period * x[0].size / statistics.median(seconds))
    return {
        "ratio": {side: over(side) for side in ("ours", "matmuls")},
        "tokens_per_second": {side: rate(seconds) for side, seconds in taken.items()},
        "difference": f"{difference:.1e}",
        "torch": version,
    }


def _trainers(command: Sequence[str]) -> processes.Standby:
    shared = [f"JAX_COORDINATOR_ADDRESS=127.0.0.1:{processes.free_port()}"]
    shared += [f"JAX_NUM_PROCESSES={WORKERS}", f"PYTHONPATH={Path(__file__).parents[2]}"]
    return processes.Standby(
        [
            [*processes.pinned(i, WORKERS), "env", *shared, f"JAX_PROCESS_ID={i}", *command]
            for i in range(WORKERS)
        ]
    )


if __name__ == "__main__":
    main()
