"""The main job, and the table of all rules on the digits, against numbers that are committed."""

import json
import shutil

import numpy as np
import pytest

from experiments.results import measurement, page, record
from experiments.studies.digits import table as digits_table
from jaxdist.cli import train
from jaxdist.rules import RULES

NUMBERS = json.loads(digits_table.NUMBERS.read_text())


def test_the_table_has_all_rules_and_is_made_of_the_numbers():
    assert [*NUMBERS["iid"]] == [*RULES]
    for rules in NUMBERS.values():
        assert all(len(values) == 3 for of in rules.values() for values in of.values())
    assert digits_table.table(NUMBERS) in page.PAGE.read_text("utf-8")


def test_a_new_sweep_replaces_the_numbers_and_the_table(tmp_path, monkeypatch):
    shutil.copytree(measurement.FOLDER, tmp_path / "data")
    monkeypatch.setattr(measurement, "FOLDER", tmp_path / "data")
    monkeypatch.setattr(page, "PAGE", tmp_path / "RESULTS.md")
    monkeypatch.setattr(digits_table, "NUMBERS", tmp_path / "digits.json")
    monkeypatch.setattr(record, "commit", lambda: "abc1234")
    values = {name: {"values": [0.25, 0.5, 0.75]} for name in digits_table.MEASURES}
    values["bytes_sent_per_worker"] = {"values": [2e6] * 3}
    compared = {name: {"rule": {"factory": name}, **values} for name in RULES}
    (tmp_path / "comparison.json").write_text(json.dumps(compared))
    digits_table.main(["--iid", str(tmp_path)])
    stored = json.loads(digits_table.NUMBERS.read_text())
    assert stored["iid"]["easgd"]["test_loss"] == [0.25, 0.5, 0.75]
    assert "\n`easgd` | 50±25 | 50±25 | 2.0\n" in page.PAGE.read_text("utf-8")
    assert measurement.read("digits").commit == "abc1234"


@pytest.mark.slow
def test_the_main_job_gives_what_it_gave(tmp_path):
    """The run of the README: the bytes exactly; one example of 360 may differ, for rounding."""
    command = "--config digits_mgrawa --no-progress --eval_every 0 --checkpoint_every 0"
    train.main([*command.split(), "--workdir", str(tmp_path)])
    summary = json.loads((tmp_path / "summary.json").read_text())
    before = {name: values[0] for name, values in NUMBERS["iid"]["mgrawa"].items()}
    assert summary["bytes_sent_per_worker"] == before["bytes_sent_per_worker"]
    assert summary["test_accuracy"] == pytest.approx(before["test_accuracy"], abs=0.003)
    assert summary["test_loss"] == pytest.approx(before["test_loss"], abs=0.002)
    worst = np.min(summary["worker_accuracies"])
    assert worst == pytest.approx(before["worst_worker_accuracy"], abs=0.003)
