"""The study of fine-tuning: tried from the command line, and its table."""

import json

import chex
import jax
import numpy as np
import pytest

from experiments.studies.fine_tuning import reader
from experiments.studies.fine_tuning import run as fine_tuning
from jaxdist.data import digits
from tests.experiments.test_train import fails


@pytest.mark.slow
def test_it_can_be_tried_with_every_method(tmp_path, monkeypatch, capsys):
    of_one = {name: strengths[:1] for name, strengths in fine_tuning.STRENGTHS.items()}
    monkeypatch.setattr(fine_tuning, "STRENGTHS", of_one)
    words = ["--workdir", str(tmp_path), "--smoke", "--model", "mlp(widths=(8,))"]
    words += ["--learning_rate", "0.1"]  # so that three steps tell the methods apart
    fine_tuning.main(words)
    found = json.loads((tmp_path / "fine_tuning.json").read_text())
    assert [*found] == ["scratch", "plain", "l2_sp", "mixout", "smart", "lnsr", "smart_random"]
    assert len({each["test"][0] for each in found.values()}) > 2
    assert (tmp_path / "fine_tuning.png").exists()
    monkeypatch.setattr(fine_tuning, "make_fit", None)
    fine_tuning.main(words)  # nothing is trained twice
    said = fails(capsys, fine_tuning.main, *words, "--labels", "2")
    assert f"--labels=2: {tmp_path} has results of 3" in said


@pytest.mark.slow
def test_the_reader_tells_a_pixel_from_those_before_it():
    dataset = digits()
    task, (x, y) = reader.pretraining(dataset), dataset.train[np.zeros(2, int)]
    x[1, 4, 0] = 255  # the token of number 32
    point = task.init(jax.random.key(0))
    first, second = jax.jit(task.predict)(*point, (x, y))
    assert np.flatnonzero(np.abs(first - second).max(1) > 1e-5)[0] == 32
    params, _ = jax.eval_shape(reader.classifier(dataset).init, jax.random.key(0))
    chex.assert_trees_all_equal_shapes(params["body"], point[0]["body"])


def test_the_table_compares_seed_by_seed():
    plain = fine_tuning.Found(0.0, [0.5, 0.75], [0.25, 0.25])
    other = fine_tuning.Found(0.1, [0.75, 1.0], [0.5, 0.5])
    *_, last = fine_tuning.table({"plain": plain, "lnsr": other}).splitlines()
    assert last == "| `lnsr` | 0.1 | 87.5 +- 18 % | 25 +- 0 % | 75 % | 50 +- 0 % |"
