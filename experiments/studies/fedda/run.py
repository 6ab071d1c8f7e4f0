"""FedDA and other momenta: `python -m experiments.studies.fedda.run --workdir DIR`.

100 clients of Fashion-MNIST (`--config federated_fashion_mnist_dirichlet`), 10 of them in a round,
learn a small network for `--rounds` by FedDA and by what else brings momentum, Adam or Adagrad into
federated rounds. Each has that of `--rates` which is the best on a tenth of the clients' examples,
which are held out for it. It is the server's where the server is adaptive, else the clients'. FedDA
is run with and without the full batches at its end. DIR gets a folder for each run, a table of the
accuracy, and a figure; the same command again goes on where it stopped.
"""

import dataclasses
from collections.abc import Mapping, Sequence

from experiments.studies.common import trials
from jaxdist import cli, recipes
from jaxdist.cli.arguments import at_least
from jaxdist.config import Config, component
from jaxdist.reporting.seeds import Lines, spread
from jaxdist.training.plots import lines_with, series

BASES = {
    "SGD with momentum": {
        "FedDA": "fedda(base='sgdm')",
        "FedAvg, momentum": "fedavg(momentum=0.9)",
        "Mime": "mime",
        "MimeLite": "mimelite",
    },
    "Adam": {"FedDA": "fedda(base='adam')", "FedAdam": "fedadam"},
    "Adagrad": {"FedDA": "fedda(base='adagrad')", "FedAdagrad": "fedadagrad"},
}
WITHOUT = "FedDA without full batches"


def main(argv: Sequence[str] | None = None) -> None:
    """Trains what is not trained yet, and writes the table and the figure."""
    parser = trials.parser(
        "fedda", "Test accuracy of FedDA, a reconstruction, and of others with momentum."
    )
    parser.add_argument("--rounds", type=at_least(int, 20, multiple=20), default=100)
    parser.add_argument(
        "--rates",
        type=at_least(float, 0, above=True),
        nargs="+",
        default=[0.001, 0.003, 0.01, 0.03, 0.1, 0.3],
        help="of which each algorithm gets its best",
    )
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        runs, rates = trials.Trials(args), {}
        for base, algorithms in BASES.items():
            for name, algorithm in algorithms.items():
                tried = {
                    f"{rate:g}": configuration(algorithm, rate, args.rounds) for rate in args.rates
                }
                rate = runs.best(tried, algorithm, lambda summary, lines: at_the_end(lines))
                config, folder = tried[rate], f"{algorithm}/{rate}"
                runs.train(base, name, config, folder)
                rates[base, name] = rate
                if name == "FedDA":
                    never = dataclasses.replace(config.algorithm, full_batch_from=args.rounds)
                    config = dataclasses.replace(config, algorithm=never)
                    runs.train(base, WITHOUT, config, f"{folder}/without")
                    rates[base, WITHOUT] = rate
        runs.write("fedda", table(runs.logs, rates))
        trials.draw(runs.logs, "step", "rounds", args.workdir / "fedda.png")


def configuration(algorithm: str, rate: float, rounds: int) -> Config:
    """A run with that rate."""
    config = recipes.load("federated_fashion_mnist_dirichlet", algorithm=algorithm)
    config = dataclasses.replace(config, steps=rounds, eval_every=2)
    if algorithm in ("fedadam", "fedadagrad"):
        server = dataclasses.replace(config.algorithm, server_rate=rate)
        return dataclasses.replace(config, algorithm=server)
    if algorithm.startswith("mime"):  # whose momentum is that of the clients' optimizer
        momentum = component("optimizer", "sgd", momentum=0.9)
        config = dataclasses.replace(config, optimizer=momentum)
    return dataclasses.replace(config, learning_rate=rate)


def at_the_end(lines: Lines) -> float:
    """The mean test accuracy in the last tenth of the rounds, in which FedDA has full batches."""
    steps, accuracy = series(lines_with(lines, "test_accuracy"), "test_accuracy")
    return float(accuracy[steps > 0.9 * steps[-1]].mean())


def table(logs: trials.Logs, rates: Mapping[tuple[str, str], str]) -> str:
    """The accuracy at the end, mean +- deviation over the seeds, as Markdown."""
    rows = [
        "| base | algorithm | rate | test accuracy, last tenth of the rounds |",
        "|---" * 4 + "|",
    ]
    for base, of in logs.items():
        for name, runs in of.items():
            accuracy = spread([at_the_end(run) for run in runs], 100, " %")
            rows.append(f"| {base} | {name} | {rates[base, name]} | {accuracy} |")
    return "\n".join([*rows, ""])


if __name__ == "__main__":
    main()
