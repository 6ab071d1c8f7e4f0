"""The protocol of ConFER, on digits: `python -m experiments.studies.continual.confer`.

Eight digits come two by two, and every method is asked in each of three ways: for the class within
a known task, for the class among all, and for the first or the second of an unknown task. What is
measured stands beside chance and beside what a constant answer gets, since a model that has
forgotten all may do no better, and look as if it did. It is their protocol alone: their data are
faces, which need a licence.

DIR gets `confer.md`, `confer.json` and the cells, from which the same command goes on.
"""

from collections.abc import Sequence

import numpy as np

from experiments.studies.continual import frame, run
from jaxdist import cli
from jaxdist.cli.arguments import POSITIVE
from jaxdist.continual import Stream, metrics, split
from jaxdist.data import digits
from jaxdist.reporting.seeds import spread

SCENARIOS = {"task": "of a known task", "class": "among all", "domain": "of an unknown task"}
METHODS = ["sgd", "joint", "ewc", "si", "lwf", "er", "dgr", "lgr"]
OPTIONS = {"tasks": 4, "classes": tuple(range(8))}


def main(argv: Sequence[str] | None = None) -> None:
    """Learns what is not learned yet, and writes the table."""
    parser = frame.parser("confer", __doc__, seeds=[0, 1, 2], methods=METHODS, epochs=220)
    parser.add_argument("--methods", nargs="+", metavar="METHOD")
    parser.add_argument("--epochs", type=POSITIVE, help="of each task; 220 are 2,000 steps")
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        frame.begin(args, seeds=[0], methods=["sgd", "er"], epochs=2)
        options = ", ".join(f"{name}={value}" for name, value in OPTIONS.items())
        streams = {name: f"split(scenario='{name}', {options})" for name in SCENARIOS}
        settings = {"workdir": [args.workdir], "epochs": [args.epochs], "seeds": args.seeds}
        settings |= {"streams": streams.values(), "methods": args.methods}
        settings |= {"optimizer": ["adamw(weight_decay=0.0)"], "learning_rate": [1e-4]}
        words = [word for name, of in settings.items() for word in (f"--{name}", *map(str, of))]
        found, rows, every = run.compare(run.arguments(words)), [], {}
        for scenario, asked in SCENARIOS.items():
            chance, constant = baselines(split(digits(), scenario=scenario, **OPTIONS))
            for method, (cell,) in found[streams[scenario]].items():
                R = every[f"{scenario}, {method}"] = np.array(cell["R"])
                scores = metrics.accuracy(R), metrics.forgetting(R, best="first")
                cells = *(spread(score, 100, " %") for score in scores), f"{100 * chance:.1f} %"
                rows.append((asked, method, *cells, f"{100 * constant:.1f} %"))
        heads = "class", "method", "accuracy", "forgetting", "chance", "a constant answer"
        frame.report(args, "confer", heads, rows, every)


def baselines(stream: Stream) -> tuple[float, float]:
    """The accuracy of chance, and that of the best answer that is always the same."""
    after = stream.masks[-1]
    shares = np.stack(
        [
            np.bincount(y[:size], minlength=stream.outputs) / size
            for y, size in zip(stream.test_y, stream.test_sizes, strict=True)
        ]
    )
    known = (after.sum(0) == 1).all()  # each task has outputs of its own
    constant = shares.max(1).mean() if known else shares.mean(0).max()
    return float((1 / after.sum(1)).mean()), float(constant)


if __name__ == "__main__":
    main()
