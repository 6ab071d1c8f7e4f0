"""The page of all claims, from the numbers that are kept beside this file."""

import collections
import json
import re
import statistics
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from experiments.claims.claim import Claim, Finding, Paper, Verdict
from experiments.claims.evidence import EVIDENCE
from experiments.claims.papers import PAPERS

FOUND = Path(__file__).parent / "found"
PAGE = Path(__file__).parents[1] / "CLAIMS.md"
NUMBERS = ("Means", "Difference [95% CI]", "Verdict")

INTRODUCTION = """# The papers' claims, tested

This page tests what the abstracts of {papers} papers claim, using jaxdist's implementations on
small CPU tasks. **It neither reproduces nor refutes the papers.**

- **Most evidence is on 8x8 digits, often at the accuracy ceiling.** Of {tested} comparisons,
  {digits} come from runs on scikit-learn's digits or images made from them. Methods often reach
  about 98% there, and one test image is worth 0.28 points. Nothing ran on CIFAR-10, ImageNet, a GPU
  or a TPU.
- **GRAWA was tested outside its paper's setting.** The paper trains asynchronously under a time
  budget. We trained synchronously at equal steps, against lightly tuned EASGD and LSGD.
- Methods marked † are reconstructions, so their results describe our version.

## Summary

Verdicts count the comparisons that test the paper's own claims; these often share runs and are not
independent replications. Results also cover [our own questions](#our-own-questions). To repeat a
row, add its command to `python -m experiments.claims --table --workdir runs/claims` in a checkout.
"""

READING = """## How to read the comparisons

Each comparison gives the method's mean, the baseline's mean, and their difference, paired by seed,
with a 95% confidence interval (Student's t). Percentages are test accuracies unless stated. With
several baselines, the one that decides the verdict is named.

- **Supported:** the interval lies on the claim's side, for every baseline.
- **Not supported:** it lies wholly on the other side, for some baseline.
- **Inconclusive:** neither.

Thresholds are ours. Intervals are not corrected for multiple comparisons, so some verdicts are
chance. E1, E2 and so on refer to
[explanations tested after the fact](#explanations-tested-after-the-fact). Each study's folder in
`experiments/studies/` has a README with its method, limits and plots.
"""

QUESTIONS = """## Our own questions

The abstracts do not make these claims, and they do not count in a paper's verdict.
"""

EXPLANATIONS = """## Explanations tested after the fact

We chose these checks after seeing a claim fail, often on the same data. Each verdict applies to the
check and does not establish the cause.
"""

RUNS = """## Commands and hardware

`python -m experiments.claims --run NAME --workdir DIR` runs a command below, adding `--workdir`,
and replaces the per-seed numbers in `experiments/claims/found/NAME.json`. `--data FOLDER` locates
Fashion-MNIST, and `--table` regenerates this page.

"Settings" is the number of hyperparameter settings tried per method, on held-out training data
(`logistic`: on the training loss); 1 means no tuning. Runs used JAX 0.10.2 in float32 on one AMD
EPYC core, sometimes shared. Other processors, and the CPU convolution code written since, round
differently, which can move results about as much as a seed does.
"""


def page() -> str:
    """The whole page as Markdown."""
    found = {file.stem: json.loads(file.read_text()) for file in sorted(FOUND.glob("*.json"))}
    papers = [paper for field in PAPERS.values() for paper in field]
    claims = [claim for paper in papers for claim in paper.claims]
    claims += [claim for paper in papers for claim in paper.questions]
    data = [EVIDENCE[claim.evidence].data for claim in claims if claim.evidence]
    failed = [claim for claim in claims if judged(claim, found).verdict == Verdict.FAILS]
    reasons = [*dict.fromkeys(claim.reason for claim in failed if claim.reason)]
    digits = sum("digits" in each for each in data)
    parts = [
        INTRODUCTION.format(papers=len(papers), tested=len(data), digits=digits),
        summary(papers, found),
        READING,
    ]
    for field, of_field in PAPERS.items():
        parts.append(f"## {field}\n")
        for paper in of_field:
            note = f"{paper.source}. {paper.note}".strip()
            parts += [f"### {paper.about}\n", *section(note, paper.claims, reasons, found)]
    parts.append(QUESTIONS)
    for paper in papers:
        if paper.questions or paper.questions_note:
            parts.append(f"### Beyond {paper.about}\n")
            parts += section(paper.questions_note, paper.questions, reasons, found)
    parts += [EXPLANATIONS, explanations(reasons, found), RUNS, commands(found)]
    return filled("\n".join(parts), found)


