"""Prompts and completions packed whole into sequences, with the loss on completions only."""

import bisect
from collections.abc import Sequence

import numpy as np

from jaxdist.data.token_shards import Shard
from jaxdist.data.tokens import TokenStream

MASKED = -1
"""The target of a position that has no loss."""


class PackedRecords(TokenStream):
    """Sequences that each hold as many consecutive records as fit, followed by padding.

    Targets in prompts and padding are `MASKED`. A record of more than T + 1 tokens loses the start
    of its prompt, down to half a sequence; what still does not fit continues in the next sequence.

    Args:
        shards: the files, in order.
        length: T.
        records: `[N, 2]`, the first token of each completion and the token after its last.
        start: the first token of the first record.
        padding: the id that fills x.
        vocabulary: reading an id that is not below it raises `ValueError`.

    Attributes:
        too_long: the number of records that exceed a sequence.
    """

    def __init__(
        self,
        shards: Sequence[Shard],
        length: int,
        records: np.ndarray,
        start: int,
        *,
        padding: int,
        vocabulary: int,
    ):
        self._completions, self._ends = np.ascontiguousarray(records.T)
        ends = self._ends.tolist()
        super().__init__(shards, length, start, ends[-1] if ends else start, vocabulary=vocabulary)
        self.padding = padding
        self.too_long = int(np.sum(np.diff(self._ends, prepend=start) > length + 1))
        spans, record = [], 0
        while record < len(ends):
            completion = int(self._completions[record])
            start = max(start, min(ends[record] - length - 1, completion - (length + 1) // 2))
            while ends[record] - start > length + 1:
                spans.append((start, start + length + 1))
                start += length
            record = bisect.bisect_right(ends, start + length + 1, record)
            spans.append((start, ends[record - 1]))
            start = ends[record - 1]
        self._spans = np.array(spans, np.int64).reshape(-1, 2)

    def __len__(self) -> int:
        return len(self._spans)

    def __getitem__(self, indices: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        spans = self._spans[indices]
        rows = self.rows(spans.tolist(), self.padding)
        places = spans[:, :1] + np.arange(1, self.length + 1)
        record = np.searchsorted(self._ends, places, "right").clip(max=len(self._ends) - 1)
        learned = (places >= self._completions[record]) & (places < spans[:, 1:])
        return rows[:, :-1], np.where(learned, rows[:, 1:], np.int32(MASKED))
