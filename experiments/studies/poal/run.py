"""Which examples to label among strangers: `python -m experiments.studies.poal.run --workdir DIR`.

Only some classes of a pool are to be learned, by a logistic regression; an example of any other
costs a label and teaches nothing. Strategies for such pools (`poal`, `product`, `mahalanobis`) are
compared with those that know of no strangers, and with `ideal`, which knows all of them. DIR gets a
folder for each pool, with the ledgers, a table (`poal.md`, `poal.json`) and the curves
(`poal.png`), and `plane.png`: the two aims of `poal`, the front, and what was chosen. The same
command again goes on where it stopped.
"""

import argparse
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
import optax

from experiments.studies.common import labelling
from jaxdist import active, cli, pictures
from jaxdist.active import gaussians, pareto, scores
from jaxdist.data import Dataset, digits, gaussian_classes
from jaxdist.models import mlp
from jaxdist.tasks import classification
from jaxdist.training import metrics


class Setting(NamedTuple):
    """A data set, the classes of it that are to be learned, and how many rounds there are."""

    data: Callable[[], Dataset]
    classes: Sequence[int]
    rounds: int


POOLS = {
    "gaussian_classes": Setting(gaussian_classes, (0, 1), 20),
    "digits_3_8": Setting(digits, (3, 8), 12),
    "digits_0_to_4": Setting(digits, range(5), 12),
}
DEFAULTS = {
    "strategies": ["random", "entropy", "mahalanobis", "product", "poal", "ideal"],
    **{"seeds": [*range(10)], "start": 20, "batch": 10, "steps": 500},
}
SHOWN = 5
"""The round of the plane, if there are as many."""


class Plane(NamedTuple):
    """What `poal` goes by and what it chose: of the examples that were not labelled, `[n]`."""

    number: int  # of the round
    entropy: np.ndarray
    distance: np.ndarray
    known: np.ndarray
    front: np.ndarray
    chosen: np.ndarray


def main(argv: Sequence[str] | None = None) -> None:
    """Runs what is not run yet, and writes the tables and the pictures."""
    parser = labelling.parser(
        "poal", "Accuracy for a budget of labels in pools with strangers.", **DEFAULTS
    )
    parser.add_argument("--pools", nargs="+", choices=POOLS, default=[*POOLS])
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        labelling.begin(args)
        planes = {name: plane for name in args.pools if (plane := compare(args, name)) is not None}
        if planes:
            draw(planes, args.workdir / "plane.png")


def compare(args: argparse.Namespace, name: str) -> Plane | None:
    """Runs the strategies on one pool; gives the plane if `poal` is among them."""
    print(f"\n{name}")
    data, classes, rounds = POOLS[name]
    workdir = args.workdir / name
    args = argparse.Namespace(**vars(args) | {"workdir": workdir, "rounds": args.rounds or rounds})
    pool = active.pool_of(data(), classes)
    network = mlp(pool.dataset.input_shape, pool.dataset.num_classes, widths=())
    learner = active.Learner(
        classification(network, pool.dataset), optax.adam(1e-3), steps=args.steps
    )
    ledgers = labelling.label(args, pool, learner, "accuracy", {"pool": name})
    strangers = {each: np.array(lines[-1]["strangers"]) for each, lines in ledgers.items()}
    labelling.report(workdir, "poal", ledgers, "accuracy", {"strangers": strangers}, 100, " %")
    if "poal" not in ledgers:
        return None
    return plane_of(pool, learner, ledgers["poal"][: SHOWN + 1])


def plane_of(pool: active.Pool, learner: active.Learner, lines: Sequence[metrics.Line]) -> Plane:
    """The plane of the last of these lines, for the first seed."""
    view = jax.tree.map(lambda x: x[0], active.replay(pool, learner, active.poal(), lines))
    entropy = scores.entropy(view.probs)
    classes = gaussians.fit(view.features, view.labels, pool.dataset.num_classes)
    distance = gaussians.distance(classes, view.features)
    front = pareto.fronts(jnp.stack([entropy, -distance], -1), view.allowed, 1) == 0
    chosen = np.isin(np.arange(len(pool.labels)), lines[-1]["picked"][0])
    fields = entropy, distance, pool.labels != active.STRANGER, front, chosen
    return Plane(lines[-1]["step"], *(np.asarray(field)[view.allowed] for field in fields))


def draw(planes: Mapping[str, Plane], path: Path) -> None:
    """A panel for each pool: the entropy to the right, what is near to a class above."""
    width = pictures.WIDTHS["page"]
    labels = ["to be learned", "strangers", "front", "chosen by `poal`"]
    legend = pictures.Legend(labels, width, "examples without a label, one seed")
    blue, red, *_ = pictures.COLORS
    with pictures.figure(path, width, 2.6 + legend.height) as figure:
        panels = figure.subplots(1, len(planes), squeeze=False)[0]
        for axes, (name, plane) in zip(panels, planes.items(), strict=True):
            handles = [
                axes.plot(plane.entropy[part], plane.distance[part], ".", color=color, alpha=0.5)[0]
                for part, color in ((plane.known, blue), (~plane.known, red))
            ]
            front = np.flatnonzero(plane.front)[np.argsort(plane.entropy[plane.front])]
            handles += axes.plot(plane.entropy[front], plane.distance[front], "k-", linewidth=0.8)
            x, y = plane.entropy[plane.chosen], plane.distance[plane.chosen]
            handles += axes.plot(x, y, "ko", markersize=5, fillstyle="none")
            axes.set(title=f"{name}, round {plane.number}", xlabel="entropy (nats)", yscale="log")
            axes.invert_yaxis()
        panels[0].set_ylabel("distance to the nearest class")
        legend.draw(figure, handles)


if __name__ == "__main__":
    main()
