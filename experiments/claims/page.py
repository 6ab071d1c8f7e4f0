"""The page of all claims, from the numbers that are kept beside this file."""

import collections
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from experiments.claims.claim import Claim, Finding, Verdict
from experiments.claims.evidence import EVIDENCE
from experiments.claims.papers import PAPERS

FOUND = Path(__file__).parent / "found"
PAGE = Path(__file__).parents[1] / "CLAIMS.md"
INTRODUCTION = """# Claims

What the abstracts of the papers say whose methods jaxdist has, in our words, and whether it is so
here: on small tasks, which two CPU cores can do. Many methods are reconstructions, as their
documentation says.

* **{HOLDS}**: the 95 % confidence interval of the mean difference, over pairs of the same seed,
  lies on the claim's side; of several comparisons each does.
* **{FAILS}**: one lies wholly on the other side.
* **{UNCLEAR}**: neither. The tasks are too small, or the seeds too few, to tell.
* **{UNTESTED}**, **{OPEN}**: there are no numbers.

Of several methods that one is compared with, the row has the one that decides. With so many rows
some verdicts are chance. Where a claim does not hold, the reason is a claim of ours, which is
judged in the same way. Reasons were looked for after the results were seen.

```
python -m experiments.claims --run NAME --workdir runs/claims --data FOLDER
python -m experiments.claims --table
```

The first command runs what has that name under "What was run", and keeps its numbers in
`experiments/claims/found`; the second writes this page from them. FOLDER has the files of
Fashion-MNIST. The times are of one core of an AMD EPYC, at times shared with other work, most with
a fresh `JAX_COMPILATION_CACHE_DIR`. Nothing was run on CIFAR-10 or ImageNet.
"""


def page() -> str:
    """The whole page as Markdown."""
    found = {file.stem: json.loads(file.read_text()) for file in sorted(FOUND.glob("*.json"))}
    verdicts: collections.Counter[Verdict] = collections.Counter()
    sections = []
    for field, papers in PAPERS.items():
        sections.append(f"## {field}\n")
        for paper in papers:
            rows = ["| claim | verdict | numbers | why | evidence |", "|---|---|---|---|---|"]
            for claim in paper.claims:
                verdict, result = judged(claim, found)
                verdicts[verdict] += 1
                name = f"`{claim.evidence}`" if claim.evidence else ""
                cells = claim.says, verdict, result, explained(claim, verdict, found), name
                rows.append(f"| {' | '.join(cells)} |")
            sections.append("\n".join([f"### {paper.about}\n", f"{paper.source}\n", *rows, ""]))
    counts = ", ".join(f"{verdict} {verdicts[verdict]}" for verdict in Verdict)
    names = {verdict.name: verdict.value for verdict in Verdict}
    head = INTRODUCTION.format(**names), f"Of {verdicts.total()} claims: {counts}.\n"
    return "\n".join([*head, *sections, commands(found)])


def judged(claim: Claim, found: Mapping[str, Any]) -> Finding:
    """What is said of a claim, by the numbers that there are."""
    if isinstance(claim.judge, Verdict):
        return Finding(claim.judge)
    if claim.evidence not in found:
        return Finding(Verdict.OPEN)
    return claim.judge(found[claim.evidence]["numbers"])


def explained(claim: Claim, verdict: Verdict, found: Mapping[str, Any]) -> str:
    """The remark on a claim; unless it holds also the reason, and what that rests on."""
    if claim.reason is None or verdict == Verdict.HOLDS:
        return claim.why
    says, name, *_ = claim.reason
    reason = f"{says} (`{name}`, {': '.join(judged(claim.reason, found))})"
    return "; ".join(filter(None, [claim.why, reason]))


def commands(found: Mapping[str, Any]) -> str:
    """What was run, or is to be, as a table."""
    heads = ("name", "command", "data", "seeds", "tuned", "minutes: wall, CPU")
    rows = [f"| {' | '.join(heads)} |", "|---" * len(heads) + "|"]
    for name, evidence in EVIDENCE.items():
        seeds, minutes = "", ""
        if name in found:
            first = next(iter(found[name]["numbers"].values()))
            seeds = str(len(next(iter(first.values()))))
            minutes = ", ".join(f"{each / 60:.1f}" for each in found[name]["seconds"].values())
        command = f"`python -m {evidence.command}`".replace("&& ", "&& python -m ")
        if evidence.larger:
            command += f"; on accelerators with `{'` or `'.join(evidence.larger)}`"
        cells = f"`{name}`", command, evidence.data, seeds, evidence.tuned, minutes
        rows.append(f"| {' | '.join(cells)} |")
    return "\n".join(["## What was run\n", *rows, ""])
