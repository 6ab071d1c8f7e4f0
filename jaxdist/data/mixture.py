"""A weighted mixture of sources of sequences."""

from collections.abc import Sequence

import numpy as np

from jaxdist.data.interfaces import Source


class Mixture:
    """All examples of a main source, followed by places that are filled from other sources.

    An epoch is one pass over the main source, and each other source has its share of the epoch's
    places, at least one. A source with fewer examples than places repeats evenly. A larger one is
    divided into a stratum for each place, from which a training batch draws an example at random.
    So no example of it repeats within an epoch, and later epochs reach the rest.

    Args:
        main: pairs (x, y).
        others: sources of the same shapes.
        shares: the fraction of the examples that each of `others` supplies; their sum is below 1.
    """

    draws = 1

    def __init__(self, main: Source, others: Sequence[Source], shares: Sequence[float]):
        self.main, self._sources = main, (main, *others)
        total = len(main) / (1 - sum(shares))
        self._places = [len(main), *(max(round(total * share), 1) for share in shares)]
        self._firsts = np.cumsum([0, *self._places])
        self.digest = " ".join(getattr(source, "digest", "") for source in self._sources)

    def __len__(self) -> int:
        return int(self._firsts[-1])

    def __getitem__(self, indices: np.ndarray) -> tuple[np.ndarray, ...]:
        return self.read(indices, np.zeros((len(indices), 1)))

    def read(self, indices: np.ndarray, draws: np.ndarray) -> tuple[np.ndarray, ...]:
        """The batch at `indices`, `[B]`; `draws` in [0, 1), `[B, 1]`, choose within the strata."""
        indices = np.asarray(indices, np.int64)
        owners = np.searchsorted(self._firsts, indices, "right") - 1
        batches = []
        for owner in np.unique(owners):
            source, rows = self._sources[owner], owners == owner
            place = indices[rows] - self._firsts[owner]
            low, high = ((place + i) * len(source) // self._places[owner] for i in (0, 1))
            batches.append(source[low + (draws[rows, 0] * (high - low)).astype(np.int64)])
        order = np.argsort(np.argsort(owners, kind="stable"))
        return tuple(np.concatenate(parts)[order] for parts in zip(*batches, strict=True))

    @property
    def labels(self) -> np.ndarray:
        """None: the sequences have no classes.

        Raises:
            ValueError: always.
        """
        raise ValueError("a mixture has no labels: use shards that need none (iid)")
