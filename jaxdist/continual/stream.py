"""What a stream of tasks is, and the streams that are made of one."""

import dataclasses
from collections.abc import Callable
from typing import Any

import jax
import numpy as np

from jaxdist.checks import check_fraction, check_seed, reject
from jaxdist.data import Dataset

Parts = list[tuple[np.ndarray, np.ndarray]]
"""The inputs and the classes of a training and a test part."""


@jax.tree_util.register_dataclass
@dataclasses.dataclass(frozen=True)
class Stream:
    """T tasks, each a training and a test part; all have as many rows, the last ones are padding.

    Attributes:
        x: training inputs `[T, n, ...]`, before normalisation.
        y: their classes `[T, n]` int32, outputs of one head with K of them.
        task: of which task each example is, `[T, n]` int32.
        sizes: how many examples each task has, `[T]`; the rows behind them are never drawn.
        test_x: test inputs `[T, m, ...]`.
        test_y: their classes `[T, m]`.
        test_sizes: how many of them each task has, `[T]`.
        masks: `[T, T, K]` bool; `masks[i, j]` are the outputs that are active for an example of
            task j while task i is trained, and after it.
        mean: of the inputs divided by `scale`, per channel or feature; () for no normalisation.
        std: their standard deviation, per channel or feature.
        scale: 255 for pixels from 0 to 255; 1 for images in [0, 1] and for tables.
    """

    x: Any
    y: Any
    task: Any
    sizes: Any
    test_x: Any
    test_y: Any
    test_sizes: Any
    masks: Any
    mean: tuple[float, ...] = dataclasses.field(default=(), metadata={"static": True})
    std: tuple[float, ...] = dataclasses.field(default=(), metadata={"static": True})
    scale: float = dataclasses.field(default=255.0, metadata={"static": True})

    @property
    def tasks(self) -> int:
        """T."""
        return self.masks.shape[0]

    @property
    def outputs(self) -> int:
        """K, what a model for the stream has."""
        return self.masks.shape[-1]


def cumulative(stream: Stream) -> Stream:
    """The stream whose task t has the examples of tasks 0 to t: what joint training learns from."""
    sizes = np.cumsum(stream.sizes)

    def joined(values):
        out = np.zeros((stream.tasks, sizes[-1], *values.shape[2:]), values.dtype)
        for task, end in enumerate(sizes):
            start = end - stream.sizes[task]
            out[task:, start:end] = values[task, : end - start][None]
        return out

    x, y, task = map(joined, (stream.x, stream.y, stream.task))
    return dataclasses.replace(stream, x=x, y=y, task=task, sizes=sizes.astype(np.int32))


def validation(stream: Stream, *, fraction: float = 0.1, seed: int = 0) -> Stream:
    """The stream with a random part of the training examples for its test part.

    The test examples are not in it, so that strengths can be chosen on it. Tasks of one size hold
    out the same rows: what all tasks see in ways of their own, none of them is trained on.

    Args:
        stream: the whole one.
        fraction: of each task's training examples, in (0, 1).
        seed: decides which.

    Raises:
        ValueError: if a task would be left without examples to train on, or to test on.
    """
    check_fraction("fraction", fraction, "(0, 1)")
    check_seed(seed)
    held = (fraction * stream.sizes).astype(np.int32)
    if held.min() < 1:
        reject("fraction", fraction, f"those that hold out an example of each {stream.sizes}")
    orders = [np.random.default_rng(seed).permutation(size) for size in stream.sizes]
    part = lambda values, cut: _padded(
        [rows[order[cut(h)]] for rows, order, h in zip(values, orders, held, strict=True)]
    )
    kept, out = (lambda h: slice(h, None)), (lambda h: slice(h))
    return dataclasses.replace(
        stream,
        x=part(stream.x, kept),
        y=part(stream.y, kept),
        task=part(stream.task, kept),
        sizes=stream.sizes - held,
        test_x=part(stream.x, out),
        test_y=part(stream.y, out),
        test_sizes=held,
    )


def has_pixels(stream: Stream) -> bool:
    """Whether the inputs are intensities from 0 to `stream.scale`, rather than any numbers."""
    x = np.asarray(stream.x)
    if x.dtype == np.uint8 and stream.scale == 255:
        return True
    images = x.ndim >= 5 and len(stream.mean) > 0
    return images and not ((x < 0) | (x > stream.scale)).any()


def examples_of(dataset: Dataset) -> Parts:
    """Inputs and classes of the training and of the test part, in memory."""
    parts = []
    for source in (dataset.train, dataset.test):
        batch = source[np.arange(len(source))]
        if not isinstance(batch, tuple) or len(batch) != 2 or batch[1].ndim != 1:
            raise ValueError("the examples are no pairs (x, y): allowed are data of classes")
        if not np.issubdtype(batch[1].dtype, np.integer):
            raise ValueError(f"labels are {batch[1].dtype}: allowed are data of classes")
        parts.append(batch)
    return parts


def make_stream(
    dataset: Dataset, parts: Parts, of: Callable[..., tuple[Any, Any]], masks: np.ndarray
) -> Stream:
    """The stream whose tasks are `of(x, y, task)`, of the examples that `examples_of` gives."""
    arrays = []
    for x, y in parts:
        xs, ys = zip(*(of(x, y, task) for task in range(len(masks))), strict=True)
        sizes = np.array([len(each) for each in ys], np.int32)
        arrays.append((_padded(xs), _padded(ys).astype(np.int32), sizes))
    (x, y, sizes), test = arrays
    task = np.arange(len(masks), dtype=np.int32)[:, None] + np.zeros_like(y)
    normalisation = tuple(dataset.mean), tuple(dataset.std), dataset.scale
    return Stream(x, y, task, sizes, *test, masks, *normalisation)


def _padded(parts) -> np.ndarray:
    """Arrays of unlike lengths as one, with zeros behind the shorter ones."""
    longest = max(map(len, parts))
    widths = lambda part: [(0, longest - len(part))] + [(0, 0)] * (part.ndim - 1)
    return np.stack([np.pad(part, widths(part)) for part in parts])
