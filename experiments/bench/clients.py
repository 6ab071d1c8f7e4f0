"""Seconds and memory of a round for more and more clients, of whom each keeps a state.

`python -m experiments.bench.clients [--clients 100 1000 10000 100000] [--algorithm scaffold]`

Ten clients take part in a round, each with 50 images, five steps and a model of 1,010,850
parameters. What clients keep lies in a file (`--federated.store` of a run), which grows by those
that were drawn. Each number of clients has a process of its own, whose largest resident memory is
shown: all of it, with JAX, the data and what of the file is in memory.
"""

import argparse
import json
import resource
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import jax
from rich.console import Console
from rich.table import Table

from experiments.bench import common, federated
from experiments.bench.processes import CHILD
from jaxdist import cli
from jaxdist.cli.arguments import POSITIVE
from jaxdist.federated import ALGORITHMS

PROG = "python -m experiments.bench.clients"
COHORT = 10
MODEL = {"widths": (1024, 200)}


def main(argv: Sequence[str] | None = None) -> None:
    """Measures one number of clients after the other, as the command line asks."""
    parser = argparse.ArgumentParser(prog=PROG, description=__doc__.splitlines()[0])
    parser.add_argument("--clients", type=POSITIVE, nargs="+", default=[100, 1000, 10000, 100000])
    parser.add_argument("--algorithm", choices=ALGORITHMS, default="scaffold", metavar="NAME")
    parser.add_argument("--rounds", type=POSITIVE, default=10, help="that are timed, after two")
    parser.add_argument(CHILD, action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args(argv)
    if args.child:
        print(json.dumps(measure(*args.clients, args.algorithm, args.rounds)))
        return
    table = Table("clients", "seconds a round", "CPU seconds", "memory, GB", "file, GB", box=None)
    found = {}
    for clients in args.clients:
        words = "--clients", clients, "--algorithm", args.algorithm, "--rounds", args.rounds, CHILD
        command = [sys.executable, "-m", "experiments.bench.clients", *map(str, words)]
        ended = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)
        if ended.returncode:
            raise SystemExit(f"the process of {clients} clients ended with {ended.returncode}")
        found[clients] = row = json.loads(ended.stdout.splitlines()[-1])
        table.add_row(f"{clients:,}", *(f"{value:.2f}" for value in row.values()))
    Console(soft_wrap=True, highlight=False).print(table)
    common.finish("clients", algorithm=args.algorithm, cohort=COHORT, clients=found)


def measure(clients: int, algorithm: str, rounds: int) -> dict[str, Any]:
    """The medians of some rounds, the largest memory so far, and the file's size on disk."""
    with (
        cli.clean_errors(traceback=False),
        tempfile.TemporaryDirectory(prefix="clients_") as folder,
    ):
        jax.config.update("jax_platforms", "cpu")
        total = 2 + rounds
        keeps = jax.tree.leaves(ALGORITHMS[algorithm]().client_state({"x": jax.numpy.zeros(1)}))
        store = Path(folder) / "states" if keeps else None
        run = federated.make_run("mlp", clients, COHORT, total, algorithm, store=store, **MODEL)
        side, seconds, cpu = federated.Ours(run), [], []
        side(2)
        for _ in range(rounds):
            before = side.cpu
            seconds.append(side(1))
            cpu.append(side.cpu - before)
        return {
            "seconds": statistics.median(seconds),
            "cpu_seconds": statistics.median(cpu),
            "memory_gb": resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1e6,
            "file_gb": 0.0 if store is None else store.stat().st_blocks * 512 / 1e9,
        }


if __name__ == "__main__":
    main()
