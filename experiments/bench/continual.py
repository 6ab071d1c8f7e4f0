"""Examples a second of methods of continual learning, over those of Avalanche (PyTorch).

`python -m experiments.bench.continual --avalanche PYTHON [--methods sgd ewc] [--epochs 4]`

Both sides learn digits whose pixels come in another order in each task, with the same network,
optimizer and batch size, one thread each and in turn. CPU seconds are compared, as they say more on
a busy machine. Ours are told without compiling, which comes beside them, and once more with all of
it, for a study of so many epochs; they hold an evaluation after each task, Avalanche's none.

`--avalanche` names the Python of an environment of its own: `pip install avalanche-lib`. Its Fisher
information is of the labels that examples have, with a gradient for each batch. Ours in `ewc` is
exact, of all classes; with `labels='true'` it is of the same labels, still of each example by
itself. Avalanche's buffers are filled by task. So accuracies may differ. Its SI is mended: see
`avalanche_tasks.mend`.
"""

import argparse
import json
import os
import statistics
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import jax
import numpy as np
import optax
from rich.console import Console
from rich.table import Table

from experiments.bench import common
from experiments.bench.processes import Standby
from jaxdist import cli, continual
from jaxdist.cli.arguments import POSITIVE
from jaxdist.data import digits, normalize
from jaxdist.models import Model, mlp
from jaxdist.reporting.seeds import spread

METHODS = ("sgd", "ewc", "ewc(labels='true')", "si", "lwf", "er", "agem")
SEEDS = (1, 8)  # how many learn at once
SETTING = {"widths": (100, 100), "rate": 5e-3, "batch_size": 32, "ewc": 30.0, "si": 6.0}


def network(stream: continual.Stream) -> Model:
    """What both sides train, from weights of the same deviations."""
    return mlp(stream.x.shape[2:], stream.outputs, widths=SETTING["widths"], bias=False)


class Ours:
    """A method in jaxdist, compiled for so many seeds."""

    def __init__(self, method: str, stream: continual.Stream, epochs: int, seeds: int):
        before = time.process_time()
        model, size = network(stream), SETTING["batch_size"]
        self._steps = epochs * (int(stream.sizes[0]) // size)
        self.examples = seeds * stream.tasks * self._steps * size
        optimizer = optax.sgd(SETTING["rate"], momentum=0.9)
        options = {"steps": self._steps, "batch_size": size, "seeds": seeds}
        self._program = continual.make_program(model, stream, method, optimizer, **options)
        self._tasks, self._seeds, self._runs = stream.tasks, seeds, 0
        self.compiling = time.process_time() - before

    def __call__(self) -> dict[str, float]:
        """Learns all tasks."""
        first = self._runs * self._seeds
        keys = jax.vmap(jax.random.key)(np.arange(first, first + self._seeds))
        learners, _ = jax.block_until_ready(self._program.begin(keys))
        began, before = time.perf_counter(), time.process_time()
        for task in range(self._tasks):
            learners, trained = self._program.train(keys, learners, task)
            if task < self._tasks - 1:
                learners = self._program.finish(keys, learners, task)
        accuracy = float(trained.accuracy[:, -1].mean())
        taken = {"seconds": time.perf_counter() - began, "cpu": time.process_time() - before}
        self._runs += 1
        return taken | {"accuracy": accuracy}


def main(argv: Sequence[str] | None = None) -> None:
    """Times both sides in turn, method by method."""
    parser = argparse.ArgumentParser(
        prog="python -m experiments.bench.continual", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--avalanche", type=cli.path, required=True, metavar="PYTHON")
    parser.add_argument("--methods", nargs="+", choices=METHODS, default=METHODS)
    parser.add_argument("--tasks", type=POSITIVE, default=5, help="from 2")
    parser.add_argument("--epochs", type=POSITIVE, default=4, help="of each task")
    parser.add_argument("--rounds", type=POSITIVE, default=5, help="how often all are timed")
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False), tempfile.TemporaryDirectory() as folder:
        os.environ["XLA_FLAGS"] = "--xla_cpu_multi_thread_eigen=false"
        jax.config.update("jax_platforms", "cpu")
        stream = continual.permuted(digits(), tasks=args.tasks)
        write(stream, args.epochs, Path(folder))
        script = Path(__file__).with_name("avalanche_tasks.py")
        command = [str(args.avalanche), str(script), folder]
        with Standby([command]) as peer:
            (version,) = peer.ask("version")
            found = {
                method: compare(method, stream, args.epochs, args.rounds, peer)
                for method in args.methods
            }
        show(found)
        common.finish("continual", avalanche=version, epochs=args.epochs, methods=found)


def compare(
    method: str, stream: continual.Stream, epochs: int, rounds: int, peer: Standby
) -> dict[str, dict[str, Any]]:
    """What each side did: examples a CPU second, all CPU seconds of a run, and the accuracies."""
    ours = {f"ours, {n} seeds": Ours(method, stream, epochs, n) for n in SEEDS}
    sides = {**ours, "avalanche": lambda: json.loads(peer.ask(method.partition("(")[0])[0])}
    taken: dict[str, list[dict[str, float]]] = {name: [] for name in sides}
    for number in range(rounds):
        for name in [*sides][:: 1 if number % 2 else -1]:
            taken[name].append(sides[name]())
    found = {}
    for name, runs in taken.items():
        middle = {key: statistics.median(run[key] for run in runs) for key in runs[0]}
        side = ours.get(name)
        examples = epochs * int(stream.sizes.sum()) if side is None else side.examples
        compiling = 0.0 if side is None else side.compiling
        speeds = {"rate": examples / middle["cpu"], "compiling": compiling}
        speeds["rate_with_compiling"] = examples / (middle["cpu"] + compiling)
        found[name] = middle | speeds | {"accuracy": [run["accuracy"] for run in runs]}
    return found


def show(found: dict[str, dict[str, dict[str, Any]]]) -> None:
    """Prints a row for each method and side."""
    columns = "method", "side", "examples a CPU second", "over Avalanche", "with compiling"
    table = Table(*columns, "accuracy", box=None)
    for method, sides in found.items():
        peer = sides["avalanche"]["rate"]
        for name, side in sides.items():
            ratios = (f"{side[key] / peer:.2f}" for key in ("rate", "rate_with_compiling"))
            table.add_row(method, name, f"{side['rate']:,.0f}", *ratios, spread(side["accuracy"]))
    Console(soft_wrap=True, highlight=False).print(table)


def write(stream: continual.Stream, epochs: int, folder: Path) -> None:
    """The examples and the setting for the other side."""
    flat = lambda x: np.asarray(normalize(x, stream.mean, stream.std, stream.scale)).reshape(
        *x.shape[:2], -1
    )
    labels = lambda y: y.astype(np.int64)
    examples = {"x": flat(stream.x), "y": labels(stream.y)}
    examples |= {"test_x": flat(stream.test_x), "test_y": labels(stream.test_y)}
    np.savez(folder / "data.npz", **examples)
    params, _ = network(stream).init(jax.random.key(0))
    kernels = *jax.tree.leaves(params | {"head": None}), params["head"]["kernel"]
    more = {"epochs": epochs, "deviations": [float(kernel.std()) for kernel in kernels]}
    (folder / "setting.json").write_text(json.dumps(SETTING | more))


if __name__ == "__main__":
    main()
