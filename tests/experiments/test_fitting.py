"""The studies of small networks: they can be tried, go on where they stopped, and tell the mean."""

import dataclasses
import functools
import importlib
import json

import numpy as np
import pytest

from experiments.studies.common import fitting
from jaxdist.cli import arguments
from jaxdist.data import TreeSource
from tests.data.photos import write_photos
from tests.experiments.test_train import fails
from tests.pairwise import FULL

OWN_DATA = {
    "clips": "drawn",
    "confounders": "own",
    "missing_labels": "data_of",
    "noise": "own",
    "saliency_audit": "own",
}
"""The function that gives a study its data, where `--smoke` leaves these as large as they are."""


def fewer(make):
    """`make`, with 64 examples left in each part of its data set."""

    @functools.cache
    def small(*args):
        whole = make(*args)
        cut = lambda part: TreeSource(part[np.arange(64) * len(part) // 64])
        return dataclasses.replace(whole, train=cut(whole.train), test=cut(whole.test))

    return small


@pytest.mark.slow
@pytest.mark.parametrize(
    ("study", "row"),
    [
        ("clips", "shifted both ways"),
        ("confounders", "confused, 40 %"),
        ("covariance", "textures, covariance"),
        ("missing_labels", "student"),
        ("noise", "width 8"),
        ("pseudo_labels", "maps of one"),
        ("pseudo_labels", "Grad-CAM"),
        ("radar", "found, then segmented, pruned"),
        ("saliency_audit", "targeted"),
        ("self_distillation", "students 1"),
    ],
)
def test_a_study_can_be_tried_and_does_nothing_twice(study, row, tmp_path, capsys, monkeypatch):
    run = importlib.import_module(f"experiments.studies.{study}.run")
    if name := OWN_DATA.get(study):
        monkeypatch.setattr(run, name, fewer(getattr(run, name)))
    if row == "maps of one":  # each number of true masks is one more training to compile
        monkeypatch.setattr(run, "FEW", run.FEW[:1])
    words = ["--workdir", str(tmp_path), "--seeds", "0", "--smoke", "--rows", row]
    run.main(words)
    found = json.loads((tmp_path / f"{study}.json").read_text())
    assert [*found] == [row]
    assert (tmp_path / f"{study}.png").exists()
    if study == "covariance" or FULL:  # all studies resume through `fitting.main`
        _, table = capsys.readouterr().out.split("\n\n", 1)
        monkeypatch.setattr(run, "measure", None)
        run.main(words)
        assert capsys.readouterr().out == f"\n{table}"


def test_the_table():
    found = {"a": {"x": [0.5, 0.7], "y": [1.0, 1.0]}, "b": {"x": [0.1, 0.1]}}
    lines = fitting.table(found).splitlines()
    assert lines[0] == "| | x | y |"
    assert lines[2:] == ["| a | 0.6 +- 0.14 | 1 +- 0 |", "| b | 0.1 +- 0 |  |"]


@pytest.mark.slow
def test_a_study_takes_images_of_ones_own(tmp_path, capsys):
    """In a folder, or by name; a folder of results is of one data set."""
    photos, out, seen = write_photos(tmp_path / "photos", (2, 2), 1), tmp_path / "out", []

    def measure(trial, row):
        seen.append(trial.data)
        return {"value": 1.0}

    def run(words=(), **options):
        given = ["--workdir", str(out), "--seeds", "0", *words]
        fitting.main("confounders", "", ["a"], measure, given, **options)

    run(["--data", str(photos)])
    assert (seen[0].input_shape, seen[0].num_classes) == ((32, 32, 3), 2)
    said = fails(capsys, run)
    assert f"--data=None: {out} has results of '{photos}': allowed is another" in said
    out = tmp_path / "other"
    table = functools.partial(arguments.images, columns={"classes": ("mood",)})
    assert "allowed are images with a class each" in fails(capsys, run, "--data", "faces")
    assert "allowed are images with a class each" in fails(capsys, run, "--data", "diabetes")
    assert "is no file" in fails(capsys, functools.partial(run, read=table), "--data", photos)
    (photos / "val" / "class2").mkdir()
    said = fails(capsys, run, "--data", photos)
    assert "class 'class2' has no training files" in said
    (photos / "val" / "class2").rmdir()
    (photos / "train" / "class0" / "image1.JPEG").write_bytes(b"no image")
    assert "image1.JPEG' is broken" in fails(capsys, run, "--data", photos)
