"""Seconds of a round of FedAvg in DrJAX and in pfl (PyTorch), over ours.

`python -m experiments.bench.federated [--model cnn] [--clients 1000] [--cohort 50] [--pfl PYTHON]`

Each client has 50 images of 28 x 28 and goes through them once in batches of 10, by SGD. A round is
all of it: who is drawn, the order of the examples, reading them, the clients' steps, the mean. All
may use two cores: ours as two workers, DrJAX as one program on one device (of two it took
more), pfl as two processes of one thread. They begin with the same model, take the same clients and
batches, and must reach the same parameters; then they are timed in turn, also by their CPU time,
which says more on a busy machine. DrJAX has neither data nor models: the examples are drawn by our
functions, and its clients learn our task. pfl finds in a file what is drawn.

It needs `pip install --no-deps drjax`, and for pfl an environment of its own, whose Python `--pfl`
names: `pip install "pfl[pytorch]"`. Without one of them the other is timed.
"""

import abc
import argparse
import contextlib
import importlib.metadata
import importlib.util
import logging
import statistics
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
import optax
from rich.console import Console
from rich.table import Table

from experiments.bench import common
from experiments.bench.processes import Standby, free_port
from jaxdist import Workers, cli, federated
from jaxdist.cli.arguments import POSITIVE
from jaxdist.data import digits, normalize
from jaxdist.models import MODELS
from jaxdist.tasks import classification
from jaxdist.training import Run, create
from jaxdist.training.advance import make_advance
from jaxdist.training.due import traffic_of
from jaxdist.workers import force_host_devices

PROG = "python -m experiments.bench.federated"
CORES = 2
EXAMPLES, BATCH, RATE = 50, 10, 0.01
WARM_UP = 2  # rounds before the models are compared
TOLERANCE = 1e-3  # of the way from the start


def of_clients(clients: int, num: int) -> list[np.ndarray]:
    """The examples of each client among `num`, which several clients may have."""
    return [(np.arange(EXAMPLES) + EXAMPLES * client) % num for client in range(clients)]


def make_run(
    model: str, clients: int, cohort: int, rounds: int, algorithm: str = "fedavg", **options: Any
) -> Run:
    """Rounds of so many clients; `options` are those of the model, and `store` as in `Rounds`."""
    dataset, store = digits(size=28), options.pop("store", None)
    parts = of_clients(clients, len(dataset.train))
    network = MODELS[model](dataset.input_shape, dataset.num_classes, **options)
    solver = federated.Solver(optax.sgd(RATE), optax.constant_schedule(RATE), 0.0)
    made, drawn = federated.ALGORITHMS[algorithm](), federated.Cohort(cohort)
    return Run(
        workers=Workers.create(len(jax.devices())),
        task=classification(network, dataset),
        dataset=dataset,
        tx=optax.with_extra_args_support(optax.identity()),
        rule=algorithm,
        way=federated.Rounds(made, parts, drawn, solver, store=store),
        shards=[np.arange(len(dataset.train))] * len(jax.devices()),
        batch_size=BATCH,
        steps=rounds,
    )


class Side(abc.ABC):
    """One of those that are timed.

    Attributes:
        params: the model's.
        cpu: the CPU seconds of its rounds.
    """

    params: Any
    cpu = 0.0

    def __call__(self, rounds: int) -> float:
        """Takes so many rounds; the seconds that took."""
        began, before = time.perf_counter(), time.process_time()
        self.cpu += self.take(rounds) or time.process_time() - before
        return time.perf_counter() - began

    @abc.abstractmethod
    def take(self, rounds: int) -> float | None:
        """Takes so many rounds; the CPU seconds of other processes than this one, if it is they."""


