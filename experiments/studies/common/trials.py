"""What studies of many runs share: those of a grid, a table of what it took, and their curves.

Each study is one process, with a folder for each run; the same command again goes on where it
stopped.
"""

import argparse
import dataclasses
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from jaxdist import cli, files, pictures
from jaxdist.config import Config, build
from jaxdist.data import ArraySource
from jaxdist.federated import Rounds
from jaxdist.reporting.seeds import Lines, band, spread
from jaxdist.training import Run, metrics, record, train

Rows = Mapping[str, Mapping[str, Sequence[Mapping[str, Any]]]]
"""What became of the runs: by setting, by algorithm, one for each seed."""
Logs = Mapping[str, Mapping[str, Sequence[Lines]]]
"""The lines of their logs, likewise."""

KEPT = ("steps", "test_accuracy", "uploads", "sends", "virtual_seconds", "until")


def parser(study: str, description: str, target: float | None = None) -> cli.Parser:
    """The command line of a study, with the arguments that all have.

    Args:
        study: its name.
        description: what it answers.
        target: the test accuracy that ends a run unless another is given; None: none does.
    """
    made = cli.Parser(prog=f"python -m experiments.studies.{study}.run", description=description)
    made.add_argument("--workdir", required=True, type=cli.path, help="folder for the results")
    made.add_argument("--data", help="folder of Fashion-MNIST's IDX files, if not Debian's")
    made.add_argument("--seeds", type=int, nargs="+", default=[0], help="a run each")
    if target is not None:
        told = "test accuracy that ends a run"
        made.add_argument("--target", type=float, default=target, help=told)
    return made


class Trials:
    """Trains the runs of a study that are not trained yet.

    Args:
        args: what `parser` has read.

    Attributes:
        rows: what became of them.
        logs: the lines of their logs.

    Raises:
        ValueError: if the seeds are wrong, or JAX finds no device.
    """

    def __init__(self, args: argparse.Namespace):
        cli.check_seeds(args.seeds)
        cli.start(1)
        self._args = args
        self.rows: dict[str, dict[str, list[dict[str, Any]]]] = {}
        self.logs: dict[str, dict[str, list[Lines]]] = {}

    def train(
        self,
        setting: str,
        name: str,
        config: Config,
        folder: str,
        also: Callable[[Run, Lines], Mapping[str, Any]] = lambda run, lines: {},
    ) -> None:
        """Adds a configuration, with each seed.

        Args:
            setting: what the algorithms have in common, a panel of the figure.
            name: of the algorithm.
            config: its seed, and where its data are, are replaced.
            folder: of its runs, below the workdir.
            also: what else the row has, of the run and the lines of its log.
        """
        for seed in self._args.seeds:
            run, summary, lines = self.run(config, f"{folder}/seed_{seed}", seed)
            row = {key: summary[key] for key in KEPT if key in summary}
            row |= also(run, lines)
            print(f"{setting:24} {name:20} {seed} {row}", flush=True)
            self.rows.setdefault(setting, {}).setdefault(name, []).append(row)
            self.logs.setdefault(setting, {}).setdefault(name, []).append(lines)

    def best(
        self,
        configs: Mapping[str, Config],
        folder: str,
        score: Callable[[Mapping[str, Any], Lines], Any],
    ) -> str:
        """The name of the best configuration on validation data, with the first seed.

        Args:
            configs: what to choose from.
            folder: of their runs, below the workdir.
            score: of a run, from its summary and the lines of its log; the largest is the best.
        """
        found = {}
        for name, config in configs.items():
            path, seed = f"{folder}/{name}/validation", self._args.seeds[0]
            _, summary, lines = self.run(config, path, seed, change=validated)
            found[name] = score(summary, lines)
        print(f"{folder:24} {found}", flush=True)
        return max(found, key=lambda name: found[name])

    def run(
        self,
        config: Config,
        folder: str,
        seed: int,
        change: Callable[[Run], Run] = lambda run: run,
    ) -> tuple[Run, dict[str, Any], Lines]:
        """One run, its summary and the lines of its log, without a row."""
        config = dataclasses.replace(config, seed=seed)
        if "target" in self._args:
            config = dataclasses.replace(config, until=str(self._args.target))
        if self._args.data:
            if "path" not in config.data.options():
                raise ValueError(
                    f"--data={self._args.data}: allowed is none, as {config.data.factory!r} has no "
                    f"folder"
                )
            data = dataclasses.replace(config.data, path=self._args.data)
            config = dataclasses.replace(config, data=data)
        path = self._args.workdir / folder
        summary = train(run := change(build(config)), path, progress=False, stop_if_diverged=False)
        return run, summary, metrics.read(path / record.METRICS)

    def write(self, study: str, text: str) -> None:
        """Writes the rows as `<study>.json` and the table as `<study>.md`, and prints it."""
        metrics.write_json(self._args.workdir / f"{study}.json", self.rows)
        files.write_atomically(self._args.workdir / f"{study}.md", text)
        print(f"\n{text}")


