"""Drawn faces with an expression, of which not all labels are known."""

import dataclasses

import numpy as np

from jaxdist.checks import check_integer, check_least, check_seed, reject
from jaxdist.data.sources import ArraySource, Dataset, TreeSource, head_class_names, image_dataset

SIDE = 24
BINS = 20

EXPRESSIONS = {
    "neutral": (0, 0.05, 0, 0.5, 0, 0),
    "anger": (-0.5, 0.10, 0.7, 0.4, -0.6, 0.7),
    "disgust": (-0.35, 0.05, 0.35, 0.25, -0.6, 0.3),
    "fear": (-0.2, 0.35, -0.5, 0.9, -0.5, 0.8),
    "happiness": (0.8, 0.25, 0, 0.4, 0.8, 0.5),
    "sadness": (-0.7, 0.02, -0.6, 0.35, -0.7, -0.4),
    "surprise": (0, 0.7, -0.2, 1, 0.3, 0.8),
}
"""How the corners of the mouth, its opening, the brows and the eyes are, valence and arousal."""

_LIGHT = ("", "r", "g", "b", "rg", "rb", "gb", "rgb")
TINTS = np.array([[0.6 if c in on else 0.2 for c in "rgb"] for on in _LIGHT])
"""Colours of the background, `[8, 3]`."""
TINTS[0] = 0.25


def faces(
    *,
    train: tuple[int, int, int] = (600, 600, 200),
    test: int = 1500,
    persons: int = 30,
    noise: float = 0.08,
    spread: float = 0.15,
    seed: int = 0,
) -> Dataset:
    """Synthetic 24 x 24 colour faces, labelled with expression, valence and arousal.

    y is float `[B, 3]`: the expression 0..6 in the order of `EXPRESSIONS`, valence and arousal in
    [-1, 1], NaN where a training label is missing. The same persons are in both parts.

    Args:
        train: numbers of training images labelled with the expression only, with valence and
            arousal only, and with all three.
        test: number of test images, which have all labels.
        persons: number of distinct identities.
        noise: standard deviation of the noise added to the pixels, which are in [0, 1].
        spread: standard deviation of the mouth, brow and eye shapes around those of the expression.
        seed: random seed of the synthetic data.

    Raises:
        ValueError: if an option is out of range.

    Example:
        >>> dataset = faces(train=(1, 1, 1), test=1)
        >>> x, y = dataset.train[np.arange(3)]
        >>> x.shape, np.isnan(y).tolist()
        ((3, 24, 24, 3), [[False, True, True], [True, False, False], [False, False, False]])
    """
    if len(train) != 3 or sum(train) < 1 or min(train) < 0:
        reject("train", train, "three integers from 0, not all 0")
    check_integer("test", test, 1)
    check_integer("persons", persons, 1)
    check_least("noise", noise)
    check_least("spread", spread)
    check_seed(seed)
    rng = np.random.default_rng(seed)
    known = rng.uniform(*_PERSON, (persons, 5))
    parts = []
    for number in (sum(train), test):
        labels, shapes = _expressions(number, spread, rng)
        light = TINTS[rng.integers(len(TINTS), size=number)]
        images = _draw(known[rng.integers(persons, size=number)], shapes, light, rng)
        images = np.clip(images + rng.normal(0, noise, images.shape), 0, 1)
        parts.append((np.rint(255 * images).astype(np.uint8), labels))
    (images, labels), tested = parts
    classes = labels[:, 0].astype(np.int32)
    whole, other = (ArraySource(x, np.zeros(len(x), int)) for x, _ in parts)
    first, second, _ = np.cumsum(train)
    labels[:first, 1:] = labels[first:second, 0] = np.nan
    heads = (("expression", len(EXPRESSIONS)), ("valence", BINS), ("arousal", BINS))
    return dataclasses.replace(
        image_dataset(whole, other, num_classes=1),
        train=TreeSource((images, labels), classes),
        test=TreeSource(tested, tested[1][:, 0].astype(np.int32)),
        num_classes=sum(dict(heads).values()),
        heads=heads,
        class_names=head_class_names(heads, {"expression": EXPRESSIONS}),
    )


_PERSON = [0.55, 0.72, 0.45, 0.24, -0.3], [0.75, 0.9, 0.9, 0.38, -0.1]
"""The least and the most: width, height, skin, distance of the eyes, their height."""


def _expressions(
    number: int, spread: float, rng: np.random.Generator
) -> tuple[np.ndarray, np.ndarray]:
    """Labels `[N, 3]`, and mouth, opening, brows and eyes `[N, 4]`, more or less distinct."""
    table, classes = np.array([*EXPRESSIONS.values()]), rng.integers(len(EXPRESSIONS), size=number)
    strength = rng.uniform(0.4, 1, (number, 1))
    drawn = table[0] + strength * (table[classes] - table[0])
    drawn += rng.normal(size=drawn.shape) * ([spread] * 4 + [0.05] * 2)
    low, high = [-np.inf, 0, -np.inf, 0.05, -1, -1], [np.inf, 1, np.inf, 1.2, 1, 1]
    drawn = np.clip(drawn, low, high)
    return np.concatenate([classes[:, None], drawn[:, 4:]], 1), drawn[:, :4]


def _draw(
    persons: np.ndarray, shapes: np.ndarray, light: np.ndarray, rng: np.random.Generator
) -> np.ndarray:
    """Images `[N, 24, 24, 3]` without noise, each face a little off the middle."""
    column = lambda a: a.T[..., None, None]
    width, height, skin, apart, level = column(persons)
    mouth, opening, brow, eyes = column(shapes)
    line = (np.arange(SIDE) + 0.5) / SIDE * 2 - 1
    across, down = column(rng.uniform(-0.08, 0.08, (len(persons), 2)))
    u, v = line[None, None, :] - across, line[None, :, None] - down
    soft = lambda f: 1 / (1 + np.exp(-12 * f))  # 1 where f is above 0
    side = np.abs(u) - apart  # from the middle of the nearer eye
    face = soft(1 - np.hypot(u / width, v / height))
    eye = soft(1 - np.hypot(side / 0.11, (v - level) / (0.02 + 0.11 * eyes)))
    line_of_brow = level - 0.24 - 0.25 * brow * side
    brows = soft(0.05 - np.abs(v - line_of_brow)) * soft(0.16 - np.abs(side))
    bend = np.square(u / 0.32)
    open_ = 0.045 + 0.22 * opening * np.maximum(0, 1 - bend)
    lips = soft(open_ - np.abs(v - (0.42 + 0.1 * mouth - 0.28 * mouth * bend)))
    dark = np.maximum(np.maximum(eye, brows), lips * soft(0.32 - np.abs(u)))
    face, shade = face[..., None], (skin * (1 - 0.85 * dark))[..., None]
    return light[:, None, None] * (1 - face) + shade * face
