"""One GPU or TPU against its limits: `python -m experiments.bench.accelerator [--seconds 480]`.

Every row is the median of some rounds in which the sides take turns, each with so many steps in
flight that a round takes a fifth of a second, after all were compiled and run:

    sync         what a rule does at a sync (of late rules: launch and arrival) of 8 workers on the
                 device, with 17 million parameters each. `ratio`: the bytes of all arrays that it
                 changes, read and written once, a second, of what is reached where the parameters
                 are read and written in place (1 is the memory's limit)
    workers      a step of 8 workers with the small CNN, batched or written out, over 8 steps of one
    flatness     a step of LPF-SGD and of SAM over one of SGD, ResNet-20
    hessian      the trace by 20 products with the Hessian over 20 gradients, ResNet-20
    resnet18,    a training step in PyTorch, as it is and through torch.compile, over ours, from the
    transformer  same parameters on the same data, in float32 (TF32 products) and bfloat16; the
                 last line has the losses of both after two steps
    models       the workloads of the benchmark `models` on one device: the time of their FLOPs as
                 square matmuls, and of eager PyTorch, over ours
    diloco       a step of the whole trainer in the benchmark `diloco`, in one process on up to two
                 devices, by its own log, and then the time of the matmuls over it; the last line
                 has its tokens per second and, where the peak is known, its MFU

PyTorch is compared on GPUs only; on a TPU the other sides run.

What there was no time for, what failed (then the status is 1) and what is not installed is named.
`--tiny` does the same in a size that any CPU manages, without torch.compile: to try the command;
its times mean nothing.
"""

import argparse
import os
import sys
import time
import traceback
from collections.abc import Sequence

import jax
from rich.console import Console
from rich.table import Table

from experiments.bench import common
from experiments.bench.accelerator_parts import FULL, PARTS, TINY, Bench
from jaxdist.cli.arguments import POSITIVE

MEMORY = "XLA_CLIENT_MEM_FRACTION", "XLA_PYTHON_CLIENT_MEM_FRACTION"


def main(argv: Sequence[str] | None = None) -> None:
    """Prints the table."""
    parser = argparse.ArgumentParser(
        prog="python -m experiments.bench.accelerator",
        description="Syncs, steps and Hessian products on a GPU or TPU, against their limits.",
    )
    parser.add_argument("--seconds", type=POSITIVE, default=480, help="begin nothing after these")
    parser.add_argument("--parts", nargs="+", default=[*PARTS], choices=PARTS)
    parser.add_argument(
        "--rules", nargs="+", choices=common.RULES, default=[*common.RULES], metavar="RULE"
    )
    parser.add_argument("--tiny", action="store_true", help="try it in small, on a CPU too")
    args = parser.parse_args(argv)
    began = time.monotonic()
    if not args.tiny and not any(name in os.environ for name in MEMORY):
        os.environ[MEMORY[0]] = "0.6"  # the rest is PyTorch's; read when JAX starts
    if jax.default_backend() == "cpu" and not args.tiny:
        raise SystemExit("no accelerator: JAX finds only a CPU; --tiny tries the command there")
    bench = Bench(TINY if args.tiny else FULL)
    failed, longest = False, dict.fromkeys(PARTS, 0.0)
    for part, name, measure in bench.plan(args.parts, args.rules):
        start = time.monotonic() - began
        if start + longest[part] > args.seconds:
            bench.left_out[name] = f"--seconds {args.seconds} are over, or would be"
            continue
        print(f"{start:5.0f} s  {name}", file=sys.stderr, flush=True)
        try:
            measure()
        except Exception as error:  # the rest is worth having: machines with a GPU are rented
            traceback.print_exc()
            failed = True
            bench.left_out[name] = f"{type(error).__name__}: {error}".splitlines()[0]
        longest[part] = max(longest[part], time.monotonic() - began - start)
    table = Table("what", "ms", "ratio", "lowest", "highest", "of", box=None)
    for name, row in bench.rows.items():
        table.add_row(name, *("" if value is None else str(value) for value in row.values()))
    console = Console(soft_wrap=True, highlight=False)
    console.print(table)
    for name, why in bench.left_out.items():
        console.print(f"left out: {name}: {why}", markup=False)
    common.finish(
        "accelerator",
        tiny=args.tiny,
        seconds=round(time.monotonic() - began),
        rows=bench.rows,
        left_out=bench.left_out,
        **bench.facts,
    )
    if failed:
        raise SystemExit(1)


if __name__ == "__main__":
    main()
