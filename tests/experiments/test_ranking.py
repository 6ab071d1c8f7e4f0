"""Sweeps and reports rank on validation data, and need no scores of the workers or the centre."""

import json

import pytest

from jaxdist.reporting import comparison, panels
from tests.experiments.test_report import lines_of, make, written


def scored(folder, test, validation=None):
    """A finished run of which only the mean was scored."""
    scores = {"test_accuracy": test}
    scores |= {} if validation is None else {"validation_accuracy": validation}
    *lines, last = lines_of()
    del last["worker_accuracies"]
    make(folder / "seed_0", [*lines, last | scores])
    file = folder / "seed_0" / "summary.json"
    summary = json.loads(file.read_text()) | {"train_seconds": 6.0} | scores
    del summary["worker_accuracies"]
    file.write_text(json.dumps(summary))


@pytest.mark.parametrize(
    ("of_lucky", "by", "order"),
    [(0.25, "validation", ["sound", "lucky"]), (None, "test", ["lucky", "sound"])],
)
def test_runs_are_ranked_by_validation_if_all_have_it(tmp_path, monkeypatch, of_lucky, by, order):
    scored(tmp_path / "lucky", test=0.75, validation=of_lucky)
    scored(tmp_path / "sound", test=0.5, validation=0.625)
    monkeypatch.setattr(panels, "overview", lambda *_, **__: None)
    comparison.write(tmp_path, ["lucky", "sound"], [0], target="0.6")
    text = (tmp_path / "comparison.md").read_text()
    head, _, *rows = [line.split(" | ") for line in text.splitlines() if line.startswith("|")]
    assert head[1:3] == ["validation accuracy", "test accuracy"]
    assert "mean worker" not in head
    assert [row[0] for row in rows] == [f"| {name}" for name in order]
    assert [row[-1] for row in rows] == ["6 |", "reached by 0 of 1 |"]
    assert f"ranked by {by} accuracy" in text
    assert f"The target is {by}_accuracy >= 0.6" in text

    page, source = written(tmp_path)
    assert [row[0] for row in page.rows[1:3]] == [f"{name}/seed_0" for name in order]
    assert f"the best {by} accuracy first" in source
