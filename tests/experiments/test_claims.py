"""The page of claims is made of what is kept, and the verdicts follow from the numbers."""

import itertools
import json
import subprocess
from types import SimpleNamespace

import pytest

from experiments.claims import __main__ as command
from experiments.claims.claim import Claim, Paper, Verdict, above, ahead
from experiments.claims.evidence import EVIDENCE
from experiments.claims.page import FOUND, PAGE, page, section, tally
from experiments.claims.papers import PAPERS

CLAIMS = [
    claim
    for papers in PAPERS.values()
    for paper in papers
    for claim in (*paper.claims, *paper.questions)
]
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


def test_a_failed_claim_needs_no_explanation():
    found = {"run": {"numbers": {"a": {"x": [0.1, 0.2]}, "b": {"x": [0.6, 0.7]}}}}
    reason = Claim("b is better", "run", ahead("b", "a", of="x"))
    failed = Claim("a is better", "run", ahead("a", "b", of="x"))
    (table,) = section("", [failed, failed._replace(reason=reason)], [reason], found)
    assert table.splitlines()[2:] == [
        "a is better | 15 vs 65% | -50 [-50, -50] | not supported (cause unknown)",
        "a is better | 15 vs 65% | -50 [-50, -50] | not supported (E1)",
    ]


def test_our_own_questions_do_not_count_in_the_verdict_of_a_paper():
    found = {"run": {"numbers": {"a": {"x": [0.1, 0.2]}, "b": {"x": [0.6, 0.7]}}}}
    won, lost = (Claim("", "run", ahead(*rows, of="x")) for rows in ("ba", "ab"))
    paper = Paper("", "", "", "", [won, won, Claim("a theorem")], questions=[lost])
    assert tally(paper, found) == "2 supported"
    assert tally(paper._replace(claims=[lost, won]), found) == "1 supported, 1 not supported"
    assert tally(paper._replace(claims=[]), found) == "not tested"
    assert tally(paper, {}) == "2 not run"


def test_autodrop_equals_a_constant_rate_in_as_many_seeds_as_the_page_says():
    numbers = json.loads((FOUND / "drops.json").read_text())["numbers"]
    ours, constant = (numbers[f"200 epochs, {row}"]["accuracy"] for row in ("AutoDrop", "constant"))
    same = sum(a == b for a, b in zip(ours, constant, strict=True))
    assert f"exactly in {same} of {len(ours)} seeds" in PAGE.read_text()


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
    assert f"vs {100 * sum(near) / len(near):.4g}%" in found.result


def test_one_comparison_that_is_lost_is_enough():
    numbers = {"a": {"x": [2.0, 2.1]}, "b": {"x": [1.0, 1.1]}, "c": {"x": [3.0, 3.1]}}
    found = ahead("a", "b", "c", of="x", scale=1, unit="")(numbers)
    assert found == (Verdict.FAILS, "2.05 vs 3.05 (c)", "-1 [-1, -1]")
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


def test_a_jaxdist_command_is_run_as_a_module(tmp_path, monkeypatch):
    def run(words, check):
        assert words[1:4] == ["-m", "jaxdist", "sweep"]
        comparison = {"digits,rule=easgd": {"test_accuracy": {"values": [0.5]}}}
        (tmp_path / "digits").mkdir()
        (tmp_path / "digits" / "comparison.json").write_text(json.dumps(comparison))

    monkeypatch.setattr(subprocess, "run", run)
    monkeypatch.setattr(command, "FOUND", tmp_path)
    command.main(["--run", "digits", "--workdir", str(tmp_path)])
    found = json.loads((tmp_path / "digits.json").read_text())
    assert found["numbers"] == {"rule=easgd": {"test_accuracy": [0.5]}}
