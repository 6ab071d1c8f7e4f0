"""Pairwise coverage of a product of test parameters. `TESTS_FULL=1` runs the full product."""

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
