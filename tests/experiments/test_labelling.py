"""The studies of active learning: their ledgers, tables and figures."""

import json

import numpy as np
import pytest

from experiments.studies.active import data
from experiments.studies.active import run as study
from experiments.studies.common import labelling
from experiments.studies.poal import run as poal

LITTLE = "--steps 20 --rounds 2 --batch 10 --seeds 0 1 --model mlp(widths=())"


@pytest.mark.slow
def test_strategies_with_strangers(tmp_path, capsys):
    words = [*LITTLE.split(), "--workdir", str(tmp_path), "--classes", "3", "8", "--strategies"]
    study.main([*words, "random"])
    study.main([*words, "random", "poal(fronts=3)"])
    *_, table, _ = capsys.readouterr().out.split("\n\n")
    text = (tmp_path / "active.md").read_text()
    assert "| `poal(fronts=3)` |" in text
    assert "more than random" in text
    assert "of the same seed" in table
    found = json.loads((tmp_path / "active.json").read_text())
    assert [*found] == ["random", "poal(fronts=3)"]
    assert np.shape(found["random"]["strangers"]) == (2,)
    assert (tmp_path / "active.png").stat().st_size > 10_000
    with pytest.raises(SystemExit):
        study.main([*words, "rando"])
    assert "unknown strategy 'rando'; did you mean 'random'?" in capsys.readouterr().err


@pytest.mark.slow
def test_the_plane_of_both_aims(tmp_path):
    words = "--strategies poal --pools digits_3_8 --seeds 0 1 --rounds 1 --steps 20 --workdir"
    poal.main([*words.split(), str(tmp_path)])
    assert (tmp_path / "plane.png").stat().st_size > 20_000
    assert (tmp_path / "digits_3_8" / "poal.md").exists()


@pytest.mark.parametrize(
    ("name", "columns", "classes"),
    [("titanic", 17, 2), pytest.param("docstrings", 100, 10, marks=pytest.mark.slow)],
)
def test_a_table_and_texts(name, columns, classes):
    dataset = data.OWN[name]()
    x, y = dataset.train[np.arange(len(dataset.train))]
    assert dataset.input_shape == x.shape[1:] == (columns,)
    assert np.isfinite(x).all()
    assert {*y.tolist()} == {*range(classes)}
    assert len(dataset.test) > 300


def test_the_table_pairs_seeds():
    of = lambda *area: {"area": np.array(area), "end": np.array(area), "seconds": 0.5}
    text = labelling.table({"random": of(0.5, 0.7), "badge": of(0.6, 0.8)}, "accuracy", 100, " %")
    _, _, best, random, *_ = text.splitlines()
    assert best == "| `badge` | 70 +- 14 % | +10.00 (0.00) | 70 +- 14 % | 0.5 |"
    assert random == "| `random` | 60 +- 14 % |  | 60 +- 14 % | 0.5 |"
