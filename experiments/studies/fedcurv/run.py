"""Rounds to an accuracy: `python -m experiments.studies.fedcurv.run --workdir DIR`.

100 clients with about two classes of Fashion-MNIST each (`--config federated_fashion_mnist`), 10 of
them in a round, learn a small network until its test accuracy is `--target`, or for `--rounds`.
Each passes over its examples E times in a round, for each E of `--epochs`. FedProx's mu and
FedCurv's lam are those of `--strengths` with which the accuracy is reached first on a tenth of the
clients' examples, which are held out for that; each E has its own. DIR gets a folder for each run,
a table of the rounds, and a figure; the same command again goes on where it stopped.
"""

import dataclasses
import itertools
from collections.abc import Sequence

from experiments.studies.common import trials
from jaxdist import cli, recipes
from jaxdist.cli.arguments import POSITIVE, at_least
from jaxdist.config import Config

STRENGTHS = {"fedprox": "mu", "fedcurv": "lam"}
"""What is tuned of an algorithm."""


def main(argv: Sequence[str] | None = None) -> None:
    """Trains what is not trained yet, and writes the table and the figure."""
    parser = trials.parser(
        "fedcurv",
        "Rounds until a network has an accuracy, of clients that train little or much in a round.",
        target=0.75,
    )
    parser.add_argument("--rounds", type=POSITIVE, default=60, help="that end a run otherwise")
    parser.add_argument("--epochs", type=POSITIVE, nargs="+", default=[1, 5, 20])
    parser.add_argument(
        "--strengths",
        type=at_least(float, 0, above=True),
        nargs="+",
        default=[0.01, 0.1, 1.0, 10.0],
        help="of which FedProx's mu and FedCurv's lam get their best",
    )
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        runs, chosen = trials.Trials(args), []
        for epochs, algorithm in itertools.product(args.epochs, ("fedavg", *STRENGTHS)):
            config = configuration(algorithm, epochs, args.rounds)
            setting, folder = f"E = {epochs}", f"{epochs}/{algorithm}"
            if (name := STRENGTHS.get(algorithm)) is not None:
                tried = {f"{value:g}": _with(config, name, value) for value in args.strengths}
                best = runs.best(tried, folder, _first)
                config, folder = tried[best], f"{folder}/{best}"
                chosen.append(f"* {setting}, {algorithm}: {name} = {best}\n")
            runs.train(setting, algorithm, config, folder)
        table = trials.table(runs.rows, {"steps": "rounds"}, "passes in a round")
        runs.write("fedcurv", f"{table}\n{''.join(chosen)}")
        trials.draw(runs.logs, "step", "rounds", args.workdir / "fedcurv.png")


def configuration(algorithm: str, epochs: int, rounds: int) -> Config:
    """A run whose clients pass over their examples so often; evaluated after every round."""
    config = recipes.load("federated_fashion_mnist", algorithm=algorithm)
    federated = dataclasses.replace(config.federated, local_epochs=epochs)
    return dataclasses.replace(config, federated=federated, steps=rounds, eval_every=1)


def _with(config: Config, name: str, value: float) -> Config:
    algorithm = dataclasses.replace(config.algorithm, **{name: value})
    return dataclasses.replace(config, algorithm=algorithm)


def _first(summary, lines) -> tuple[int, float]:
    """The fewest rounds are the best, and where all are taken the accuracy at their end."""
    return -summary["steps"], summary["test_accuracy"]


if __name__ == "__main__":
    main()
