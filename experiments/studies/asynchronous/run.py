"""Who waits for slow clients: `python -m experiments.studies.asynchronous.run --workdir DIR`.

100 clients of Fashion-MNIST, 50 of which are at work at any time, learn a small network by FedAvg,
which waits for all 50, and by FedBuff, which takes what has come when 10 have replied, until its
test accuracy is `--target`. How long a client takes is drawn from a log-normal distribution of each
`--sigmas` for every visit, and clients differ by each factor of `--spreads` besides. DIR gets a
folder for each run, a table of the virtual seconds, and a figure; the same command again goes on
where it stopped.
"""

import dataclasses
import itertools
from collections.abc import Sequence

import numpy as np

from experiments.studies.common import trials
from jaxdist import cli
from jaxdist.cli.arguments import at_least
from jaxdist.config import Clock, Config, Federated, read_component
from jaxdist.federated import Rounds
from jaxdist.recipes import base
from jaxdist.reporting.seeds import Lines
from jaxdist.training import Run

ALGORITHMS = {"FedAvg": "fedavg", "FedBuff": "fedbuff(size=10)"}
COHORT, SIZE = 50, 10
COLUMNS = {
    "virtual_seconds": "virtual seconds",
    "uploads": "replies",
    "client_steps": "clients' steps",
    "staleness": "staleness, rounds",
}


def main(argv: Sequence[str] | None = None) -> None:
    """Trains what is not trained yet, and writes the table and the figure."""
    parser = trials.parser(
        "asynchronous",
        "Virtual seconds to an accuracy, of a server that waits and one that does not.",
        target=0.8,
    )
    parser.add_argument(
        "--uploads", type=at_least(int, 50, multiple=50), default=2500, help="that end it otherwise"
    )
    least = lambda low: at_least(float, low)
    parser.add_argument("--sigmas", type=least(0), nargs="+", default=[0.0, 0.5, 1.0])
    parser.add_argument("--spreads", type=least(1), nargs="+", default=[1.0, 10.0])
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        runs = trials.Trials(args)
        for factor, sigma, name in itertools.product(args.spreads, args.sigmas, ALGORITHMS):
            config = configuration(name, args.uploads, Clock(1.0, sigma=sigma, spread=factor))
            setting, folder = f"spread {factor:g}, sigma {sigma:g}", f"{factor:g}/{sigma:g}/{name}"
            runs.train(setting, name, config, folder, spent)
        runs.write("asynchronous", trials.table(runs.rows, COLUMNS))
        picture = args.workdir / "asynchronous.png"
        trials.draw(runs.logs, "virtual_seconds", "virtual seconds", picture)


def configuration(name: str, uploads: int, clock: Clock) -> Config:
    """A run that ends when clients have sent so many models."""
    replies = {"FedBuff": SIZE}.get(name, COHORT)  # of a round
    return dataclasses.replace(
        base.federated_fashion_mnist("fedavg"),
        **dict([read_component(f"algorithm={ALGORITHMS[name]}")]),
        federated=Federated(clients=100, cohort=COHORT),
        clock=clock,
        steps=uploads // replies,
        eval_every=COHORT // replies,
        log_every=COHORT // replies,
    )


def spent(run: Run, lines: Lines) -> dict[str, float]:
    """The mean staleness of the replies that it took, and the local steps of their clients."""
    assert isinstance(run.way, Rounds)
    plan = run.way.plan(run)
    visits = [plan.visits(number) for number in range(lines[-1]["step"])]
    staleness = float(np.concatenate([of.staleness for of in visits]).mean())
    steps = int(plan.local_steps[np.concatenate([of.client for of in visits])].sum())
    return {"staleness": staleness, "client_steps": steps}


if __name__ == "__main__":
    main()
