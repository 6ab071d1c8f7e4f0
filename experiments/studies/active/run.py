"""Accuracy for a budget of labels: `python -m experiments.studies.active.run --workdir DIR`.

Each strategy of `jaxdist.active` asks for the labels of `--rounds` batches, after a start that is
the same for all; a new network is trained after each round, and all seeds go at once. With
`--classes` only these are to be learned, and all other examples of the pool are strangers, which
cost as much and teach nothing. DIR gets a folder with the ledger of each strategy, a table
(`active.md`, `active.json`) and the curves (`active.png`). The same command again goes on where it
stopped, also with more rounds or strategies.
"""

from collections.abc import Sequence

import numpy as np
import optax

from experiments.studies.active.data import OWN
from experiments.studies.common import labelling
from jaxdist import active, cli
from jaxdist.config import read_component
from jaxdist.tasks import classification

DEFAULTS = {
    "strategies": [
        *("random", "entropy", "margin", "core_set", "badge", "noise_stability"),
        "noise_stability(per='model')",
    ],
    **{"seeds": [*range(10)], "start": 20, "batch": 20, "rounds": 9, "steps": 500},
}


def main(argv: Sequence[str] | None = None) -> None:
    """Runs what is not run yet, and writes the table and the picture."""
    parser = labelling.parser(
        "active", "Accuracy for a budget of labels, by the strategy that asks for them.", **DEFAULTS
    )
    parser.add_argument(
        "--data", default="digits", help=f"{', '.join(OWN)}, \"idx(path='FOLDER')\", ..."
    )
    parser.add_argument("--classes", type=int, nargs="+", help="to learn; all others are strangers")
    parser.add_argument("--model", default="mlp(widths=(128,))", help="a model of the data")
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        labelling.begin(args)
        data = OWN.get(args.data) or read_component(f"data={args.data}")[1]
        _, model = read_component(f"model={args.model}")
        pool = active.pool_of(data(), args.classes)
        network = model(pool.dataset.input_shape, pool.dataset.num_classes)
        task = classification(network, pool.dataset)
        learner = active.Learner(task, optax.adam(1e-3), args.steps)
        given = {name: getattr(args, name) for name in ("data", "classes", "model")}
        ledgers = labelling.label(args, pool, learner, "accuracy", given)
        strangers = {name: np.array(lines[-1]["strangers"]) for name, lines in ledgers.items()}
        also = {"strangers": strangers} if args.classes else None
        labelling.report(args.workdir, "active", ledgers, "accuracy", also, 100, " %")


if __name__ == "__main__":
    main()
