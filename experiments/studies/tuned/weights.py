"""Whom MGRAWA's mean trusts: `python -m experiments.studies.tuned.weights --workdir DIR`.

With a strength of 1 and no prox MGRAWA is local SGD but for the weights of its mean. Both learn the
digits at one rate: with workers that are alike, that have few classes each, or of which the last
has noisy gradients or wrong labels. At each sync the weights beta say how many workers count,
1 / sum beta^2. DIR gets a table, its numbers and a figure.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np

from experiments.studies.common import fitting
from experiments.studies.common.trainings import make_judge
from experiments.studies.tuned.trials import configuration, make_train
from jaxdist import cli, files, pictures
from jaxdist.config import build
from jaxdist.reporting import panels
from jaxdist.training import metrics

CONFIG, PERIOD, SYNCS = "small_digits", 32, 19
NOISY = "one noisy worker"
SETTINGS = {
    "8 workers": {},
    "16 workers": {"workers": 16},
    "few classes": {"shards": "dirichlet(alpha=0.1, minimum=32)"},
    NOISY: {},
    "one with wrong labels": {"attack": "label_flip(workers=1)"},
}
RULES = {
    "local SGD": "local_sgd",
    "training norms": "mgrawa(strength=1.0, prox=0.0)",
    "probe norms": "mgrawa(strength=1.0, prox=0.0, norm_source='probe')",
}
SHOWN = {
    "part that counts": "workers that count\n(part of all)",
    "norm of the last": "last worker's gradient\nnorm (medians)",
}


def main(argv: Sequence[str] | None = None) -> None:
    """Trains, and writes the table and the figure."""
    parser = cli.Parser(
        prog="python -m experiments.studies.tuned.weights",
        description="The weights of MGRAWA's mean over time, and what they do to the accuracy.",
    )
    parser.add_argument("--workdir", required=True, type=cli.path, help="folder for the results")
    parser.add_argument("--seeds", type=int, nargs="+", default=[*range(20)], help="a run each")
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        cli.check_seeds(args.seeds)
        cli.start(1)
        args.workdir.mkdir(parents=True, exist_ok=True)
        curves = follow(args.seeds)
        found = {
            row: {name: values.mean(1).tolist() for name, values in of.items()}
            for row, of in curves.items()
        }
        metrics.write_json(args.workdir / "weights.json", found)
        files.write_atomically(args.workdir / "weights.md", text := fitting.table(found))
        draw(curves, args.workdir / "weights.png")
        print(f"\n{text}")


def follow(seeds: Sequence[int]) -> dict[str, dict[str, np.ndarray]]:
    """By setting and rule the last accuracy, `[S, 1]`, and what `trust` says, `[S, SYNCS]`."""
    train, judge = make_train(CONFIG, SYNCS), make_judge(build(configuration(CONFIG, {})).task)

    def one(setting: str, rule: str, seed: int) -> dict[str, np.ndarray]:
        given = SETTINGS[setting] | {"rule": RULES[rule], "period": PERIOD, "steps": PERIOD * SYNCS}
        run, learned = train(given, seed, change=quartered if setting == NOISY else None)
        accuracy, _ = judge(learned.models, run.dataset.test[np.arange(len(run.dataset.test))])
        return {"accuracy": np.asarray(accuracy)[-1:]} | trust(learned.metrics)

    runs = {f"{s}, {r}": [one(s, r, seed) for seed in seeds] for s in SETTINGS for r in RULES}
    return {row: {k: np.array([run[k] for run in of]) for k in of[0]} for row, of in runs.items()}


def quartered(rows: np.ndarray) -> np.ndarray:
    """Batches `[W, steps, B]` in which the last worker has a quarter of its examples four times."""
    return np.concatenate([rows[:-1], rows[-1:, :, ::4].repeat(4, -1)])


def trust(reported: Mapping[str, np.ndarray]) -> dict[str, np.ndarray]:
    """What the weights and norms `[W, P]` of a rule come to; nothing if it has none.

    Example:
        >>> weight, norm = np.array([[0.5, 0.5, 0, 0], [1, 1, 3, 6]])[..., None]
        >>> trust({"weight": weight, "gradient_norm": norm})
        {'part that counts': array([0.5]), 'norm of the last': array([3.])}
    """
    if "weight" not in reported:
        return {}
    weight, norm = (np.asarray(reported[name]) for name in ("weight", "gradient_norm"))
    return {
        "part that counts": 1 / np.square(weight).sum(0) / len(weight),
        "norm of the last": norm[-1] / np.median(norm, 0),
    }


def draw(curves: Mapping[str, Mapping[str, np.ndarray]], path: Path) -> None:
    """Both over the syncs, a column for each setting: median and quartiles of the seeds."""
    weighted, steps = [*RULES][1:], PERIOD * np.arange(1, SYNCS + 1)
    legend = pictures.Legend(weighted, width := pictures.WIDTHS["page"], "median and quartiles")
    with pictures.figure(path, width, 2.8 + legend.height, panels.ENDINGS) as figure:
        grid = figure.subplots(len(SHOWN), len(SETTINGS), sharex=True, sharey="row", squeeze=False)
        for column, setting in zip(grid.T, SETTINGS, strict=True):
            for axes, name in zip(column, SHOWN, strict=True):
                for index, rule in enumerate(weighted):
                    values, style = curves[f"{setting}, {rule}"][name], pictures.style(index)
                    low, middle, high = np.percentile(values, [25, 50, 75], 0)
                    axes.plot(steps, middle, **style)
                    axes.fill_between(steps, low, high, color=style["color"], alpha=0.2, lw=0)
            column[0].set_title(setting, fontsize="medium")
            column[-1].set(xlabel="steps", yscale="log")
        for axes, label in zip(grid[:, 0], SHOWN.values(), strict=True):
            axes.set_ylabel(label)
        legend.draw(figure, grid[0, 0].lines)


if __name__ == "__main__":
    main()