def validated(run: Run) -> Run:
    """The run without a tenth of each worker's or client's examples, which are its test part."""
    of_clients = isinstance(run.way, Rounds)
    parts, tenth = run.way.parts if of_clients else run.shards, np.s_[::10]
    held = np.concatenate([part[tenth] for part in parts])
    left = [np.delete(part, tenth) for part in parts]
    rest = {"way": dataclasses.replace(run.way, parts=left)} if of_clients else {"shards": left}
    dataset = dataclasses.replace(run.dataset, test=ArraySource(*run.dataset.train[held]))
    return dataclasses.replace(run, dataset=dataset, **rest)


def table(found: Rows, columns: Mapping[str, str], what: str = "clients") -> str:
    """What it took to reach the accuracy, mean +- deviation over the seeds, as Markdown.

    Args:
        found: the rows.
        columns: what they are called, by their key; one that a row lacks is 0.
        what: what the settings are.

    Example:
        >>> rows = [{"steps": 20, "until": "0.8"}, {"steps": 50, "test_accuracy": 0.7}]
        >>> print(table({"IID": {"FedAvg": rows}}, {"steps": "rounds"}), end="")
        | clients | algorithm | rounds |
        |---|---|---|
        | IID | FedAvg | 20 not reached by 1 of 2 (70 %) |
    """
    lines = [f"| {what} | algorithm | {' | '.join(columns.values())} |"]
    lines.append("|---" * (2 + len(columns)) + "|")
    for setting, of in found.items():
        for name, runs in of.items():
            there = [run for run in runs if "until" in run]
            cells = [spread([run.get(key, 0) for run in there]) if there else "" for key in columns]
            if len(there) < len(runs):
                best = spread([run["test_accuracy"] for run in runs if run not in there], 100, " %")
                cells[0] += f" not reached by {len(runs) - len(there)} of {len(runs)} ({best})"
            lines.append(f"| {setting} | {name} | {' | '.join(cell.strip() for cell in cells)} |")
    return "\n".join([*lines, ""])


def draw(logs: Logs, across: str, label: str, path: Path) -> None:
    """The test accuracy, mean and deviation over the seeds, in a panel for each setting.

    Args:
        logs: the lines.
        across: what it is drawn against, "step" for the rounds.
        label: what that is called.
        path: the picture.
    """
    names = [*dict.fromkeys(name for of in logs.values() for name in of)]
    legend = pictures.Legend(names, width := pictures.WIDTHS["page"])
    rows, curves = -(-len(logs) // 3), {}
    with pictures.figure(path, width, 1.7 * rows + legend.height) as figure:
        axes = figure.subplots(rows, min(3, len(logs)), squeeze=False, sharey=True)
        for panel, (setting, of) in zip(axes.flat, logs.items(), strict=False):
            panel.set_title(setting)
            panel.set_xlabel(label)
            for name, runs in of.items():
                curve = band(runs, "test_accuracy", across)
                assert curve is not None
                style = pictures.style(names.index(name))
                (curves[name],) = panel.plot(curve.x, 100 * curve.mean, **style)
                if curve.range is not None:
                    low, high = (100 * edge for edge in curve.range)
                    panel.fill_between(curve.x, low, high, color=style["color"], alpha=0.15, lw=0)
        for row in axes:
            row[0].set_ylabel("test accuracy (%)")
        legend.draw(figure, [curves[name] for name in names])
