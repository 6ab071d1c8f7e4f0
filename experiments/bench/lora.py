"""LoRA against full fine-tuning, and against peft: `python -m experiments.bench.lora`.

SmolLM2-135M trains with DiLoCo on 2 workers, in float32, with adapters of rank 8 on all attention
and MLP matrices. The model is downloaded from the Hugging Face hub.

    sync_bytes         what the collectives of the compiled step carry, for LoRA and for full
                       fine-tuning, which is only compiled
    checkpoint_bytes   the arrays of a checkpoint, before compression, for both
    tokens_per_second  of `jaxdist.training.train`, as in the benchmark `diloco`, and of an eager
                       loop with transformers, peft and gloo (`torch_lora`)

Each side has two processes with half of the cores each, and the sides take turns. A worker takes
one sequence of 512 random tokens a step, and neither side rematerialises. The first period compiles
and is not timed. After it, both sides must have moved the adapters alike.
"""

import argparse
import dataclasses
import importlib.util
import json
import os
import statistics
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import jax
import numpy as np

from experiments.bench import common, processes
from experiments.bench.diloco import ADAMW, OUTER, TOLERANCE, WORKERS, train_on_request
from experiments.bench.models import check_same
from jaxdist import cli, models, pretrained
from jaxdist.cli.arguments import POSITIVE
from jaxdist.config import Config, Lora, build, component
from jaxdist.launch.allocator import keep_freed_memory
from jaxdist.pretrained import adapter
from jaxdist.tasks.lora import factors
from jaxdist.traffic import hlo
from jaxdist.training import Run
from jaxdist.training.feed import Feed
from jaxdist.training.frozen import abstract_frozen
from jaxdist.training.state import abstract
from jaxdist.training.step import make_step
from jaxdist.training.stored_state import size_of
from jaxdist.workers import force_host_devices

MODULE, START = "experiments.bench.lora", "hf://HuggingFaceTB/SmolLM2-135M"
RANK, LENGTH, PERIOD = 8, 512, 2


def configuration(folder: Path, start: str, length: int, rounds: int) -> Config:
    """The run with LoRA, on the file tokens.npy in the folder."""
    inner = {name: value for name, value in ADAMW.items() if name != "learning_rate"}
    return Config(
        start=start,
        data=component("data", "tokens", path=str(folder / "tokens.npy"), length=length),
        model=component("model", "pretrained", scan=True),
        task=component("task", "language_model"),
        lora=Lora(rank=RANK),
        rule=component("rule", "diloco", period=PERIOD, **OUTER),
        optimizer=component("optimizer", "adamw", **inner),
        schedule=component("schedule", "constant"),
        learning_rate=ADAMW["learning_rate"],
        document_masks=False,
        workers=WORKERS,
        batch_size=1,
        steps=PERIOD * (rounds + 2),
        log_every=PERIOD,
        eval_every=0,
        eval_models=("mean",),
        checkpoint_every=0,
    )


def main(argv: Sequence[str] | None = None) -> None:
    """Counts the bytes, then checks and times both sides; prints the figures."""
    parser = argparse.ArgumentParser(
        prog=f"python -m {MODULE}",
        description="LoRA's bytes over full fine-tuning's, and its tokens per second over peft's.",
    )
    parser.add_argument("--rounds", type=POSITIVE, default=3, help="periods that are timed")
    parser.add_argument("--tiny", action="store_true", help="try the command with a tiny model")
    parser.add_argument(processes.CHILD, type=Path, help=argparse.SUPPRESS)
    words = sys.argv[1:] if argv is None else [*argv]
    args = parser.parse_args(words)
    start = lambda folder: str(folder / "base") if args.tiny else START
    length = 8 if args.tiny else LENGTH
    config = lambda folder: configuration(folder, start(folder), length, args.rounds)
    with cli.clean_errors(traceback=False):
        os.environ["JAX_PLATFORMS"] = "cpu"
        jax.config.update("jax_platforms", "cpu")
        kept = keep_freed_memory()
        if args.child:
            train_on_request(config(args.child), args.child)
            return
        if importlib.util.find_spec("peft") is None:
            raise ValueError("peft is not installed: pip install torch transformers peft")
        force_host_devices(WORKERS)
        with tempfile.TemporaryDirectory(prefix="bench_lora_") as name:
            folder = Path(name)
            if args.tiny:
                _write_tiny_model(folder / "base")
            source = pretrained.open(start(folder))
            tokens = np.random.default_rng(0).integers(
                source.config["vocab_size"], size=1000 * length
            )
            np.save(folder / "tokens.npy", tokens.astype(np.uint16))
            run = build(config(folder))
            figures = sizes(run, build(dataclasses.replace(config(folder), lora=Lora())))
            with _side(MODULE, lambda _: [*words, processes.CHILD, name]) as ours:
                figures |= speed(ours, run, source, folder, args.rounds)
        for key in ("sync_bytes", "checkpoint_bytes", "tokens_per_second"):
            print(f"{key:18}", *(f"{side} {value:,}" for side, value in figures[key].items()))
        common.finish(
            "lora", **figures, rounds=args.rounds, tiny=args.tiny, keeps_freed_memory=kept
        )


