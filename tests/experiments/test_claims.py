"""The page of claims is made of what is kept, and the verdicts follow from the numbers."""

import itertools
import json
import subprocess
from types import SimpleNamespace

import pytest

from experiments.claims import __main__ as command
from experiments.claims.claim import Verdict, above, ahead
from experiments.claims.evidence import EVIDENCE
from experiments.claims.page import FOUND, PAGE, judged, page
from experiments.claims.papers import PAPERS

CLAIMS = [claim for papers in PAPERS.values() for paper in papers for claim in paper.claims]
REASONS = [claim.reason for claim in CLAIMS if claim.reason]


def test_the_page_is_what_the_command_writes():
    assert PAGE.read_text() == page()


def test_every_claim_has_evidence_or_says_why_not():
    for claim in CLAIMS:
        if isinstance(claim.judge, Verdict):
            assert claim.judge == Verdict.UNTESTED
            assert claim.why, claim.says
        else:
            assert claim.evidence in EVIDENCE, claim.says
    assert {file.stem for file in FOUND.iterdir()} == {*EVIDENCE}
    assert {*EVIDENCE} == {claim.evidence for claim in CLAIMS + REASONS if claim.evidence}


def test_what_does_not_hold_has_a_reason_that_does():
    found = {file.stem: json.loads(file.read_text()) for file in FOUND.iterdir()}
    failed = [claim for claim in CLAIMS if judged(claim, found).verdict == Verdict.FAILS]
    explained = lambda claim: claim.reason and judged(claim.reason, found).verdict == Verdict.HOLDS
    assert [claim.says for claim in failed if not explained(claim)] == []


@pytest.mark.parametrize(
    ("ours", "options", "verdict"),
    [
        ([0.9, 0.8, 0.7], {}, Verdict.HOLDS),
        ([0.7, 0.6, 0.5], {}, Verdict.FAILS),
        ([0.7, 0.6, 0.5], {"less": True}, Verdict.HOLDS),
        ([0.9, 0.6, 0.6], {}, Verdict.UNCLEAR),
        ([0.79, 0.69, 0.59], {"margin": -3}, Verdict.HOLDS),
        ([0.9], {}, Verdict.UNCLEAR),
    ],
)
def test_a_verdict_is_that_of_pairs_of_seeds(ours, options, verdict):
    near = [0.8, 0.7, 0.61][: len(ours)]
    numbers = {"a": {"x": ours}, "b": {"x": near}, "c": {"x": [0.1] * len(ours)}}
    if options.get("less"):
        del numbers["c"]
    found = ahead("a", *[row for row in numbers if row != "a"], of="x", **options)(numbers)
    assert found.verdict == verdict
    assert "b: " in found.result


def test_one_comparison_that_is_lost_is_enough():
    numbers = {"a": {"x": [2.0, 2.1]}, "b": {"x": [1.0, 1.1]}, "c": {"x": [3.0, 3.1]}}
    verdict, result = ahead("a", "b", "c", of="x", scale=1, unit="")(numbers)
    assert verdict == Verdict.FAILS
    assert result.startswith("a: 2.05 +- 0.071; c: 3.05 +- 0.071; difference -1 (-1 to -1)")
    assert result.endswith("ahead with 0 of 2")
    assert above("a", 1, of="x")(numbers).verdict == Verdict.HOLDS


def test_what_is_run_is_kept(tmp_path, monkeypatch):
    def run(words, check):
        assert check
        assert words[1:3] == ["-m", "experiments.studies.symmetry.run"]
        folder = tmp_path / "symmetry"
        assert words[-2:] == ["--workdir", str(folder)]
        folder.mkdir(exist_ok=True)
        (folder / "symmetry.json").write_text('{"a": {"x": [0.1234567, 1]}, "b": {"x": [2, 3]}}')

    monkeypatch.setattr(subprocess, "run", run)
    monkeypatch.setattr(command, "FOUND", tmp_path)
    monkeypatch.setattr(command, "time", SimpleNamespace(monotonic=itertools.count(0, 7).__next__))
    for seconds in (7, 14):  # what goes on adds its time
        command.main(["--run", "symmetry", "--workdir", str(tmp_path)])
        found = json.loads((tmp_path / "symmetry.json").read_text())
        assert found == {
            "seconds": {"wall": seconds, "cpu": 0},
            "numbers": {"a": {"x": [0.12346, 1]}, "b": {"x": [2, 3]}},
        }
