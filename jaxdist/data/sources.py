"""Sources and data sets: what every loader of data returns."""

import dataclasses
import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import jax
import numpy as np

from jaxdist.data.interfaces import Source

_CHUNK = 256  # images at a time in one pass over a whole source


@dataclasses.dataclass(frozen=True)
class Dataset:
    """A training and a test source, and what a model needs to know of them.

    Attributes:
        train: the training examples.
        test: the test examples.
        input_shape: shape of one x: (H, W, C) for images, (T, H, W, C) for clips, (T,) for tokens,
            (D,) for tables.
        num_classes: number of classes, the size of the vocabulary, or of the numbers to predict.
        mean: mean of the training inputs divided by `scale`, per channel or feature; () where
            nothing is normalised.
        std: their standard deviation, per channel or feature; () as well.
        heads: the name and the number of classes of each column of y `[B, H]`, where an example has
            several classes; their sum is `num_classes`.
        bytes_per_token: bytes of the test text over its tokens, 0 where they are not known.
        scale: what inputs are divided by before `mean` and `std` apply: 255 for pixels from 0 to
            255, and 1 for images in [0, 1] and for tables.
        class_names: the name of each class, by index; () where classes have no names.
        feature_names: the name of each column of a table's x; () where they have no names.
        target_mean: mean of each regression target in training, where the targets are in their
            own units and the task should standardise them; otherwise ().
        target_std: their standard deviation; () as well.
        end_token: the id that ends each document in a sequence of tokens; None if there is none.

    Raises:
        ValueError: if images in memory have labels above the classes, or the test examples have
            labels that no training example has, or the heads have other classes together.
    """

    train: Source
    test: Source
    input_shape: tuple[int, ...]
    num_classes: int
    mean: tuple[float, ...] = ()
    std: tuple[float, ...] = ()
    heads: tuple[tuple[str, int], ...] = ()
    bytes_per_token: float = 0.0
    scale: float = 255.0
    class_names: tuple[str, ...] = ()
    feature_names: tuple[str, ...] = ()
    target_mean: tuple[float, ...] = ()
    target_std: tuple[float, ...] = ()
    end_token: int | None = None

    def __post_init__(self):
        if self.heads and (total := sum(dict(self.heads).values())) != self.num_classes:
            raise ValueError(
                f"heads have {total} classes together: allowed is num_classes, {self.num_classes}"
            )
        if not all(isinstance(part, ArraySource) for part in (self.train, self.test)):
            return
        top = int(self.train.labels.max())
        if top >= self.num_classes:
            raise ValueError(
                f"labels hold {top}: allowed are those below {self.num_classes} classes"
            )
        if (unseen := np.setdiff1d(self.test.labels, self.train.labels)).size:
            raise ValueError(
                f"test labels hold {', '.join(map(str, unseen[:8].tolist()))}, which no training "
                f"example has: allowed are classes that can be learned"
            )


