"""Adversarial training on the digits: `python -m experiments.studies.robustness.run --workdir DIR`.

A small convolutional network learns the bundled digits, or the images of `--data`, by each
objective of `jaxdist.adversarial`, against changes of `--epsilon` in any pixel. Then
`experiments.robustness` attacks all of them. DIR gets its table and picture, and a folder for each
run; the same command again goes on where it stopped, and neither trains nor attacks anything twice.
"""

import argparse
import dataclasses
from collections.abc import Sequence

from jaxdist import cli, recipes
from jaxdist.adversarial import OBJECTIVES
from jaxdist.cli import robustness
from jaxdist.cli.arguments import DATA, POSITIVE, at_least, images, read_data
from jaxdist.config import Config, build, component
from jaxdist.training import train


def main(argv: Sequence[str] | None = None) -> None:
    """Trains what is not there yet, and attacks it."""
    parser = cli.Parser(
        prog="python -m experiments.studies.robustness.run",
        description="Test accuracy under attack after each kind of adversarial training.",
    )
    parser.add_argument("--workdir", required=True, type=cli.path, help="folder for the results")
    parser.add_argument("--data", default="digits", help=DATA)
    parser.add_argument("--seeds", type=int, nargs="+", default=[0], help="a run each")
    parser.add_argument("--epsilon", type=at_least(float, 0, above=True), default=0.1)
    parser.add_argument("--steps", type=POSITIVE, default=400, help="of training")
    parser.add_argument("--smoke", action="store_true", help="a linear model and 3 steps of each")
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        cli.check_seeds(args.seeds)
        cli.start(1)
        images(args.data)  # refuses others before anything is trained
        runs = []
        for objective in OBJECTIVES:
            for seed in args.seeds:
                runs.append(args.workdir / objective / f"seed_{seed}")
                train(build(configuration(objective, seed, args)), runs[-1], progress=False)
    attack = ["--epsilon", str(args.epsilon), "--steps", "3" if args.smoke else "50"]
    folders = [*map(str, runs), "--out", str(args.workdir)]
    robustness.main(["--workdir", *folders, *attack, "--explainers"])


def configuration(objective: str, seed: int, args: argparse.Namespace) -> Config:
    """One worker; an attack takes 10 steps of a quarter of epsilon."""
    attack = {"epsilon": args.epsilon, "step_size": args.epsilon / 4}
    if objective == "standard":
        attack = {}
    tiny = component("model", "mlp", widths=())
    return dataclasses.replace(
        recipes.load("digits", "average_gradients"),
        data=read_data(args.data),
        workers=1,
        batch_size=64,
        steps=3 if args.smoke else args.steps,
        learning_rate=2e-3,
        optimizer=component("optimizer", "adamw", weight_decay=0.0),
        model=tiny if args.smoke else component("model", "cnn"),
        objective=component("objective", objective, **attack),
        seed=seed,
    )


if __name__ == "__main__":
    main()
