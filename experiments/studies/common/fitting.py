"""What the studies of small networks share: their command line, training, and the table.

A study has rows, and for each seed and row some numbers. All of them are kept, and so are the
networks: the same command again goes on where it stopped.
"""

import dataclasses
import functools
import zlib
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import jax
import numpy as np
import optax
from jax import lax

from jaxdist import cli, files, formats, pruning
from jaxdist.cli import arguments
from jaxdist.data import Dataset
from jaxdist.reporting import panels
from jaxdist.reporting.seeds import spread
from jaxdist.tasks import Task
from jaxdist.training import Point, metrics, portable, record

SMOKE_STEPS = 2

Numbers = Mapping[str, float]
Table = Mapping[str, Mapping[str, Sequence[float]]]
"""By row and column a number for each seed."""
Program = Callable[[Point, Any, np.ndarray, jax.Array], tuple[Any, Any]]
"""`train(point, examples, rows [steps, B], key) -> (params, state)`, compiled."""


@dataclasses.dataclass(frozen=True)
class Trial:
    """One repetition of a study.

    Attributes:
        seed: decides all that is drawn in it.
        folder: where its networks are kept.
        smoke: whether it is only to be seen that all of it runs.
        data: the user's data set; None for the study's own.
    """

    seed: int
    folder: Path
    smoke: bool = False
    data: Dataset | None = None

    def rng(self, name: str) -> np.random.Generator:
        """Random numbers for a purpose of that name."""
        return np.random.default_rng([self.seed, zlib.crc32(name.encode())])

    def fit(
        self,
        name: str,
        task: Task,
        examples: Any,
        *,
        steps: int,
        rate: float,
        batch_size: int = 64,
        start: Point | None = None,
        program: Callable[[int, float], Program] | None = None,
    ) -> Point:
        """Trains a network by Adam, whose rate falls to 0 as a cosine, or reads it if it is there.

        Args:
            name: of its file, and what its own random numbers depend on.
            task: what it learns.
            examples: a tree of arrays `[N, ...]`; they come in the order of random permutations.
            steps: of the training.
            rate: at the beginning.
            batch_size: examples in a step.
            start: the network to begin with; None for a new one.
            program: makes another training of the steps and the rate.
        """
        rng, file = self.rng(name), self.folder / f"{name}.npz"
        key = jax.random.key(rng.integers(2**31))
        point = Point(*(start or task.init(key)))
        if file.exists():
            return portable.replaced(point, portable.read(file).leaves)
        steps = SMOKE_STEPS if self.smoke else steps
        count = len(jax.tree.leaves(examples)[0])
        passes = -(-steps * batch_size // count)
        order = np.concatenate([rng.permutation(count) for _ in range(passes)])
        rows = order[: steps * batch_size].reshape(steps, batch_size)
        train = (program or functools.partial(program_of, task))(steps, rate)
        point = Point(*train(point, examples, rows, key))
        self.folder.mkdir(parents=True, exist_ok=True)
        portable.write(file, portable.portable(point))
        return point


@functools.lru_cache(maxsize=16)
def program_of(task: Task, steps: int, rate: float) -> Program:
    """Compiles the training; networks that learn the same share it.

    With `masks`, of `jaxdist.pruning`, it keeps parameters at 0.
    """

    @jax.jit
    def train(point, examples, rows, key, masks=None):
        tx = optax.adam(optax.cosine_decay_schedule(rate, steps))
        if masks is not None:
            tx = optax.chain(tx, pruning.keep(masks))

        def step(carry, given):
            (params, state, moments), (chosen, key) = carry, given
            batch = jax.tree.map(lambda x: x[chosen], examples)
            grads, (state, _) = jax.grad(task.loss, has_aux=True)(params, state, batch, key)
            updates, moments = tx.update(grads, moments, params)
            return (optax.apply_updates(params, updates), state, moments), None

        carry, _ = lax.scan(step, (*point, tx.init(point[0])), (rows, jax.random.split(key, steps)))
        return carry[:2]

    return train


def judge(task: Task, point: Point, examples: Any) -> dict[str, float]:
    """What the task reports of a network on examples."""
    measured = jax.jit(task.measure)(*point, examples)
    means = {name: np.asarray(each, float).mean(0) for name, each in measured.items()}
    return task.report(means, len(jax.tree.leaves(examples)[0]))


def main(
    study: str,
    description: str,
    rows: Sequence[str],
    measure: Callable[[Trial, str], Numbers],
    argv: Sequence[str] | None = None,
    *,
    read: Callable[[str], Dataset] = arguments.images,
    data: str = arguments.DATA,
    draw: Callable[[Table, Path], None] = panels.dots,
) -> None:
    """Runs a study from the command line, and writes its table and picture.

    Args:
        study: its name.
        description: what it answers.
        rows: of the table.
        measure: gives the numbers of a row, by column, in a trial.
        argv: the command line.
        read: gives the data set of `--data`.
        data: the help of that.
        draw: makes the picture of the table.
    """
    parser = cli.Parser(prog=f"python -m experiments.studies.{study}.run", description=description)
    parser.add_argument("--workdir", required=True, type=cli.path, help="folder for the results")
    parser.add_argument("--data", help=data)
    parser.add_argument("--seeds", type=int, nargs="+", default=[0, 1, 2], help="a trial each")
    parser.add_argument("--rows", nargs="+", choices=rows, default=rows, help="of the table")
    parser.add_argument("--smoke", action="store_true", help="see in a minute that all of it runs")
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        cli.check_seeds(args.seeds)
        cli.start(1)
        dataset = None if args.data is None else read(args.data)
        claim(args.workdir, {"data": args.data})
        found: dict[str, dict[str, list[float]]] = {row: {} for row in args.rows}
        for seed in args.seeds:
            folder = args.workdir / f"{'smoke' if args.smoke else 'seed'}_{seed}"
            trial = Trial(seed, folder, args.smoke, dataset)
            for row, columns in found.items():
                for name, value in _kept(trial, row, measure).items():
                    columns.setdefault(name, []).append(value)
        metrics.write_json(args.workdir / f"{study}.json", found)
        files.write_atomically(args.workdir / f"{study}.md", text := table(found))
        draw(found, args.workdir / f"{study}.png")
        print(f"\n{text}\n{args.workdir / study}.png")


def claim(workdir: Path, flags: Mapping[str, Any]) -> None:
    """Makes the folder of a study with these flags.

    Raises:
        ValueError: if it has results of others.
    """
    note = workdir / "data.json"
    before = record.read_json(note, "study") or flags
    for name, value in flags.items():
        if before.get(name) != value:
            raise ValueError(
                f"--{name}={value!r}: {workdir} has results of {before.get(name)!r}: allowed is "
                f"another --workdir"
            )
    workdir.mkdir(parents=True, exist_ok=True)
    metrics.write_json(note, formats.stamped("study", flags))


def _kept(trial: Trial, row: str, measure: Callable[[Trial, str], Numbers]) -> Numbers:
    """The numbers of a row, from the trial's file if they are there."""
    file = trial.folder / "rows.json"
    done = record.read_json(file) or {}
    if row not in done:
        done[row] = {name: float(value) for name, value in measure(trial, row).items()}
        trial.folder.mkdir(parents=True, exist_ok=True)
        metrics.write_json(file, done)
        shown = ", ".join(f"{name} {value:.3f}" for name, value in done[row].items())
        print(f"seed {trial.seed}, {row}: {shown}", flush=True)
    return done[row]


def table(found: Table) -> str:
    """The mean +- standard deviation over the seeds, as Markdown."""
    columns = list(dict.fromkeys(name for each in found.values() for name in each))
    lines = [f"| | {' | '.join(columns)} |", "|---" * (len(columns) + 1) + "|"]
    for row, values in found.items():
        cells = [spread(values[name]) if name in values else "" for name in columns]
        lines.append(f"| {' | '.join([row, *cells])} |")
    return "\n".join([*lines, ""])
