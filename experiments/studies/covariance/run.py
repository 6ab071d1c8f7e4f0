"""Pooling by the covariance of the channels: `python -m experiments.studies.covariance.run
--workdir DIR`.

A network of two convolutions learns digits of 16 x 16 pixels, and textures: noise that is smooth
along one of eight directions, whose pixels have the same mean and variance in every class. Its
dense layer gets the mean of the 16 channels, the square root of their covariance (iSQRT-COV, 136
numbers), or, to see what more numbers do by themselves, the mean of 136 channels. The table has the
test accuracy after a short and after a longer training, each at the best of three rates on held-out
examples. `--data FOLDER` puts images of your own in place of the digits. DIR gets table,
picture and networks.
"""

import dataclasses
import functools
from collections.abc import Sequence
from typing import Any

import jax
import numpy as np

from experiments.studies.common import fitting
from jaxdist.data import ArraySource, Dataset, digits, image_dataset
from jaxdist.models import ISqrtCov, functional, layers
from jaxdist.models.isqrt_cov import global_mean
from jaxdist.tasks import Task, classification

SIDE, ANGLES = 16, 8
STEPS, RATES = (150, 400), (3e-3, 1e-2, 3e-2)
TUNING = 1000  # the seed that rates are chosen with
CHANNELS, PAIRS = 16, 136  # two channels, or one and itself, have a covariance
POOLS = ("mean", f"mean of {PAIRS}", "covariance")
ROWS = tuple(f"{images}, {pool}" for images in ("images", "textures") for pool in POOLS)


def main(argv: Sequence[str] | None = None) -> None:
    """Runs the study."""
    told = "What it brings to pool the covariance of the channels in place of their mean."
    fitting.main("covariance", told, ROWS, measure, argv)


class Net(layers.Chain):
    """Two convolutions, the pooling, and a dense layer."""

    def __init__(self, channels, num_classes, pool, rngs):
        width = PAIRS if pool == f"mean of {PAIRS}" else CHANNELS
        self.conv1 = layers.conv(channels, CHANNELS, 5, rngs, bias=True)
        self.conv2 = layers.conv(CHANNELS, width, 3, rngs, bias=True)
        self.pool = ISqrtCov(width, rngs) if pool == "covariance" else global_mean
        self.head = layers.head(CHANNELS if pool == "mean" else PAIRS, num_classes, rngs)

    def chain(self):
        return {
            "conv1": lambda x: layers.max_pool(jax.nn.relu(self.conv1(x))),
            "conv2": lambda x: self.pool(jax.nn.relu(self.conv2(x))),
            "head": self.head,
        }


def textures(count: int, rng: np.random.Generator) -> ArraySource:
    """Images of mean 1/2 and deviation 1/8, and the direction along which each is smooth."""
    classes = rng.integers(ANGLES, size=count)
    angle = np.pi / ANGLES * classes[:, None, None]
    down, across = np.fft.fftfreq(SIDE)[:, None], np.fft.fftfreq(SIDE)
    smooth = np.exp(-np.square((down * np.sin(angle) + across * np.cos(angle)) / 0.5))
    noise = np.fft.ifft2(smooth * np.fft.fft2(rng.normal(size=(count, SIDE, SIDE)))).real
    noise -= noise.mean((1, 2), keepdims=True)
    noise /= noise.std((1, 2), keepdims=True)
    return ArraySource(np.rint(255 * (0.5 + noise / 8).clip(0, 1)).astype(np.uint8), classes)


@functools.cache
def own(images: str) -> Dataset:
    """The digits or the textures, the same in every trial."""
    if images == "images":
        return digits(size=SIDE)
    rng = np.random.default_rng(0)
    return image_dataset(textures(1400, rng), textures(400, rng), ANGLES)


@functools.cache
def learned(pool: str, dataset: Dataset) -> Task:
    """What the networks learn that pool so."""
    sizes = dataset.input_shape[2], dataset.num_classes
    return classification(functional(lambda rngs: Net(*sizes, pool, rngs)), dataset)


def tuned(trial: fitting.Trial, name: str, task: Task, examples: Any, steps: int) -> float:
    """The rate that is best on every tenth training example, after learning from the others."""
    if trial.smoke:
        return RATES[0]
    trial = dataclasses.replace(trial, seed=TUNING, folder=trial.folder.with_name("tuning"))
    held, rest = zip(*((x[::10], np.delete(x, np.s_[::10], 0)) for x in examples), strict=True)
    fit = lambda rate: trial.fit(f"{name}_{rate}", task, rest, steps=steps, rate=rate)
    return max(RATES, key=lambda rate: fitting.judge(task, fit(rate), held)["accuracy"])


def measure(trial: fitting.Trial, row: str) -> dict[str, float]:
    """The test accuracies of one way to pool."""
    images, pool = row.split(", ")
    dataset = trial.data if trial.data and images == "images" else own(images)
    task = learned(pool, dataset)
    examples, test = (part[np.arange(len(part))] for part in (dataset.train, dataset.test))
    found = {}
    for steps in STEPS:
        name = f"{row.replace(', ', '_').replace(' ', '_')}_{steps}"
        rate = tuned(trial, name, task, examples, steps)
        point = trial.fit(name, task, examples, steps=steps, rate=rate)
        found[f"{steps} steps"] = fitting.judge(task, point, test)["accuracy"]
    return found


if __name__ == "__main__":
    main()
