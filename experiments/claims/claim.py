"""What a claim is, and how numbers decide about it."""

import enum
import re
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

import numpy as np
from scipy import stats

Numbers = Mapping[str, Mapping[str, Sequence[float]]]
"""What a study found: by row and measure a value for each seed."""


class Verdict(enum.StrEnum):
    """What is said of a claim."""

    HOLDS = "supported"
    FAILS = "not supported"
    UNCLEAR = "inconclusive"
    UNTESTED = "not tested"
    OPEN = "not run"


class Finding(NamedTuple):
    """A verdict, the means behind it, and their difference with its confidence interval."""

    verdict: Verdict
    result: str = ""
    difference: str = ""


Judge = Callable[[Numbers], Finding]

PROOF = "a theorem"
"""Why a claim is not tested."""

LABELS = {
    "given drops": "step decay",
    "with a temperature": "temperature scaling",
    "mean of 136": "136 channels",
}
"""How the page names baselines whose stored names are not the standard terms."""


class Claim(NamedTuple):
    """A statement that one comparison can test.

    Attributes:
        says: the statement, in our words.
        evidence: the run that tests it, a key of `EVIDENCE`; None if it is not tested.
        judge: gives the verdict from the run's numbers; without evidence, the verdict itself.
        why: why it is not tested.
        reason: an explanation of a failure that was tested after the fact, as a claim with its own
            evidence. Without one, a claim that is not supported is shown with "cause unknown".
    """

    says: str
    evidence: str | None = None
    judge: Judge | Verdict = Verdict.UNTESTED
    why: str = ""
    reason: "Claim | None" = None


class Paper(NamedTuple):
    """A paper, the tests of its claims, and our own questions about its method.

    In `result` and the notes, `{run|row|measure|format}` stands for the mean of stored numbers.
    The words around such a figure are not generated: check them when a run is repeated.

    Attributes:
        about: the paper's short name.
        source: its authors or identifier.
        says: its main claim, for the summary.
        result: what happened here, for the summary.
        claims: tests of what its abstract claims. Only these count in its verdict.
        note: the setting and limits of those tests.
        questions: tests of what the abstract does not claim.
        questions_note: their setting, and further measurements.
    """

    about: str
    source: str
    says: str
    result: str
    claims: Sequence[Claim]
    note: str = ""
    questions: Sequence[Claim] = ()
    questions_note: str = ""


def listed(
    evidence: str, of: str, names: Sequence[str], row: str = "{}", shown: str = ".1%"
) -> str:
    """Text for a note that lists several methods, each with the mean of a stored measure.

    Example:
        >>> listed("permuted", "accuracy", ["er", "si"], "permuted, {}")
        'er {permuted|permuted, er|accuracy|.1%}, si {permuted|permuted, si|accuracy|.1%}'
    """
    return ", ".join(f"{name} {{{evidence}|{row.format(name)}|{of}|{shown}}}" for name in names)


def ahead(
    ours: str,
    *others: str,
    of: str,
    scale: float = 100,
    unit: str = "%",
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
        means = f"{values[ours].mean():.4g} vs {values[hardest].mean():.4g}{unit}"
        if len(others) > 1:
            means += f" ({_label(hardest, others)})"
        return Finding(verdict, means, _difference(values[ours] - values[hardest]))

    return judge


def above(row: str, bound: float, *, of: str, scale: float = 1, unit: str = "") -> Judge:
    """Whether a measure of a row is above a number, by the confidence interval of its mean."""

    def judge(numbers: Numbers) -> Finding:
        values = scale * np.asarray(numbers[row][of], float)
        means = f"{values.mean():.4g} vs {bound:g}{unit} (threshold)"
        return Finding(decide([interval(values)], bound), means, _difference(values - bound))

    return judge


def always(row: str, *, of: str) -> Judge:
    """Whether something exact was so in every run: its values are 1 or 0."""

    def judge(numbers: Numbers) -> Finding:
        values = numbers[row][of]
        verdict = Verdict.HOLDS if all(values) else Verdict.FAILS
        return Finding(verdict, f"{int(sum(values))} of {len(values)} runs")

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


def _difference(values: np.ndarray) -> str:
    """The mean of paired differences, with its confidence interval."""
    mean, low, high = (round(x, 4) + 0.0 for x in (values.mean(), *interval(values)))
    return f"{mean:+.3g} [{low:.3g}, {high:.3g}]"


def _label(row: str, rows: Sequence[str]) -> str:
    """A baseline's name, without the setting that all baselines share."""
    parts = lambda name: re.split(r", |: |^rule=", name)
    name = ", ".join(part for part in parts(row) if not all(part in parts(each) for each in rows))
    return LABELS.get(name, name)
