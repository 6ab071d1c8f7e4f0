"""Features without the background: `python -m experiments.studies.confounders.run --workdir DIR`.

Digits stand on grounds of eight colours. In training the colour goes with the class in 40 % of the
images, or in 90 %, and else it is any, as in the test. A second head tells the colour from the
features: these ignore it, help it, or work against it, by a reversed gradient or by confusion. Or
digits and colours are balanced, or an image is classified as if its colour were any (IERN). The
table has the accuracy on the digits, and that of a new classifier of colours on the features. DIR
gets table, picture and networks.
"""

import dataclasses
import functools
from collections.abc import Callable, Sequence

import jax
import numpy as np
from jax import lax
from sklearn.linear_model import LogisticRegression
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

from experiments.studies.common import fitting
from experiments.studies.confounders import iern
from jaxdist.data import Dataset, Source, digits
from jaxdist.data.faces import TINTS
from jaxdist.losses import confusion, cross_entropy, gradient_reversal
from jaxdist.models import Model, cnn, mlp
from jaxdist.tasks import Task, classification

FEATURES, WEIGHT = 32, 0.3
DRAWN = 20_000  # examples that are balanced
FASTER = 3  # the rate of the colour's head, which must keep up with the features
WAYS = ("ignored", "balanced", "learned", "reversed", "confused", "interventional")
ROWS = tuple(f"{way}, {bias} %" for bias in (40, 90) for way in WAYS)
own = functools.cache(digits)

Examples = tuple[np.ndarray, np.ndarray, np.ndarray]


def main(argv: Sequence[str] | None = None) -> None:
    """Runs the study."""
    told = "Whether it helps to keep out of a network's features what goes with the classes."
    fitting.main("confounders", told, ROWS, measure, argv)


@functools.cache
def networks(dataset: Dataset) -> dict[str, Model]:
    """What makes features of images, and what tells digits and colours from these."""
    shape = *dataset.input_shape[:2], 3
    return {
        "features": cnn(shape, FEATURES, features=(16, 32), hidden=64),
        "digit": mlp((FEATURES,), dataset.num_classes, widths=()),
        "colour": mlp((FEATURES,), len(TINTS), widths=(64,)),
    }


@functools.cache
def learned(way: str, dataset: Dataset) -> Task:
    """The digits, and the colour in one of `WAYS`."""
    models = networks(dataset)
    part = lambda name, params, x: models[name].apply(params[name], {}, x, False)[0]

    def init(key):
        keys = jax.random.split(key, len(models))
        made = zip(models.items(), keys, strict=True)
        params = {name: model.init(key)[0] for (name, model), key in made}
        return params | {"colour": jax.tree.map(lambda w: w / FASTER, params["colour"])}, {}

    def loss(params, state, batch, key):
        x, digit, colour = batch
        h = part("features", params, x)
        # Adam takes steps of one length, so that FASTER w moves so much faster than w
        head = {"colour": jax.tree.map(lambda w: FASTER * w, params["colour"])}
        seen = {"learned": h, "reversed": gradient_reversal(h, WEIGHT)}.get(
            way, lax.stop_gradient(h)
        )
        total = cross_entropy(part("digit", params, h), digit)
        total += cross_entropy(part("colour", head, seen), colour)
        if way == "confused":
            total += WEIGHT * confusion(part("colour", lax.stop_gradient(head), h))
        return total, (state, {})

    features = lambda params, state, batch: part("features", params, batch[0])
    apply = lambda params, state, x, *_: (part("digit", params, part("features", params, x)), state)
    return of_pixels(Model(init, apply), dataset)._replace(loss=loss, features=features)


@functools.cache
def interventional(dataset: Dataset) -> tuple[Task, Callable[..., fitting.Program]]:
    """The digits as IERN learns them, and how it does."""
    sizes = FEATURES, dataset.num_classes, len(TINTS)
    parts = iern.parts(networks(dataset)["features"], *sizes)
    features = lambda params, state, batch: parts.features(params, batch[0])
    task = of_pixels(iern.model(parts, FEATURES, len(TINTS)), dataset)._replace(features=features)
    return task, functools.partial(iern.program, parts)


def of_pixels(model: Model, dataset: Dataset) -> Task:
    """The classification of images whose pixels are in [0, 1]."""
    return classification(model, dataclasses.replace(dataset, mean=(), std=()))


def coloured(source: Source, bias: float, rng: np.random.Generator) -> Examples:
    """All digits on a coloured ground `[N, H, W, 3]`, their classes, and the colours."""
    ink, y = source[np.arange(len(source))]
    tints = np.where(
        rng.random(len(y)) < bias, y % len(TINTS), rng.integers(len(TINTS), size=len(y))
    )
    ink = ink / 255
    images = TINTS[tints][:, None, None] * (1 - ink) + ink
    images += rng.normal(0, 0.05, images.shape)
    return images.clip(0, 1).astype(np.float32), y, tints.astype(np.int32)


def balanced(examples: Examples, rng: np.random.Generator) -> Examples:
    """Draws from them, in which each pair of a digit and a colour comes equally often."""
    _, digit, colour = examples
    _, pair, count = np.unique(digit * len(TINTS) + colour, return_inverse=True, return_counts=True)
    chosen = rng.choice(len(pair), DRAWN, p=1 / count[pair] / len(count))
    return tuple(part[chosen] for part in examples)


def measure(trial: fitting.Trial, row: str) -> dict[str, float]:
    """The accuracies of one way at one share of images whose colour is that of the class."""
    way, percent = row.removesuffix(" %").split(", ")
    rng, dataset = trial.rng(percent), trial.data or own()
    examples, name = coloured(dataset.train, int(percent) / 100, rng), f"{way}_{percent}"
    if way == "balanced":
        examples = balanced(examples, trial.rng(name))
    task, program = learned(way, dataset), None
    if way == "interventional":
        task, program = interventional(dataset)
    point = trial.fit(name, task, examples, steps=1200, rate=2e-3, program=program)
    features = lambda x: np.asarray(task.features(*point, (x,)))
    known, _, tints = coloured(dataset.train, 0, rng)
    x, y, wanted = coloured(dataset.test, 0, rng)
    probe = make_pipeline(StandardScaler(), LogisticRegression(max_iter=1000))
    return {
        "digits": (task.predict(*point, (x,)).argmax(-1) == y).mean(),
        "colours": probe.fit(features(known), tints).score(features(x), wanted),
    }


if __name__ == "__main__":
    main()