def judged(claim: Claim, found: Mapping[str, Any]) -> Finding:
    """What is said of a claim, by the numbers that there are."""
    if isinstance(claim.judge, Verdict):
        return Finding(claim.judge)
    if claim.evidence not in found:
        return Finding(Verdict.OPEN)
    return claim.judge(found[claim.evidence]["numbers"])


def filled(text: str, found: Mapping[str, Any]) -> str:
    """The text with each `{run|row|measure|format}` replaced by the mean of those stored numbers.

    Example:
        >>> found = {"flat": {"numbers": {"SGD": {"accuracy": [0.5, 0.75]}}}}
        >>> filled("SGD reaches {flat|SGD|accuracy|.1%}.", found)
        'SGD reaches 62.5%.'
    """

    def mean(match: re.Match[str]) -> str:
        name, row, measure, shown = match[1].split("|")
        if name not in found:
            return f"({Verdict.OPEN})"
        return format(statistics.fmean(found[name]["numbers"][row][measure]), shown)

    return re.sub(r"\{(.+?)\}", mean, text)


def summary(papers: Sequence[Paper], found: Mapping[str, Any]) -> str:
    """The table with one row per paper."""
    rows = []
    for paper in papers:
        claims = (*paper.claims, *paper.questions)
        tests = (*claims, *(claim.reason for claim in claims if claim.reason))
        runs = dict.fromkeys(claim.evidence for claim in tests if claim.evidence)
        data = dict.fromkeys(each for name in runs for each in EVIDENCE[name].data.split(", "))
        anchor = re.sub(r"[^\w\- ]", "", paper.about.lower()).replace(" ", "-")
        name, command = f"[{paper.about}](#{anchor})", f"`--run {' '.join(runs)}`"
        rows.append((name, paper.says, ", ".join(data), paper.result, tally(paper, found), command))
    return table(("Paper", "Claim", "Data", "Result", "Verdict", "Command"), rows)


def tally(paper: Paper, found: Mapping[str, Any]) -> str:
    """How many tests of the paper's own claims have each verdict."""
    counts = collections.Counter(judged(each, found).verdict for each in paper.claims)
    tested = [each for each in Verdict if counts[each] and each != Verdict.UNTESTED]
    return ", ".join(f"{counts[each]} {each}" for each in tested) or Verdict.UNTESTED


def section(
    note: str, claims: Sequence[Claim], reasons: Sequence[Claim], found: Mapping[str, Any]
) -> list[str]:
    """A note, a table of the claims that were tested, and a line for those that were not."""
    rows = []
    for claim in claims:
        if claim.evidence:
            verdict, means, difference = judged(claim, found)
            cause = f"E{reasons.index(claim.reason) + 1}" if claim.reason in reasons else ""
            said = (
                f"{verdict} ({cause or 'cause unknown'})" if verdict == Verdict.FAILS else verdict
            )
            rows.append((claim.says, means, difference, said))
    untested = "; ".join(f"{claim.says} ({claim.why})" for claim in claims if not claim.evidence)
    parts = [f"{note}\n"] if note else []
    parts += [table(("Claim", *NUMBERS), rows)] if rows else []
    return [*parts, f"Not tested: {untested}.\n"] if untested else parts


def explanations(reasons: Sequence[Claim], found: Mapping[str, Any]) -> str:
    """The table of explanations for claims that are not supported."""
    rows = []
    for number, reason in enumerate(reasons, 1):
        verdict, means, difference = judged(reason, found)
        rows.append((f"E{number}. {reason.says} (`{reason.evidence}`)", means, difference, verdict))
    return table(("Check", *NUMBERS), rows)


def commands(found: Mapping[str, Any]) -> str:
    """What was run, or is to be, as a table."""
    rows = []
    for name, evidence in EVIDENCE.items():
        seeds, minutes = "", ""
        if name in found:
            first = next(iter(found[name]["numbers"].values()))
            seeds = str(len(next(iter(first.values()))))
            minutes = f"{found[name]['seconds']['cpu'] / 60:.1f}"
        command = re.sub(r"(^|&& )(?=experiments\.)", r"\1python -m ", evidence.command)
        rows.append((f"`{name}`", f"`{command}`", seeds, str(evidence.tuned), minutes))
    return table(("Name", "Command", "Seeds", "Settings", "CPU minutes"), rows)


def table(heads: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """A Markdown table."""
    lines = [" | ".join(heads), "|".join(["---"] * len(heads)), *map(" | ".join, rows)]
    return "\n".join([*lines, ""])
