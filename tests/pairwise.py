"""Small covers of a product of test parameters. `TESTS_FULL=1` runs the full product."""

import itertools
import os
from collections.abc import Iterable

FULL = os.environ.get("TESTS_FULL", "0") not in ("", "0")


def pairwise(*factors: Iterable) -> list[tuple]:
    """Rows of the product in which every value of a factor meets every value of each other factor.

    Rows with many new pairs are taken first. The last pass takes every row that still has a new
    pair, so no pair is left out. The result is the same in every process.
    """
    values = [list(factor) for factor in factors]
    rows = list(itertools.product(*(range(len(factor)) for factor in values)))
    if not FULL and len(values) > 2:
        pairs = {row: {*itertools.combinations(enumerate(row), 2)} for row in rows}
        covered, rows = set(), []
        for least in range(len(values) * (len(values) - 1) // 2, 0, -1):
            for row, of_row in pairs.items():
                if len(of_row - covered) >= least:
                    covered |= of_row
                    rows.append(row)
    return [tuple(factor[i] for factor, i in zip(values, row, strict=True)) for row in sorted(rows)]


def each_once(*factors: Iterable) -> list[tuple]:
    """Rows of the product in which every value occurs: shorter factors repeat in turn."""
    values = [list(factor) for factor in factors]
    if FULL:
        return list(itertools.product(*values))
    return [tuple(of[i % len(of)] for of in values) for i in range(max(map(len, values)))]


def share(values: Iterable, index: int, of: int) -> list:
    """The values for test number `index`, where `of` related tests divide them among themselves."""
    return list(values) if FULL else list(values)[index::of]


def only(values: Iterable, *chosen: object) -> list:
    """The chosen values, for a costly test of something that the other values do alike."""
    values = list(values)
    assert all(value in values for value in chosen), f"{chosen} are not all among {values}"
    return [value for value in values if FULL or value in chosen]
