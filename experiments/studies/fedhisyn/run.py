"""Accuracy against what is sent: `python -m experiments.studies.fedhisyn.run --workdir DIR`.

100 clients of Fashion-MNIST, the slowest of which takes 10 times as long as the fastest, learn a
small network by FedHiSyn and by what it is compared with, until its test accuracy is `--target`, or
until they have sent the server `--uploads` models. DIR gets a folder for each run, `fedhisyn.md`
with what was sent until then, and a figure; the same command again goes on where it stopped.
"""

import dataclasses
import itertools
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from experiments.studies.common import trials
from jaxdist import cli, pictures
from jaxdist.cli.arguments import at_least
from jaxdist.config import Clock, Config, Federated, read_component
from jaxdist.recipes import base
from jaxdist.reporting.seeds import band

SPLITS = ("dirichlet_quantity(alpha=0.3, minimum=10)", "iid")
COHORTS = (10, 50)
TIERS = 5
ALGORITHMS = {
    "FedHiSyn": "fedhisyn(classes=5)",
    "TFedAvg": "tfedavg",
    "TAFedAvg": "tafedavg",
    "FedAT": f"fedat(tiers={TIERS})",
    "FedAvg": "fedavg",
    "FedProx": "fedprox(mu=0.01)",
    "SCAFFOLD": "scaffold",
}
COLUMNS = {
    "uploads": "to the server",
    "sends": "between devices",
    "virtual_seconds": "virtual seconds",
}


def main(argv: Sequence[str] | None = None) -> None:
    """Trains what is not trained yet, and writes the table and the figure."""
    parser = trials.parser(
        "fedhisyn",
        "What clients of different speeds send until a network has an accuracy.",
        target=0.8,
    )
    parser.add_argument(
        "--uploads", type=at_least(int, 50, multiple=50), default=600, help="that end it otherwise"
    )
    parser.add_argument("--splits", nargs="+", default=SPLITS, help="partitions, as 'iid'")
    parser.add_argument(
        "--cohorts", type=at_least(int, TIERS, multiple=TIERS), nargs="+", default=COHORTS
    )
    parser.add_argument("--algorithms", nargs="+", default=[*ALGORITHMS], choices=ALGORITHMS)
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        runs = trials.Trials(args)
        for split, cohort, name in itertools.product(args.splits, args.cohorts, args.algorithms):
            setting = f"{split.partition('(')[0]}, {cohort} of 100"
            config = configuration(name, split, cohort, args.uploads)
            runs.train(setting, name, config, f"{split}/{cohort}/{name}")
        runs.write("fedhisyn", trials.table(runs.rows, COLUMNS))
        draw(runs.logs, args.workdir / "fedhisyn.png")


def configuration(name: str, split: str, cohort: int, uploads: int) -> Config:
    """A run that ends when clients have sent so many models to the server."""
    replies = {"TAFedAvg": 1, "FedAT": cohort // TIERS}.get(name, cohort)  # of a round
    parts = read_component(f"algorithm={ALGORITHMS[name]}"), read_component(f"partition={split}")
    return dataclasses.replace(
        base.federated_fashion_mnist("fedavg"),
        **dict(parts),
        federated=Federated(clients=100, cohort=cohort),
        clock=Clock(step_seconds=1.0, spread=10.0),
        steps=uploads // replies,
        eval_every=cohort // replies,
        log_every=cohort // replies,
    )


def draw(logs: trials.Logs, path: Path) -> None:
    """The accuracy by what was sent to the server, and by all that was sent."""
    labels = {"uploads": "models sent to the server", "sent": "models sent, also between devices"}
    names = list(next(iter(logs.values())))
    legend = pictures.Legend(names, width := pictures.WIDTHS["page"])
    with pictures.figure(path, width, 3.4 + legend.height) as figure:
        axes = figure.subplots(2, len(logs), squeeze=False, sharey=True)
        for column, (setting, of) in enumerate(logs.items()):
            axes[0, column].set_title(setting)
            for row, (across, label) in enumerate(labels.items()):
                axes[row, column].set_xlabel(label)
                for name, runs in of.items():
                    lines = [[_with_all(line) for line in run] for run in runs]
                    curve = band(lines, "test_accuracy", across)
                    assert curve is not None
                    style = pictures.style([*ALGORITHMS].index(name))
                    axes[row, column].plot(curve.x, 100 * curve.mean, **style)
        for row in axes:
            row[0].set_ylabel("test accuracy (%)")
        legend.draw(figure, axes[0, 0].lines)


def _with_all(line: dict[str, Any]) -> dict[str, Any]:
    return line | {"sent": line["uploads"] + line.get("sends", 0)}


if __name__ == "__main__":
    main()
