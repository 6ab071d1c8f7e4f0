"""How flat the minima of tuned methods are: `python -m experiments.studies.tuned.flatness GRID
--workdir DIR`.

What `run` has chosen for the methods of DIR is trained again, with the same seeds. At the ends of
ten parts of each training the mean of the workers is measured: its loss on the training examples,
and the trace of the loss's Hessian in balanced coordinates. As it is smaller where the loss is, it
is compared at equal loss as well. DIR gets `flatness.json` and a figure.
"""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import jax
import numpy as np
from jax import lax

from experiments.studies.tuned.grids import GRIDS
from experiments.studies.tuned.trials import configuration, make_train
from jaxdist import cli, pictures, sharpness
from jaxdist.config import build
from jaxdist.reporting import panels
from jaxdist.tasks import Task
from jaxdist.training import metrics, record

LOSS = 0.05
"""The training loss at which methods are compared, in nats."""
Curves = Mapping[str, np.ndarray]
"""Training loss and trace, `[S, 2, P]`, by method."""


def main(argv: Sequence[str] | None = None) -> None:
    """Trains and measures, and writes the numbers and the figure."""
    parser = cli.Parser(
        prog="python -m experiments.studies.tuned.flatness",
        description="The sharpness of the minima that tuned methods find.",
    )
    parser.add_argument("grid", choices=GRIDS, help="what is compared")
    parser.add_argument("--workdir", required=True, type=cli.path, help="folder of its results")
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        cli.start(1)
        chosen = record.read_json(args.workdir / f"{args.grid}.json")
        if chosen is None:
            raise ValueError(
                f"--workdir={args.workdir}: allowed are folders of "
                f"`experiments.studies.tuned.run {args.grid}`"
            )
        first = next(iter(chosen.values()))
        measure = make_measure(build(configuration(first["asked"]["config"], first["chosen"])).task)
        curves = {row: trajectories(of, measure) for row, of in chosen.items()}
        metrics.write_json(args.workdir / "flatness.json", scores(curves))
        draw(curves, args.workdir / "flatness.png")


def make_measure(task: Task) -> Callable[[Any, Any], tuple[jax.Array, jax.Array]]:
    """Compiles `measure(models, examples)`: loss and trace of the workers' mean, `[P]` each."""

    @jax.jit
    def measure(models, examples):
        def one(model):
            params, state = model
            problem = sharpness.Problem.of_task(task, state)
            given = {"key": jax.random.key(0), "num_samples": 10, "balanced": True}
            data = sharpness.batches(examples, len(examples[0]))
            trace = sharpness.trace(problem, params, data=data, **given).value
            return problem(params, examples), trace

        return lax.map(one, jax.tree.map(lambda x: x.mean(0), models))

    return measure


def trajectories(of: Mapping[str, Any], measure: Callable[..., Any]) -> np.ndarray:
    """Training loss and trace along the trainings of a method, `[S, 2, P]`."""
    train, found = make_train(of["asked"]["config"]), []
    for seed in of["asked"]["seeds"]:
        run, (models, _) = train(of["chosen"], seed)
        found.append(measure(models, run.dataset.train[np.arange(len(run.dataset.train))]))
    return np.array(found)


def scores(curves: Curves) -> dict[str, dict[str, list[float]]]:
    """The trace at the end of each run, and at `LOSS` where all runs of a method come to it."""

    def there(losses: np.ndarray, traces: np.ndarray) -> float:
        order = losses.argsort()
        x, y = np.log(losses[order]), np.log10(traces[order])
        return np.interp(np.log(LOSS), x, y, left=np.nan, right=np.nan)

    found = {}
    for method, of in curves.items():
        found[method] = {"log10 of the trace": np.log10(of[:, 1, -1]).tolist()}
        equal = [there(*each) for each in of]
        if np.isfinite(equal).all():
            found[method]["log10 of the trace at equal loss"] = equal
    return found


def draw(curves: Curves, path: Path) -> None:
    """The trace against the loss, mean and standard deviation over the seeds."""
    legend = pictures.Legend(list(curves), width := pictures.WIDTHS["column"])
    with pictures.figure(path, width, 2.4 + legend.height, panels.ENDINGS) as figure:
        axes = figure.subplots()
        handles = []
        for index, of in enumerate(curves.values()):
            (x, y), (wide, high) = of.mean(0), of.std(0, ddof=1)
            style = pictures.style(index) | {"elinewidth": 0.6}
            handles.append(axes.errorbar(x, y, xerr=wide, yerr=high, **style))
        axes.set(xlabel="training loss (nats)", ylabel="trace of the Hessian (nats)")
        axes.set(xscale="log", yscale="log")
        legend.draw(figure, handles)


if __name__ == "__main__":
    main()