class Ours(Side):
    """The trainer's rounds."""

    def __init__(self, run: Run):
        self._advance, self._done = make_advance(run, traffic_of(run)), 0
        self._state = create(run)
        self.params = self._state.extra["server"].params

    def take(self, rounds: int) -> None:
        """Waits for each round, as few may be in flight on CPU."""
        for _ in range(rounds):
            self._done, self._state, *_ = self._advance(self._state, self._done)
            self.params = jax.block_until_ready(self._state.extra["server"].params)


class DrJax(Side):
    """A round in DrJAX, of the same clients and batches."""

    def __init__(self, run: Run, params: Any):
        import drjax

        logging.getLogger("absl").setLevel("ERROR")  # it misses a mesh at every call
        self._plan, self._source, self._done = run.way.plan(run), run.dataset.train, 0
        self.params = jax.tree.map(jnp.array, jax.device_get(params))
        key = jax.random.key(0)
        loss = lambda params, batch: run.task.loss(params, {}, batch, key)[0]

        def step(params, batch):
            grads = jax.grad(loss)(params, batch)
            return jax.tree.map(lambda p, g: p - RATE * g, params, grads), None

        def change(params, batches):
            return jax.tree.map(jnp.subtract, jax.lax.scan(step, params, batches)[0], params)

        @jax.jit
        @drjax.program(clients=run.way.cohort.size)
        def round_(params, batches):
            changes = drjax.map_fn(change, (drjax.broadcast(params), batches))
            return jax.tree.map(jnp.add, params, drjax.reduce_mean(changes))

        self._round = round_

    def take(self, rounds: int) -> None:
        """Reads the examples of each round, and computes it."""
        for _ in range(rounds):
            batches = self._source[drawn(self._plan, self._done)]
            self.params = self._round(self.params, batches)
            self._done += 1
        jax.block_until_ready(self.params)


class Pfl(Side):
    """The processes of pfl; `python` is that of an environment with it."""

    def __init__(self, python: Path, run: Run, params: Any, folder: Path):
        plan, dataset = run.way.plan(run), run.dataset
        x, y = dataset.train[np.arange(len(dataset.train))]
        images = np.asarray(normalize(x, dataset.mean, dataset.std)).transpose(0, 3, 1, 2)
        np.savez(folder / "data.npz", images=images, labels=y.astype(np.int64))
        rounds = [drawn(plan, t).reshape(-1, EXAMPLES) for t in range(run.steps)]
        np.savez(folder / "setting.npz", drawn=rounds, batch_size=BATCH, rate=RATE)
        np.savez(folder / "start.npz", **common.named(params))
        self._saved, port = folder / "saved.npz", str(free_port())
        script = Path(__file__).with_name("pfl_clients.py")
        command = [str(python), "-W", "ignore::FutureWarning", str(script), str(folder)]
        self.processes = Standby([[*command, str(rank), str(CORES), port] for rank in range(CORES)])

    def take(self, rounds: int) -> float:
        """They answer with the CPU seconds of each."""
        return sum(map(float, self.processes.ask(f"run {rounds}")))

    @property
    def params(self) -> Any:
        """The parameters by name."""
        self.processes.ask("save")
        return dict(np.load(self._saved))


def drawn(plan: federated.Plan, number: int) -> np.ndarray:
    """The examples of a round, `[cohort, steps, B]`."""
    visits = plan.visits(number)
    each = zip(visits.client.tolist(), visits.turn.tolist(), strict=True)
    return np.stack([plan.parts[client][plan.examples(turn, client)] for client, turn in each])


