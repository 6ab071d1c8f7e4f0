"""The studies of many clients: which runs they make, and what their tables say."""

import dataclasses
import itertools
import json

import numpy as np
import pytest

from experiments.studies.asynchronous import run as asynchronous
from experiments.studies.common import trials
from experiments.studies.fedcurv import run as fedcurv
from experiments.studies.fedda import run as fedda
from experiments.studies.fedhisyn import run as fedhisyn
from jaxdist import recipes
from jaxdist.config import Clock, build, component


def uploads(config):
    run = build(dataclasses.replace(config, data=component("data", "digits")))
    return run.way.plan(run).sent(run.steps)[0]


@pytest.mark.parametrize("name", fedhisyn.ALGORITHMS)
def test_every_algorithm_of_fedhisyn_sends_as_much(name):
    assert uploads(fedhisyn.configuration(name, "iid", 10, 50)) == 50


@pytest.mark.parametrize("name", asynchronous.ALGORITHMS)
def test_every_algorithm_of_asynchronous_sends_as_much(name):
    config = asynchronous.configuration(name, 100, Clock(1.0, sigma=0.5))
    assert uploads(dataclasses.replace(config, partition=component("partition", "iid"))) == 100


def test_a_table_says_what_was_not_reached():
    ended = {"test_accuracy": 0.81, "uploads": 40, "sends": 90, "until": "x"}
    cut = {"test_accuracy": 0.5, "uploads": 600}
    found = {"IID": {"FedHiSyn": [ended, cut], "FedAvg": [ended, ended], "FedAT": [cut]}}
    columns = {"uploads": "to the server", "sends": "between devices"}
    *_, first, second, third = trials.table(found, columns).splitlines()
    assert first == "| IID | FedHiSyn | 40 not reached by 1 of 2 (50 %) | 90 |"
    assert second == "| IID | FedAvg | 40 +- 0 | 90 +- 0 |"
    assert third == "| IID | FedAT | not reached by 1 of 1 (50 %) |  |"


@pytest.fixture
def untrained(monkeypatch):
    """Configurations that were to be trained; how far a run comes is up to `accuracy`."""
    seen = []

    def train(config, folder, progress, stop_if_diverged):
        assert not progress
        seen.append((config, folder))
        folder.mkdir(parents=True)
        last = {"step": config.steps, "test_accuracy": accuracy(config)}
        lines = [{"step": 1, "test_accuracy": 0.1}, last]
        (folder / "metrics.jsonl").write_text("".join(f"{json.dumps(line)}\n" for line in lines))
        return {"steps": config.steps, "test_accuracy": last["test_accuracy"]}

    def accuracy(config):
        """Best where what is tuned, a strength or a rate, is 0.1."""
        options = config.algorithm.options()
        rate = options.get("server_rate", 1.0)
        rate = config.learning_rate if rate == 1 else rate
        return 0.9 - abs(options.get("lam", options.get("mu", rate)) - 0.1)

    monkeypatch.setattr(trials, "build", lambda config: config)
    monkeypatch.setattr(trials, "validated", lambda config: config)
    monkeypatch.setattr(trials, "train", train)
    return seen


@pytest.mark.slow
def test_fedcurv_has_clients_that_pass_over_their_examples_so_often(untrained, tmp_path, capsys):
    words = "--epochs 1 20 --strengths 3 0.1 --rounds 4 --seeds 0 1 --target 0.95"
    fedcurv.main([*words.split(), "--workdir", str(tmp_path), "--data", "there"])
    made = [
        (config.federated.local_epochs, config.algorithm.factory, config.seed)
        for config, folder in untrained
        if folder.name != "validation"
    ]
    assert made == [*itertools.product((1, 20), ("fedavg", "fedprox", "fedcurv"), (0, 1))]
    assert {(c.steps, c.until, c.data.path) for c, _ in untrained} == {(4, "0.95", "there")}
    assert untrained[-1][0].algorithm.lam == 0.1
    assert [f.parent.name for _, f in untrained if f.name == "validation"] == ["3", "0.1"] * 4
    text = (tmp_path / "fedcurv.md").read_text()
    assert text in capsys.readouterr().out
    assert "| E = 20 | fedcurv | not reached by 2 of 2 (90 +- 0 %) |" in text
    assert "* E = 20, fedcurv: lam = 0.1\n" in text
    assert (tmp_path / "fedcurv.png").read_bytes().startswith(b"\x89PNG")


@pytest.mark.slow
def test_fedda_compares_each_algorithm_at_its_best_rate(untrained, tmp_path):
    words = "--rates 0.01 0.1 0.5 --seeds 0 1 --rounds 20"
    fedda.main([*words.split(), "--workdir", str(tmp_path)])
    rows = (tmp_path / "fedda.md").read_text().splitlines()[2:]
    assert len(rows) == sum(map(len, fedda.BASES.values())) + len(fedda.BASES)
    assert all(row.endswith("| 0.1 | 90 +- 0 % |") for row in rows)
    folders = [folder for _, folder in untrained]
    assert len({*folders}) == len(folders)
    ends = [
        c.algorithm.options().get("full_batch_from") for c, f in untrained if "without" in f.parts
    ]
    assert ends == [20] * 2 * len(fedda.BASES)


@pytest.mark.parametrize(
    ("name", "parts_of"),
    [("federated_digits", lambda run: run.way.parts), ("digits", lambda run: run.shards)],
)
def test_validation_data_are_a_tenth_of_what_each_client_or_worker_has(name, parts_of):
    run = build(recipes.load(name))
    held = trials.validated(run)
    for part, rest in zip(parts_of(run), parts_of(held), strict=True):
        assert len(part) - len(rest) == -(-len(part) // 10)
        assert {*rest} < {*part}
    taken = np.setdiff1d(np.concatenate(parts_of(run)), np.concatenate(parts_of(held)))
    images = lambda source, at: sorted(image.tobytes() for image in source[at][0])
    test = held.dataset.test
    assert images(test, np.arange(len(test))) == images(run.dataset.train, taken)


@pytest.mark.parametrize("base", fedda.BASES)
def test_every_algorithm_of_fedda_builds(base):
    for algorithm in fedda.BASES[base].values():
        config = fedda.configuration(algorithm, 0.25, 20)
        assert uploads(dataclasses.replace(config, partition=component("partition", "iid"))) == 200
