"""Subsets of a source: a fixed sample for evaluation, and a validation split.

Neither depends on a run's seed or layout, so that runs are compared on the same examples.
"""

from typing import Any

import numpy as np

from jaxdist.checks import check_fraction, check_integer
from jaxdist.data.interfaces import Source
from jaxdist.data.mixture import Mixture
from jaxdist.data.sampler import UniformSampler
from jaxdist.data.sources import TokenSource
from jaxdist.data.tokens import TokenStream

_SAMPLE, _VALIDATION = 8, 9  # random streams, apart from those of shards, samplers and label noise


class Subset:
    """Some examples of a source, without its random crops: `subset[i]` is `source[indices[i]]`.

    Args:
        source: the examples.
        indices: those that belong to the subset, `[N]`.

    Example:
        >>> from jaxdist.data import digits
        >>> subset = Subset(digits().train, np.array([2, 0]))
        >>> len(subset), subset.labels.tolist()
        (2, [5, 1])
    """

    def __init__(self, source: Source, indices: np.ndarray):
        self.source, self.indices = source, indices

    def __len__(self) -> int:
        return len(self.indices)

    def __getitem__(self, indices: np.ndarray) -> Any:
        return self.source[self.indices[indices]]

    @property
    def labels(self) -> np.ndarray:
        """The class of each example, `[N]` int32."""
        return self.source.labels[self.indices]

    @property
    def columns(self) -> dict[str, np.ndarray]:
        """The further columns of a `WithColumns`, such as each example's client."""
        columns = getattr(self.source, "columns", {})
        return {name: values[self.indices] for name, values in columns.items()}


class SubsetSampler(UniformSampler):
    """A `UniformSampler` that draws only from the examples at the indices `among`."""

    def __init__(self, among: np.ndarray, workers: int, batch_size: int, seed: int):
        super().__init__(len(among), workers, batch_size, seed)
        self.among = among

    def indices(self, worker: int, step: int) -> np.ndarray:
        """The examples of a worker's batch at a step, `[B]`."""
        return self.among[super().indices(worker, step)]


def sample(source: Source, size: int | None) -> Source:
    """A fixed random sample without repeats; the source itself for None or if it is no larger.

    Raises:
        ValueError: if the size is below 1.
    """
    if size is None or size >= len(source):
        return source
    check_integer("size", size, 1)
    return Subset(source, np.sort(_generator(_SAMPLE).choice(len(source), size, replace=False)))


def hold_out(source: Source, fraction: float) -> tuple[Subset, Subset]:
    """Splits a source into training and validation examples.

    The validation examples are a fixed random sample. Of windows into a text or a stream of tokens
    they are the end instead, without overlap. Training windows that share a token with them are
    dropped. A `Mixture` takes them from its main source only.

    Args:
        source: the examples.
        fraction: of them to hold out, between 0 and 1.

    Raises:
        ValueError: if the fraction is out of range, or leaves one of the parts empty.

    Example:
        >>> from jaxdist.data import digits
        >>> [len(part) for part in hold_out(digits().train, 0.1)]
        [1293, 144]
    """
    check_fraction("validation", fraction, "(0, 1)")
    size = len(source)
    if isinstance(source, Mixture):
        rest, part = hold_out(source.main, fraction)
        others = np.arange(len(source.main), size)
        return Subset(source, np.concatenate([rest.indices, others])), Subset(source, part.indices)
    cut = size - round(fraction * size)
    if (windows := _windows(source)) is None:
        held, kept = np.split(_generator(_VALIDATION).permutation(size), [size - cut])
        held, kept = np.sort(held), np.sort(kept)
    else:
        length, stride = windows
        held, kept = np.arange(cut, size, -(-length // stride)), np.arange(cut - length // stride)
    if not (len(held) and len(kept)):
        raise ValueError(
            f"validation={fraction} of {size:,} training examples leaves {len(kept):,} for "
            f"training and {len(held):,} for validation: both need at least one"
        )
    return Subset(source, kept), Subset(source, held)


def _windows(source: Source) -> tuple[int, int] | None:
    """Length and stride in tokens, if the examples are overlapping windows into one stream."""
    if isinstance(source, TokenStream):
        return source.length, source.length
    if isinstance(source, TokenSource):
        (between, within), length = source.sequences.strides, source.sequences.shape[1] - 1
        if 0 < within <= between <= length * within:
            return length, between // within
    return None


def _generator(stream: int) -> np.random.Generator:
    return np.random.default_rng(np.random.SeedSequence(0, spawn_key=(stream,)))