def main(argv: Sequence[str] | None = None) -> None:
    """Times all sides in turn, as the command line asks."""
    parser = argparse.ArgumentParser(prog=PROG, description=__doc__.splitlines()[0])
    parser.add_argument("--model", choices=("cnn", "mlp"), default="cnn")
    parser.add_argument("--clients", type=POSITIVE, default=1000)
    parser.add_argument("--cohort", type=POSITIVE, default=50, help="an even number")
    parser.add_argument("--pairs", type=POSITIVE, default=5, help="how often all are timed")
    parser.add_argument("--rounds", type=POSITIVE, default=2, help="rounds of each timing")
    parser.add_argument("--pfl", type=cli.path, metavar="PYTHON", help="a Python that has pfl")
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        jax.config.update("jax_platforms", "cpu")
        force_host_devices(CORES)
        total = WARM_UP + args.pairs * args.rounds
        run = make_run(args.model, args.clients, args.cohort, total)
        with all_sides(run, args.pfl) as sides:
            apart = check(sides)
            before = {name: side.cpu for name, side in sides.items()}
            taken = common.interleave(sides, args.rounds, args.pairs)
            timed = args.pairs * args.rounds
            cpu = {name: (side.cpu - before[name]) / timed for name, side in sides.items()}
        setting = {"model": args.model, "clients": args.clients, "cohort": args.cohort}
        common.finish("federated", **show(taken, cpu, args.rounds), apart=apart, **setting)


@contextlib.contextmanager
def all_sides(run: Run, python: Path | None) -> Iterator[dict[str, Side]]:
    """Ours and those that are installed.

    Raises:
        ValueError: if none is.
    """
    sides: dict[str, Side] = {"ours": Ours(run)}
    with contextlib.ExitStack() as stack:
        if importlib.util.find_spec("drjax") is not None:
            sides[f"drjax {importlib.metadata.version('drjax')}"] = DrJax(run, sides["ours"].params)
        if python is not None:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="pfl_")))
            side = Pfl(python, run, sides["ours"].params, folder)
            stack.enter_context(side.processes)
            sides[f"pfl {side.processes.ask('version')[0]}"] = side
        if len(sides) == 1:
            raise ValueError(f"neither drjax nor --pfl: see {PROG} --help")
        yield sides


def check(sides: dict[str, Side]) -> dict[str, float]:
    """How far the others are from our parameters after some rounds, in parts of the way there.

    Raises:
        ValueError: if a side is elsewhere, and would be timed on other work.
    """
    start = common.named(sides["ours"].params)
    for side in sides.values():
        side(WARM_UP)
    ends = {name: common.named(side.params) for name, side in sides.items()}
    way = lambda a, b: float(np.sqrt(sum(np.square(a[k] - b[k]).sum() for k in start)))
    moved = way(ends["ours"], start)
    apart = {name: way(end, ends["ours"]) / moved for name, end in ends.items() if name != "ours"}
    for name, share in apart.items():
        if not share <= TOLERANCE:
            raise ValueError(f"{name} is {share:.1e} of the way from our parameters")
    return apart


def show(taken: dict[str, list[float]], cpu: dict[str, float], rounds: int) -> dict[str, Any]:
    """Prints the seconds of a round; returns them and the ratios for the last line."""
    seconds = {name: [s / rounds for s in each] for name, each in taken.items()}
    ratios = {name: common.ratio(each, seconds["ours"]) for name, each in seconds.items()}
    ratios_of_cpu = {name: each / cpu["ours"] for name, each in cpu.items()}
    columns = (
        "side",
        "seconds a round",
        "lowest to highest",
        "over ours",
        "CPU seconds",
        "over ours",
    )
    table = Table(*columns, box=None)
    for name, each in seconds.items():
        middle, edges = statistics.median(each), f"{min(each):.3f} to {max(each):.3f}"
        row = f"{middle:.3f}", edges, f"{ratios[name]:.2f}"
        table.add_row(name, *row, f"{cpu[name]:.3f}", f"{ratios_of_cpu[name]:.2f}")
    Console(soft_wrap=True, highlight=False).print(table)
    return {
        "ratio": {name: round(ratio, 3) for name, ratio in ratios.items() if name != "ours"},
        "cpu_ratio": {n: round(ratio, 3) for n, ratio in ratios_of_cpu.items() if n != "ours"},
        "seconds": {name: [round(s, 4) for s in each] for name, each in seconds.items()},
    }


if __name__ == "__main__":
    main()