class ArraySource:
    """Images and labels in memory.

    Args:
        images: uint8, `[N, H, W, C]` or `[N, H, W]`.
        labels: integers from 0, `[N]` or `[N, 1]`.

    Raises:
        ValueError: if a shape, a type or the lengths do not fit, or there is no example.

    Example:
        >>> source = ArraySource(np.zeros((3, 8, 8), np.uint8), np.arange(3))
        >>> x, y = source[np.array([2, 0])]
        >>> x.shape, y.tolist()
        ((2, 8, 8, 1), [2, 0])
    """

    def __init__(self, images: np.ndarray, labels: np.ndarray):
        if images.dtype != np.uint8 or images.ndim not in (3, 4) or not images.size:
            raise ValueError(
                f"images are {images.dtype} {list(images.shape)}: "
                "allowed are uint8 [N, H, W] or [N, H, W, C], from one example"
            )
        num = len(images)
        if labels.shape not in ((num,), (num, 1)) or not np.issubdtype(labels.dtype, np.integer):
            raise ValueError(
                f"labels are {labels.dtype} {list(labels.shape)} for {num} images: "
                "allowed is one integer per image"
            )
        if labels.min() < 0:
            raise ValueError(f"labels hold {labels.min()}: allowed are integers from 0")
        if labels.max() > np.iinfo(np.int32).max:
            raise ValueError(f"labels hold {labels.max()}: expected integers that fit in int32")
        self.images = images if images.ndim == 4 else images[..., None]
        self.labels = labels.reshape(num).astype(np.int32)

    def __len__(self) -> int:
        return len(self.labels)

    def __getitem__(self, indices: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        return self.images[indices], self.labels[indices]


class TokenSource:
    """Sequences for next-token prediction: from T + 1 tokens, x is the first T, y the last T.

    Args:
        sequences: tokens, unsigned integers `[N, T + 1]`; kept as they are, a view of a larger
            array is fine.
        labels: the class of each sequence, `[N]`, where there is one.

    Raises:
        ValueError: if the sequences are no such array, or there is not one label for each.

    Example:
        >>> x, y = TokenSource(np.arange(6, dtype=np.uint8).reshape(2, 3))[np.array([1])]
        >>> x.tolist(), y.tolist()
        ([[3, 4]], [[4, 5]])
    """

    def __init__(self, sequences: np.ndarray, labels: np.ndarray | None = None):
        if sequences.ndim != 2 or sequences.shape[1] < 2:
            raise ValueError(
                f"sequences are {list(sequences.shape)}: allowed is [N, T + 1], T >= 1"
            )
        if labels is not None and labels.shape != (num := sequences.shape[:1]):
            raise ValueError(
                f"labels are {list(labels.shape)}: allowed is one a sequence, {list(num)}"
            )
        self.sequences = sequences
        self._labels = labels

    def __len__(self) -> int:
        return len(self.sequences)

    def __getitem__(self, indices: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        tokens = self.sequences[indices].astype(np.int32)
        return tokens[:, :-1], tokens[:, 1:]

    @property
    def labels(self) -> np.ndarray:
        """The class of each sequence, `[N]` int32.

        Raises:
            ValueError: if the sequences have none, as those of a text.
        """
        return _given(self._labels)


class TreeSource:
    """Any tree of arrays in memory, of which an example is a row of each.

    Args:
        tree: arrays `[N, ...]`, as (x, y) or {"image": ..., "boxes": ...}; float64 becomes float32.
        labels: the class of each example, `[N]`, where there is one.

    Raises:
        ValueError: if there is no array, no example, or the lengths differ.

    Example:
        >>> source = TreeSource({"x": np.ones((3, 2)), "weight": np.arange(3.0)})
        >>> batch = source[np.array([2, 0])]
        >>> batch["x"].shape, batch["weight"].tolist()
        ((2, 2), [2.0, 0.0])
    """

    def __init__(self, tree: Any, labels: np.ndarray | None = None):
        narrow = lambda x: x.astype(np.float32) if x.dtype == np.float64 else x
        self.tree = jax.tree.map(lambda x: narrow(np.asarray(x)), tree)
        self._labels = labels
        lengths = {x.shape[:1] for x in jax.tree.leaves(self.tree)}
        if labels is not None:
            lengths.add(np.shape(labels)[:1])
        if len(lengths) != 1 or lengths & {(), (0,)}:
            raise ValueError(
                f"tree has leaves of leading axes {sorted(lengths)}: allowed is one N from 1"
            )

    def __len__(self) -> int:
        return len(jax.tree.leaves(self.tree)[0])

    def __getitem__(self, indices: np.ndarray) -> Any:
        return jax.tree.map(lambda x: x[indices], self.tree)

    @property
    def labels(self) -> np.ndarray:
        """The class of each example, `[N]` int32.

        Raises:
            ValueError: if none were given.
        """
        return _given(self._labels)


def image_dataset(
    train: Source, test: Source, num_classes: int, *, sample: int | None = None
) -> Dataset:
    """A data set of images or clips, with the mean and deviation of its training pixels.

    mean = sum(p) / n and std = sqrt(sum(p^2) / n - mean^2) per channel over the pixels p in [0, 1],
    from exact integer sums; the std of a constant channel is set to 1.

    Args:
        train: the training images.
        test: the test images.
        num_classes: number of classes.
        sample: take the statistics from this many evenly spaced examples instead of from all.

    Raises:
        ValueError: if training and test images differ in shape.
    """
    first = np.zeros(1, np.int64)
    shape, test_shape = train[first][0].shape[1:], test[first][0].shape[1:]
    if test_shape != shape:
        raise ValueError(f"test examples are {test_shape}: allowed is {shape}, as in training")
    count = min(len(train), sample or len(train))
    indices = np.linspace(0, len(train) - 1, count).round().astype(np.int64)
    total, squares = np.zeros(shape[-1], np.int64), np.zeros(shape[-1], np.int64)
    for start in range(0, count, _CHUNK):
        pixels, _ = train[indices[start : start + _CHUNK]]
        places = tuple(range(pixels.ndim - 1))
        total += pixels.sum(places, dtype=np.int64)
        squares += np.square(pixels, dtype=np.uint16).sum(places, dtype=np.int64)
    num = count * math.prod(shape[:-1])
    mean = total / num / 255
    std = np.sqrt(np.maximum(squares / num / 255**2 - mean**2, 0))
    std = np.where(std < 1e-6, 1.0, std)
    return Dataset(train, test, shape, num_classes, tuple(mean.tolist()), tuple(std.tolist()))


def head_class_names(
    heads: Sequence[tuple[str, int]], known: Mapping[str, Iterable[str]]
) -> tuple[str, ...]:
    """A name for each output of a model with several heads: "HEAD=CLASS", or "HEAD[INDEX]".

    Args:
        heads: the name and the number of outputs of each head.
        known: the class names of the heads that have some.

    Example:
        >>> head_class_names([("mood", 2), ("age", 2)], {"mood": ["glad", "sad"]})
        ('mood=glad', 'mood=sad', 'age[0]', 'age[1]')
    """
    names: list[str] = []
    for head, count in heads:
        named = [f"{head}={name}" for name in known.get(head, ())]
        names += named or [f"{head}[{i}]" for i in range(count)]
    return tuple(names)


def _given(labels: np.ndarray | None) -> np.ndarray:
    if labels is None:
        raise ValueError("this data set has no labels: allowed are shards that need none (iid)")
    return np.asarray(labels).astype(np.int32)
