"""Runs that are attacked and explained: from the command line, alone and in a study."""

import json

import pytest

from experiments.studies.robustness import run as study
from jaxdist.cli import robustness
from tests.experiments.test_train import fails


@pytest.mark.slow
def test_a_study_can_be_tried_and_attacks_nothing_twice(tmp_path, capsys, monkeypatch):
    words = ["--workdir", str(tmp_path), "--smoke"]
    monkeypatch.setattr(study, "OBJECTIVES", ("standard", "rat"))
    study.main(words)
    run = tmp_path / "rat" / "seed_0"
    models = json.loads((run / robustness.FILE).read_text())["accuracies"]
    left = models["mean"]["curve"]
    assert 0 <= left[-1] <= left[0] <= models["mean"]["clean"] <= 1
    assert (tmp_path / "robustness.png").exists()
    _, table = capsys.readouterr().out.split("\n\n", 1)
    monkeypatch.setattr(robustness, "robust_curve", None)
    study.main(words)
    assert capsys.readouterr().out == f"\n{table}"
    explained = ["--epsilon", "0.1", "--steps", "3", "--explainers", "gradient"]
    robustness.main(["--workdir", str(run), *explained])
    assert (run / "explanations.png").exists()
    said = fails(capsys, robustness.main, "--workdir", run, "--explainers", "gradcam")
    assert "did you mean 'grad_cam'" in said


def test_the_table_shows_what_the_margin_loss_finds():
    models = [
        {"clean": 0.9, "cross_entropy": 0.8, "curve": [0.85, 0.8, x, 0.2]} for x in (0.5, 0.7)
    ]
    lines = robustness.table({"rat": models}, 0.1, "linf").splitlines()
    assert lines[2] == "| rat | 90 +- 0 % | 80 +- 0 % | 60 +- 14 % |"
