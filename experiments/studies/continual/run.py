"""Continual learning: `python -m experiments.studies.continual.run --workdir DIR`.

Every method learns every stream, all seeds at once: a cell, which is one line of `cells.jsonl` in
DIR. The same command again goes on where it was interrupted, in the middle of a task too, and one
with more methods or streams adds theirs. DIR gets `continual.md` with the tables, and for each
stream the mean accuracy matrices and the curves of forgetting as pictures.

Seeds decide the initial parameters and the batches; the streams are the same for all, and with
`--orders N` there are N of each. With `--tune` the strength of a method that has one is the best of
a tenth to ten times what is given, by the mean accuracy at the end on a tenth of the training
examples with a seed of its own; the test examples have no part in it.
"""

import argparse
import inspect
import json
import warnings
import zlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from experiments.studies.continual import plots
from jaxdist import cli, files
from jaxdist.cli.arguments import NATURAL, POSITIVE, at_least
from jaxdist.config import read_component
from jaxdist.continual import METHODS, STREAMS, Result, Stream, learn, metrics, validation
from jaxdist.data import Dataset
from jaxdist.names import parse
from jaxdist.reporting.seeds import spread
from jaxdist.training.metrics import plain, read, write_lines

EVALUATIONS = 10  # in each task
GRID = (0.1, 1 / 3, 1.0, 3.0, 10.0)  # times the strength that is given
TUNING = 1000  # the seed of the trials
SMOKE = {"epochs": 1, "seeds": [0, 1], "orders": 1}

Cell = dict[str, Any]
"""A line of the results: the settings, `R` `[S, T, T]`, `start`, `curve`, `strength`, `seconds`."""


class Scores(NamedTuple):
    """What is said of the runs of a method on a stream, a number each."""

    accuracy: np.ndarray
    backward: np.ndarray
    forgetting: np.ndarray
    forward: np.ndarray


def main(argv: Sequence[str] | None = None) -> None:
    """Learns what is not learned yet, and writes the tables and the pictures."""
    args = arguments(argv)
    with cli.clean_errors(traceback=False):
        text = []
        for name, found in compare(args).items():
            text.append(f"{name}:\n\n{table(found)}")
            plots.draw(found, args.workdir, name)
        notes = (
            "Mean +- standard deviation (n - 1) over seeds, which vary the initial parameters and "
            f"the batches, and over {args.orders} stream(s) of each kind.\n"
        )
        files.write_atomically(args.workdir / "continual.md", report := "\n".join([*text, notes]))
        print(f"\n{report}")


def arguments(argv: Sequence[str] | None) -> argparse.Namespace:
    """Reads the command line."""
    parser = cli.Parser(
        prog="python -m experiments.studies.continual.run",
        description="What is left of earlier tasks, by method and stream.",
    )
    rate = at_least(float, 0, above=True)
    parser.add_argument("--workdir", required=True, type=cli.path, help="folder for the results")
    parser.add_argument("--data", default="digits", help="\"idx(path='FOLDER')\", of images")
    parser.add_argument(
        "--streams",
        nargs="+",
        default=["permuted", "split(scenario='domain', order='random')"],
        metavar="STREAM",
    )
    parser.add_argument("--methods", nargs="+", default=[*METHODS], metavar="METHOD")
    parser.add_argument("--model", default="mlp(widths=(100, 100), bias=False)")
    parser.add_argument("--seeds", type=int, nargs="+", default=[0, 1, 2], help="of each cell")
    parser.add_argument("--orders", type=POSITIVE, default=1, help="streams of each kind")
    parser.add_argument("--epochs", type=POSITIVE, default=40, help="of each task, on average")
    parser.add_argument(
        "--extra_epochs", type=NATURAL, default=0, help="for methods that have none of their own"
    )
    parser.add_argument("--batch_size", type=POSITIVE, default=32)
    parser.add_argument("--optimizer", default="sgd(nesterov=False)", help="as 'adamw'")
    parser.add_argument("--learning_rate", type=rate, default=5e-3)
    parser.add_argument("--tune", action="store_true", help="choose strengths on training examples")
    parser.add_argument("--smoke", action="store_true", help="see in seconds that all of it runs")
    return parser.parse_args(argv)


def compare(args: argparse.Namespace) -> dict[str, dict[str, list[Cell]]]:
    """The cells of each stream and method, one for each order.

    Raises:
        ValueError: for a method, a stream or another part that there is not.
    """
    if args.smoke:
        vars(args).update(SMOKE)
    cli.check_seeds(args.seeds)
    for method in args.methods:
        _parsed(method)
    cli.start(1)
    dataset = read_component(f"data={args.data}")[1]()
    streams = {name: ordered(dataset, name, args.orders) for name in args.streams}
    return {
        name: {
            method: [cell(args, name, stream, order, method) for order, stream in enumerate(made)]
            for method in args.methods
        }
        for name, made in streams.items()
    }


def ordered(dataset: Dataset, name: str, orders: int) -> list[Stream]:
    """So many streams of a kind, each of a seed of its own."""
    factory, options = parse(STREAMS, name, "stream")[0]
    made = [STREAMS[factory](dataset, seed, **options) for seed in range(orders)]
    if any(np.array_equal(made[0].x, other.x) for other in made[1:]):
        raise ValueError(f"--orders={orders}: allowed is 1 with {name}, the same for every seed")
    return made


