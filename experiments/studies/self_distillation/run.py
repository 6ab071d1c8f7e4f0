"""Students of their own kind: `python -m experiments.studies.self_distillation.run --workdir DIR`.

Five small networks learn digits, half of them mixed with another one: the label is then drawn, with
probabilities that are known. Five new ones learn nothing but the mean answer of these on the same
images, and so on for three generations. The table says how good the probabilities are (NLL, and KL
from the true ones), and how well uncertainty tells digits that nobody has learned: by the entropy
of the answer, and by what an ensemble disagrees on. DIR gets table, picture and networks.
"""

import dataclasses
import functools
from collections.abc import Sequence
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
from sklearn.metrics import roc_auc_score

from experiments.studies.common import fitting
from jaxdist import tasks
from jaxdist.data import Dataset, Source, TreeSource, digits, normalize
from jaxdist.models import Model, cnn
from jaxdist.training import Point
from jaxdist.uncertainty import decompose, fit_temperature, mc_dropout, nll

MEMBERS, GENERATIONS = 5, 4
STRANGE = 0.2  # of the classes, the last ones: nobody learns them
ROWS = (
    *("hard labels", "with a temperature", "with dropout"),
    *(f"students {g}" for g in range(1, GENERATIONS)),
    *(f"ensemble {g}" for g in range(GENERATIONS)),
)


class Mixed(NamedTuple):
    """Images of one or two digits, the label of each, and the probabilities it was drawn with."""

    x: np.ndarray
    y: np.ndarray
    truth: np.ndarray


def main(argv: Sequence[str] | None = None) -> None:
    """Runs the study."""
    told = "Whether networks are less sure of what they cannot know after learning from others."
    fitting.main("self_distillation", told, ROWS, measure, argv)


own = functools.cache(digits)


@functools.cache
def learned(whole: Dataset) -> tuple[Model, Dataset]:
    """The network, and the data set without the strange classes."""
    classes = whole.num_classes - max(1, round(STRANGE * whole.num_classes))
    if classes < 2:
        raise ValueError(f"--data has {whole.num_classes} classes: allowed are 3 or more")
    some = lambda part: TreeSource(part[np.flatnonzero(part.labels < classes)])
    known = {"train": some(whole.train), "test": some(whole.test), "num_classes": classes}
    model = cnn(whole.input_shape, classes, features=(16, 32), hidden=64, dropout=0.2)
    return model, dataclasses.replace(whole, **known)


@functools.cache
def task_of(generation: int, whole: Dataset) -> tasks.Task:
    """Hard labels in the first generation, and then those of the one before alone."""
    if generation == 0:
        return tasks.classification(*learned(whole))
    return tasks.distillation(*learned(whole), temperature=1.0, hard_weight=0.0)


def mixed(source: Source, classes: int, count: int, rng: np.random.Generator) -> Mixed:
    """Draws so many images."""
    (x, y), (other, z) = (source[rng.integers(len(source), size=count)] for _ in range(2))
    share = rng.uniform(0.5, 1, count)
    share[rng.random(count) < 0.5] = 1
    images = share[:, None, None, None] * x + (1 - share[:, None, None, None]) * other
    truth = share[:, None] * np.eye(classes)[y] + (1 - share[:, None]) * np.eye(classes)[z]
    labels = np.where(rng.random(count) < share, y, z)
    return Mixed(images.astype(np.float32), labels, truth)


@functools.lru_cache(maxsize=1)
def data_of(trial: fitting.Trial) -> tuple[Mixed, Mixed, Mixed]:
    """For training, for the temperature, and for testing."""
    _, dataset = learned(trial.data or own())
    parts = {"training": (dataset.train, 600), "temperature": (dataset.train, 600)}
    parts["test"] = dataset.test, 1500
    draw = lambda name, source, count: mixed(source, dataset.num_classes, count, trial.rng(name))
    return tuple(draw(name, *given) for name, given in parts.items())


@functools.partial(jax.jit, static_argnums=0)
def logits(whole: Dataset, point: Point, x: jax.Array) -> jax.Array:
    """Of one network, `[N, K]`."""
    return task_of(0, whole).predict(*point, (x,))


def members(trial: fitting.Trial, generation: int) -> list[Point]:
    """The networks of a generation."""
    (x, y, _), whole = data_of(trial)[0], trial.data or own()
    examples: Any = x, y
    if generation:
        before = members(trial, generation - 1)
        answers = [jax.nn.softmax(logits(whole, point, x)) for point in before]
        known = np.ones(len(x), bool)
        examples = x, y, {"log_probs": jnp.log(jnp.mean(jnp.stack(answers), 0)), "known": known}
    task, given = task_of(generation, whole), {"steps": 500, "rate": 2e-3}
    name = f"generation_{generation}"
    return [trial.fit(f"{name}_{i}", task, examples, **given) for i in range(MEMBERS)]


def measure(trial: fitting.Trial, row: str) -> dict[str, float]:
    """The quality of the probabilities of one way to get them; of single networks the mean."""
    whole, (_, tuning, test) = trial.data or own(), data_of(trial)
    generation = int(row[-1]) if row[-1].isdecimal() else 0
    points = members(trial, generation)
    model, dataset = learned(whole)
    rows = np.flatnonzero(whole.test.labels >= dataset.num_classes)
    strange, of_point = whole.test[rows][0].astype(np.float32), functools.partial(logits, whole)

    def answers(x):
        """Probabilities `[M, N, K]`."""
        return jnp.stack([jax.nn.softmax(of_point(point, x)) for point in points])

    def cooled(x):
        fit = lambda point: fit_temperature(of_point(point, tuning.x), tuning.y)
        each = [(of_point(point, x), fit(point)) for point in points]
        return jnp.stack([jax.nn.softmax(z / temperature) for z, temperature in each])

    def dropped(x):
        inputs, key = normalize(x, dataset.mean, dataset.std), jax.random.key(trial.seed)
        return jnp.stack([mc_dropout(model, *point, inputs, key).mean(0) for point in points])

    of = {"with a temperature": cooled, "with dropout": dropped}.get(row, answers)
    known, unknown = of(test.x), of(strange)
    if not row.startswith("ensemble"):
        each = [score(k[None], u[None], test) for k, u in zip(known, unknown, strict=True)]
        return {name: np.mean([found[name] for found in each]) for name in each[0]}
    disagree = [decompose(probs).epistemic for probs in (known, unknown)]
    return score(known, unknown, test) | {"AUROC of disagreement": separation(*disagree)}


def score(known: jax.Array, unknown: jax.Array, test: Mixed) -> dict[str, float]:
    """The quality of the mean of probabilities `[M, N, K]`, for test images and strange ones."""
    p = np.asarray(known.mean(0), float)
    truth = test.truth
    surprise = np.log(np.where(truth > 0, truth, 1)) - np.log(np.maximum(p, 1e-12))
    return {
        "NLL": float(nll(known.mean(0), test.y)),
        "KL": (truth * surprise).sum(1).mean(),
        "AUROC of entropy": separation(decompose(known).total, decompose(unknown).total),
    }


def separation(known: jax.Array, unknown: jax.Array) -> float:
    """How often a strange image gets more than one of those that were learned (AUROC)."""
    labels = np.repeat([0, 1], [len(known), len(unknown)])
    return roc_auc_score(labels, np.concatenate([known, unknown]))


if __name__ == "__main__":
    main()