def sizes(run: Run, full: Run) -> dict[str, Any]:
    """The bytes of a sync and of a checkpoint, with LoRA and with full fine-tuning."""

    def synced(run: Run) -> int:
        arguments = abstract(run), Feed(run).shapes, None, abstract_frozen(run)
        program = jax.jit(make_step(run)).lower(*arguments).compile()
        return sum(collective.bytes for collective in hlo.compiled(program.as_text() or ""))

    found = {
        "sync_bytes": (synced(run), synced(full)),
        "checkpoint_bytes": (size_of(abstract(run)), size_of(abstract(full))),
    }
    return {
        name: {"lora": ours, "full": whole, "percent": round(100 * ours / whole, 2)}
        for name, (ours, whole) in found.items()
    }


def speed(
    ours: processes.Standby, run: Run, source: pretrained.Source, folder: Path, rounds: int
) -> dict[str, Any]:
    """Compares the first period of both sides, then times further periods in turn."""
    shapes, _ = jax.eval_shape(run.task.init, jax.random.key(0))

    def as_adapter(out: str) -> dict[str, np.ndarray]:
        ours.ask("save")
        pairs = factors(dict(np.load(folder / "saved0.npz")))
        return adapter.save(folder / out, source.config, shapes, pairs, {}, dict, alpha=RANK)

    batch = lambda worker, step: run.dataset.train[run.sampler.indices(worker, step)]
    rows = [[batch(i, t) for i in range(WORKERS)] for t in range(run.steps)]
    np.save(folder / "batches.npy", batches := np.moveaxis(np.array(rows), 2, 0))
    first, base = as_adapter("adapter"), source.address.removeprefix("hf://")
    setting = json.dumps({"base": base, "adamw": ADAMW, "diloco": {"period": PERIOD, **OUTER}})
    with _side("experiments.bench.torch_lora", lambda i: [str(folder), setting, str(i)]) as theirs:
        ours.run(PERIOD)
        theirs.run(PERIOD)
        theirs.ask("save")
        moved = lambda arrays: {name: arrays[name] - first[name] for name in first}
        results = as_adapter("moved"), np.load(folder / "peft0.npz")
        difference = check_same(moved(results[0]), moved(results[1]), TOLERANCE)
        taken = common.interleave({"ours": ours.run, "peft": theirs.run}, PERIOD, rounds)
        versions = json.loads(theirs.ask("version")[0])
    rate = lambda seconds: round(PERIOD * batches[0, 0].size / statistics.median(seconds))
    rates = {side: rate(seconds) for side, seconds in taken.items()}
    ratio = round(common.ratio(taken["peft"], taken["ours"]), 2)
    figures = {"tokens_per_second": rates | {"ratio": ratio}, "difference": f"{difference:.1e}"}
    return figures | versions


def _side(module: str, arguments: Any) -> processes.Standby:
    """A pinned process for each worker i, which runs a module with `arguments(i)`."""
    shared = [f"JAX_COORDINATOR_ADDRESS=127.0.0.1:{processes.free_port()}"]
    shared += [f"JAX_NUM_PROCESSES={WORKERS}", f"PYTHONPATH={Path(__file__).parents[2]}"]
    before = lambda i: [*processes.pinned(i, WORKERS), "env", *shared, f"JAX_PROCESS_ID={i}"]
    commands = [[*before(i), sys.executable, "-m", module, *arguments(i)] for i in range(WORKERS)]
    return processes.Standby(commands)


def _write_tiny_model(folder: Path) -> None:
    options: dict[str, Any] = {"width": 8, "depth": 2, "mlp_width": 8}
    params, _ = models.llama((8,), 16, **options).init(jax.random.key(0))
    pretrained.save(folder, "llama", options, 16, 8, params)


if __name__ == "__main__":
    main()
