"""A ranker for a budget of graded queries: `python -m experiments.studies.rank.run --workdir DIR`.

Each way to choose queries asks for the grades of `--rounds` batches, after a start that is the same
for all; a new ranker is trained after each round, and the last checkpoints of its training are the
committee. They are compared by the DCG of the first 4 documents, and by how popular the queries
are that they ask for: the frequency of a query's cluster, over its mean in the pool. DIR gets a
folder with the ledger of each, a table (`rank.md`, `rank.json`) and the curves (`rank.png`). The
same command again goes on where it stopped.
"""

from collections.abc import Sequence

import numpy as np
import optax

from experiments.studies.common import labelling
from jaxdist import active, cli
from jaxdist.data import ranking_lists
from jaxdist.models import mlp
from jaxdist.tasks import ranking
from jaxdist.training import metrics

DEFAULTS = {
    "strategies": [
        "random",
        "ranking(re=None)",
        *(f"ranking(re='{kind}', alpha=0)" for kind in ("disagreement", "total", "votes", "top1")),
        "ranking",
    ],
    **{"seeds": [*range(8)], "start": 10, "batch": 10, "rounds": 8, "steps": 400},
}


def main(argv: Sequence[str] | None = None) -> None:
    """Runs what is not run yet, and writes the table and the picture."""
    parser = labelling.parser("rank", "DCG for a budget of graded queries.", **DEFAULTS)
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        labelling.begin(args)
        dataset = ranking_lists()
        clusters = dataset.train.labels
        pool = active.Pool(dataset, np.zeros(len(clusters), np.int32))
        task = ranking(mlp(dataset.input_shape, 1, widths=(32, 32)), dataset, top=4)
        learner = active.Learner(task, optax.adam(3e-3), args.steps, batch_size=8, checkpoints=4)
        ledgers = labelling.label(args, pool, learner, "dcg", {})
        popular = {name: popularity(lines, clusters) for name, lines in ledgers.items()}
        labelling.report(args.workdir, "rank", ledgers, "dcg", {"popularity": popular})


def popularity(lines: Sequence[metrics.Line], clusters: np.ndarray) -> np.ndarray:
    """How frequent the queries are that were asked for, over the mean of the pool, `[S]`."""
    frequency = np.bincount(clusters)[clusters]
    asked = np.concatenate([line["picked"] for line in lines[1:]], 1)
    return frequency[asked].mean(1) / frequency.mean()


if __name__ == "__main__":
    main()
