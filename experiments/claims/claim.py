"""What a claim is, and how numbers decide about it."""

import enum
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

import numpy as np
from scipy import stats

from jaxdist.reporting.seeds import spread

Numbers = Mapping[str, Mapping[str, Sequence[float]]]
"""What a study found: by row and measure a value for each seed."""


class Verdict(enum.StrEnum):
    """What is said of a claim."""

    HOLDS = "holds"
    FAILS = "does not hold"
    UNCLEAR = "not at this scale"
    UNTESTED = "cannot be tested here"
    OPEN = "not run yet"


class Finding(NamedTuple):
    """A verdict, and the numbers that it rests on."""

    verdict: Verdict
    result: str = ""


Judge = Callable[[Numbers], Finding]

PROOF = "a theorem, which no run can show"
"""Why there is no evidence."""


class Claim(NamedTuple):
    """A sentence of an abstract that can be checked.

    Attributes:
        says: it, in our words.
        evidence: the name of what tests it, a key of `EVIDENCE`; None if it cannot be tested here.
        judge: decides by its numbers; without evidence the verdict itself.
        why: a remark on the verdict.
        reason: why it does not hold, if so: a claim of our own, with its own evidence.
    """

    says: str
    evidence: str | None = None
    judge: Judge | Verdict = Verdict.UNTESTED
    why: str = ""
    reason: "Claim | None" = None


class Paper(NamedTuple):
    """A paper: what it is about, where it is, and what its abstract claims."""

    about: str
    source: str
    claims: Sequence[Claim]


def ahead(
    ours: str,
    *others: str,
    of: str,
    scale: float = 100,
    unit: str = " %",
    less: bool = False,
    margin: float = 0,
) -> Judge:
    """Whether a row is better than each of the others, seed by seed.

    The claim holds if all 95 % confidence intervals of the mean difference lie above the margin,
    and does not if one lies below it.

    Args:
        ours: the row.
        others: those that it is compared with.
        of: the measure.
        scale: what numbers are multiplied by before they are shown.
        unit: what follows them.
        less: whether less is better.
        margin: how much better it must be, in the unit; below 0 it may be a little worse.
    """

    def judge(numbers: Numbers) -> Finding:
        values = {row: scale * np.asarray(numbers[row][of], float) for row in (ours, *others)}
        sign = -1 if less else 1
        apart = {row: sign * (values[ours] - values[row]) for row in others}
        found = {row: interval(each) for row, each in apart.items()}
        verdict = decide([*found.values()], margin)
        hardest = min(found, key=lambda row: found[row][verdict == Verdict.FAILS])
        shown = [f"{row}: {spread(values[row], unit=unit)}" for row in (ours, hardest)]
        difference = values[ours] - values[hardest]
        mean, low, high = (round(x, 4) + 0.0 for x in (difference.mean(), *interval(difference)))
        won = f"ahead with {(apart[hardest] > 0).sum()} of {len(difference)}"
        shown.append(f"difference {mean:+.3g} ({low:.3g} to {high:.3g}), {won}")
        return Finding(verdict, "; ".join(shown))

    return judge


def above(row: str, bound: float, *, of: str, scale: float = 1, unit: str = "") -> Judge:
    """Whether a measure of a row is above a number, by the confidence interval of its mean."""

    def judge(numbers: Numbers) -> Finding:
        values = scale * np.asarray(numbers[row][of], float)
        return Finding(decide([interval(values)], bound), f"{row}: {spread(values, unit=unit)}")

    return judge


def always(row: str, *, of: str) -> Judge:
    """Whether something exact was so in every run: its values are 1 or 0."""

    def judge(numbers: Numbers) -> Finding:
        values = numbers[row][of]
        verdict = Verdict.HOLDS if all(values) else Verdict.FAILS
        return Finding(verdict, f"{row}: {of} in {int(sum(values))} of {len(values)}")

    return judge


def interval(values: np.ndarray) -> tuple[float, float]:
    """The 95 % confidence interval of the mean, by Student's t; unbounded for one value.

    Example:
        >>> low, high = interval(np.array([1.0, 2.0, 3.0]))
        >>> round(low, 2), round(high, 2)
        (-0.48, 4.48)
    """
    if len(values) < 2:
        return -np.inf, np.inf
    half = stats.t.ppf(0.975, len(values) - 1) * stats.sem(values)
    return float(values.mean() - half), float(values.mean() + half)


def decide(intervals: Sequence[tuple[float, float]], bound: float) -> Verdict:
    """Whether all of what is measured is above a bound."""
    if all(low > bound for low, _ in intervals):
        return Verdict.HOLDS
    return Verdict.FAILS if any(high < bound for _, high in intervals) else Verdict.UNCLEAR
