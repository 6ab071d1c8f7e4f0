"""Runs that are attacked and explained: from the command line, alone and in a study."""

import argparse
import json
import types

import numpy as np
import pytest

from experiments.studies.robustness import run as study
from jaxdist import formats, recipes
from jaxdist.cli import robustness
from jaxdist.config.parts import make_task
from jaxdist.data import Dataset, TreeSource
from jaxdist.models import Model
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


@pytest.mark.slow
def test_float_images_of_any_range_and_channels_keep_their_accuracy(tmp_path, monkeypatch):
    """The model compares its first pixel with 0, the middle of the range; the label is the sign."""
    x = np.linspace(-1, 1, 10, dtype=np.float32).reshape(10, 1, 1, 1) * np.ones((1, 1, 2, 2))
    source = TreeSource((x, (x[:, 0, 0, 0] > 0).astype(np.int32)))
    dataset = Dataset(source, source, (1, 2, 2), 2)
    model = Model(None, lambda p, state, x, *_: (x[:, 0, 0, :1] * np.array([[-1.0, 1.0]]), state))
    loaded = types.SimpleNamespace(run=types.SimpleNamespace(dataset=dataset), step=1)
    vars(loaded).update(names=["mean"], finite_workers=[], point=lambda which: ({}, {}))
    config = recipes.load("digits", objective="pgd")
    loaded.task = make_task(config, model, dataset)
    monkeypatch.setattr(robustness, "load", lambda folder, base: loaded)
    settings = {"epsilon": 0.1, "norm": "linf", "steps": 2, "examples": 0}
    stale = {"step": 1, "settings": settings, "accuracies": {"mean": {"clean": 0.5}}}
    (tmp_path / robustness.FILE).write_text(json.dumps(formats.stamped("robustness", stale)))
    args = argparse.Namespace(**settings, of=["mean"], explainers=["gradient"])
    found = robustness.measure(tmp_path, args)["mean"]
    assert (found["clean"], found["curve"]) == (1, [1, 1, 0.8, 0.8])  # pixels are 1/9, 3/9, ...
    assert (tmp_path / "explanations.png").exists()
