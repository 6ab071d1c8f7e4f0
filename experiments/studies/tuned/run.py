"""Methods with the same budget of tuning: `python -m experiments.studies.tuned.run GRID
--workdir DIR`.

Each method of a grid is tried with as many settings as any other, with seeds of their own, on a
tenth of the training examples that is held out for it. The best one is trained on all of them with
each of `--seeds`, and judged by the test examples. With `--config` the same methods learn something
larger, in ordinary runs on all devices. DIR gets a table, its numbers and a figure; the same
command again goes on where it stopped.
"""

import argparse
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from experiments.studies.tuned.grids import GRIDS, Given
from experiments.studies.tuned.trials import Tested, Trial, by_trainer, in_memory, shown
from jaxdist import cli, files
from jaxdist.names import lookup
from jaxdist.reporting import panels
from jaxdist.reporting.seeds import spread
from jaxdist.training import metrics, record

TUNING = (1000, 1001, 1002)
"""The seeds that settings are chosen with."""


def main(argv: Sequence[str] | None = None) -> None:
    """Trains what is not trained yet, and writes the table and the figure."""
    parser = arguments("run", "Compares methods that all get the same budget of tuning.")
    parser.add_argument("grid", choices=GRIDS, help="what is compared")
    parser.add_argument("--settings", nargs="+", help="some of the grid's; all by default")
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        grid, file = GRIDS[args.grid], args.workdir / f"{args.grid}.json"
        settings = {s: lookup(grid.alike, s, "setting") for s in args.settings or grid.alike}
        trial, data = begin(args, grid.config)
        found = record.read_json(file) or {}
        for setting, alike in settings.items():
            for method, given in grid.methods.items():
                row, tried = f"{setting}, {method}", [data | alike | each for each in given]
                asked = {"config": args.config or grid.config, "tried": tried, "seeds": args.seeds}
                if found.get(row, {}).get("asked") == asked:
                    continue
                found[row] = compare(trial, tried, args.seeds, grid.watched) | {"asked": asked}
                metrics.write_json(file, found)
                accuracy = spread(found[row]["accuracy"], 100, " %")
                print(f"{row}: {accuracy} with {shown(found[row]['chosen'])}", flush=True)
        files.write_atomically(args.workdir / f"{args.grid}.md", text := table(found))
        panels.dots(accuracies(found), args.workdir / f"{args.grid}.png", "test accuracy (%)")
        print(f"\n{text}")


def arguments(command: str, description: str) -> cli.Parser:
    """The flags of a comparison."""
    prog = f"python -m experiments.studies.tuned.{command}"
    parser = cli.Parser(prog=prog, description=description)
    parser.add_argument("--workdir", required=True, type=cli.path, help="folder for the results")
    parser.add_argument("--config", help="in place of the grid's own, as cifar10 or imagenet")
    parser.add_argument("--data", help="in place of the configuration's, as \"idx(path='FOLDER')\"")
    parser.add_argument("--seeds", type=int, nargs="+", default=[*range(20)], help="a run each")
    return parser


def begin(args: argparse.Namespace, own: str, points: int = 10) -> tuple[Trial, dict[str, str]]:
    """Starts JAX; gives the trials, of `--config` or else of `own`, and the data of `--data`."""
    cli.check_seeds([*args.seeds, *TUNING])
    cli.start(1)
    args.workdir.mkdir(parents=True, exist_ok=True)
    trial = by_trainer(args.config, args.workdir, points) if args.config else in_memory(own, points)
    return trial, {"data": args.data} if args.data else {}


def compare(
    trial: Trial, tried: Sequence[Given], seeds: Sequence[int], watched: Mapping[str, int]
) -> dict[str, Any]:
    """The measures of the best setting, a number for each seed, and what it is."""

    def held_out(given: Given) -> tuple[float, float]:
        """The accuracy at the end; that over the run decides between equals."""
        runs = [np.nan_to_num(trial(given, seed, True).mean) for seed in TUNING]
        return round(np.mean([of[-1] for of in runs]), 5), np.mean([of.mean() for of in runs])

    best = max(tried, key=held_out) if len(tried) > 1 else tried[0]
    runs = [measures(trial(best, seed), watched) for seed in seeds]
    return {name: [float(of[name]) for of in runs] for name in runs[0]} | {"chosen": best}


def measures(tested: Tested, watched: Mapping[str, int]) -> dict[str, float]:
    """The accuracy at the end, and means over the run: where rates fall to 0, workers end alike."""
    return {
        "accuracy": tested.mean[-1],
        "over the run": tested.mean.mean(),
        "worst worker": tested.workers.min(0).mean(),
    } | {name: tested.workers[worker].mean() for name, worker in watched.items()}


def accuracies(found: Mapping[str, Mapping[str, Any]]) -> dict[str, dict[str, list[float]]]:
    """In percent, by method and setting."""
    of: dict[str, dict[str, list[float]]] = {}
    for row, measured in found.items():
        setting, _, method = row.partition(", ")
        of.setdefault(method, {})[setting] = [100 * each for each in measured["accuracy"]]
    return of


def table(found: Mapping[str, Mapping[str, Any]]) -> str:
    """The measures, mean +- deviation over the seeds, and what was chosen, as Markdown."""
    names = [name for name, of in next(iter(found.values())).items() if isinstance(of, list)]
    rows = [["", *names, "chosen"], ["---"] * (2 + len(names))]
    for row, of in found.items():
        cells = [spread(of[name], 100, " %") for name in names]
        rows.append([row, *cells, f"`{shown(of['chosen'])}`"])
    return "\n".join([*(f"| {' | '.join(row)} |" for row in rows), ""])


if __name__ == "__main__":
    main()
