"""Reads how much memory a program needs from the error of a compiler that refuses it."""

import re
from typing import NamedTuple

_SIZE = r"[\d.]+[KMGT]?"
_UNITS = {"K": 2**10, "M": 2**20, "G": 2**30, "T": 2**40}
_WORDINGS = (
    rf"\((?P<needed>{_SIZE})B?\) exceeds available HBM \((?P<capacity>{_SIZE})B?\)",
    rf"Used (?P<needed>{_SIZE})B? of (?P<capacity>{_SIZE})B? hbm",
    r"Allocation \(size=(?P<needed>\d+)\) would exceed memory \(size=(?P<capacity>\d+)\)"
    r"(?!.*\b(?:vmem|smem)\b)",
)


class Refusal(NamedTuple):
    """A TPU compiler's report that a program exceeds a chip's main memory.

    Attributes:
        needed: bytes of the program with its arguments, or of one array that is too large alone.
        capacity: bytes that the chip has.
    """

    needed: int
    capacity: int


def refusal(message: str) -> Refusal | None:
    """The figures in a compiler's error; None if it is not about the chip's main memory.

    Example:
        >>> refusal("Ran out of memory in memory space hbm. Used 2.00G of 512.00M hbm.")
        Refusal(needed=2147483648, capacity=536870912)
    """
    for wording in _WORDINGS:
        if match := re.search(wording, message):
            return Refusal(_bytes(match["needed"]), _bytes(match["capacity"]))
    return None


def _bytes(size: str) -> int:
    return round(float(size.rstrip("KMGT")) * _UNITS.get(size[-1], 1))