def cell(args: argparse.Namespace, name: str, stream: Stream, order: int, method: str) -> Cell:
    """The result of a method on a stream, from the file if it is there."""
    path = args.workdir / "cells.jsonl"
    names = ("data", "model", "seeds", "epochs", "extra_epochs", "batch_size", "optimizer")
    settings = {key: getattr(args, key) for key in (*names, "learning_rate", "tune")}
    settings |= {"stream": name, "order": order, "method": method}
    done = read(path)
    for line in done:
        if line["settings"] == settings:
            return line
    args.workdir.mkdir(parents=True, exist_ok=True)
    number = zlib.crc32(json.dumps(settings).encode())
    unfinished = [args.workdir / f"unfinished_{number}_{part}.npz" for part in ("tuning", "cell")]
    tuning, file = unfinished
    chosen, strength = tuned(args, stream, method, tuning) if args.tune else (method, None)
    result = train(args, stream, chosen, args.seeds, file=file)
    line = plain(
        {
            "settings": settings,
            "strength": strength,
            "R": result.R,
            "start": result.start,
            "curve": result.curve,
            "stiffness": result.stiffness,
            "seconds": result.seconds.sum(),
            "compile_seconds": result.compile_seconds,
        }
    )
    write_lines(path, [*done, line])
    for file in unfinished:
        file.unlink(missing_ok=True)
    accuracy = spread(metrics.accuracy(result.R), 100, " %")
    print(f"{name:30} {chosen:30} {accuracy:20} {result.seconds.sum():.1f} s", flush=True)
    return line


def train(
    args: argparse.Namespace, stream: Stream, method: str, seeds: Sequence[int], **options: Any
) -> Result:
    """Learns the stream: the same steps in each task, of as many epochs on average."""
    name, _ = _parsed(method)
    epochs = args.epochs + (0 if name.startswith("dco") else args.extra_epochs)
    steps = int(epochs * np.mean(stream.sizes)) // args.batch_size
    model = read_component(f"model={args.model}")[1](stream.x.shape[2:], stream.outputs)
    return learn(
        model,
        stream,
        method,
        read_component(f"optimizer={args.optimizer}")[1](args.learning_rate),
        steps=max(steps - steps % EVALUATIONS, EVALUATIONS),
        batch_size=args.batch_size,
        seeds=seeds,
        evaluations=EVALUATIONS,
        **options,
    )


def tuned(
    args: argparse.Namespace, stream: Stream, method: str, file: Path
) -> tuple[str, float | None]:
    """The method with the strength that is best on held-out examples, and that strength."""
    name, options = _parsed(method)
    parameter = inspect.signature(METHODS[name]).parameters.get("strength")
    if parameter is None:
        return method, None
    middle = options.pop("strength", parameter.default)
    strengths = [float(f"{factor * middle:.3g}") for factor in GRID]
    seeds, held = [TUNING] * len(GRID), validation(stream, seed=TUNING)
    with warnings.catch_warnings():  # of strengths that are too large, which lose
        warnings.simplefilter("ignore", UserWarning)
        result = train(args, held, method, seeds, strengths=strengths, file=file)
    best = strengths[np.nan_to_num(metrics.accuracy(result.R), nan=-1).argmax()]
    given = ", ".join(f"{k}={v!r}" for k, v in {**options, "strength": best}.items())
    return f"{name}({given})", best


def scores(cells: Sequence[Cell]) -> Scores:
    """Of all seeds and orders."""
    R = np.concatenate([np.array(line["R"], float) for line in cells])
    start = np.concatenate([np.array(line["start"], float) for line in cells])  # null is NaN
    return Scores(
        metrics.accuracy(R),
        metrics.backward_transfer(R),
        metrics.forgetting(R),
        metrics.forward_transfer(R, start),
    )


def table(found: Mapping[str, Sequence[Cell]]) -> str:
    """The scores of each method, the most accurate first, as Markdown."""
    heads = ("method", "accuracy at the end", "backward transfer", "forgetting", "forward transfer")
    rows = [f"| {' | '.join([*heads, 'seconds', 'compiling'])} |", "|---" * 7 + "|"]
    order = sorted(found, key=lambda method: -scores(found[method]).accuracy.mean())
    for method in order:
        cells = found[method]
        chosen = sorted({line["strength"] for line in cells if line["strength"] is not None})
        name = f"{method}{', strength ' * bool(chosen)}{', '.join(map(str, chosen))}"
        values = [
            spread(each, 100, " %") if np.isfinite(each).all() else "" for each in scores(cells)
        ]
        times = [
            f"{sum(line[key] for line in cells):.1f}" for key in ("seconds", "compile_seconds")
        ]
        rows.append(f"| {' | '.join([name, *values, *times])} |")
    return "\n".join([*rows, ""])


def _parsed(method: str) -> tuple[str, dict[str, Any]]:
    """The name and the options of one method."""
    calls = parse(METHODS, method, "method")
    if len(calls) != 1:
        raise ValueError(f"--methods {method!r}: allowed is one method between spaces")
    return calls[0]


if __name__ == "__main__":
    main()
