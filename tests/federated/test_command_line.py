"""Federated runs from the command line: which algorithm, its options, and what is refused."""

import dataclasses
import json

import jax
import numpy as np
import pytest

from jaxdist import cli, data, recipes
from jaxdist.cli import sweep, train
from jaxdist.config import Clock, build, component, from_plain
from jaxdist.federated import ALGORITHMS


@pytest.fixture
def trained(monkeypatch):
    """The runs that a command would have trained."""
    runs = []

    def instead(run, workdir, **_):
        runs.append(run)
        raise ValueError("stopped by the test")

    monkeypatch.setattr("jaxdist.training.train", instead)
    return runs


def ends(capsys, *words, main=train.main):
    """What a command that must end with status 2 says, in one line."""
    with pytest.raises(SystemExit) as stop:
        main(["--config" + "s" * (main is sweep.main), "federated_digits", *map(str, words)])
    said = capsys.readouterr().err
    assert stop.value.code == 2
    assert said.count("\n") == 1
    return said


def test_the_algorithm_and_its_options(trained, capsys, tmp_path):
    """Those of the configuration, unless others are written; the run says which it is."""
    words = "--workdir", tmp_path, "--algorithm", "fedprox", "--federated.cohort", "4"
    ends(capsys, *words, "--algorithm.weighting", "uniform", "--steps", "7")
    (run,) = trained
    assert (run.rule, run.steps, run.way.cohort.size) == ("fedprox", 7, 4)
    assert run.description["algorithm"] == {
        "factory": "fedprox",
        "mu": 0.1,
        "weighting": "uniform",
    }
    assert len(run.way.parts) == 30
    assert sum(map(len, run.way.parts)) == len(run.dataset.train)


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_any_algorithm_goes_with_the_configuration(algorithm):
    """On a virtual clock, which some go by."""
    config = recipes.load("federated_digits", algorithm=algorithm)
    config = dataclasses.replace(config, clock=Clock(step_seconds=1.0))
    run = build(config)
    assert run.way.algorithm.client is not None
    assert from_plain(json.loads(json.dumps(config.plain()))) == config


def test_an_algorithm_goes_with_other_configurations_and_is_in_none_without():
    config = recipes.load("digits", algorithm="fedavg")
    assert build(config)
    assert recipes.load("digits", algorithm="none") == recipes.load("digits")
    assert {"algorithm", "federated", "partition"} & {*recipes.load("digits").plain()} == set()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--federated.cohort", "31"], "cohort=31: allowed are integers to 30, the clients"),
        (["--federated.local_epochs", "0"], "local_epochs=0: allowed are integers from 1"),
        (["--federated.dropped", "3", "3"], "dropped=(3, 3): allowed is each client once"),
        (["--rule", "easgd"], "rule='easgd': allowed with algorithm='fedavg' is the default"),
        (
            ["--with", "shards=dirichlet(alpha=0.1)"],
            "shards='dirichlet': allowed with algorithm='fedavg' is the default, 'iid'",
        ),
        (
            ["--with", "teacher=service(teachers=('127.0.0.1:1',))"],
            "teacher='service': allowed with algorithm='fedavg' is a file of soft labels",
        ),
        (["--federated.features", "rotate"], "unknown feature skew 'rotate'"),
        (["--microbatches", "2"], "microbatches=2: allowed with algorithm='fedavg' is"),
        (["--algorithm", "fedpro"], "unknown algorithm 'fedpro'; did you mean 'fedprox'?"),
        (["--algorithm", "fedavg", "fedprox"], "--algorithm fedavg fedprox: allowed is one"),
        (["--algorithm", "fedprox", "--algorithm.mu", "-1"], "mu=-1.0: allowed are finite"),
        (["--algorithm", "fedopt(server='adam(rate=-1)')"], "rate=-1: allowed are finite"),
        (["--algorithm", "fedcurv", "--algorithm.lam", "-1"], "lam=-1.0: allowed are finite"),
        (
            ["--algorithm", "fednova", "--optimizer.momentum", "0.9"],
            "the clients' optimizer is sgd without Nesterov's momentum",
        ),
        (
            ["--federated.compress", "int8", "--federated.clip", "1"],
            "federated.compress='int8', federated.clip=1.0: allowed is one of them",
        ),
        (["--algorithm", "fedda(b2=0.9)"], "b2=0.9 changes nothing with base='sgdm'"),
        (["--algorithm", "fedasync(b=3.0)"], "b=3.0 changes nothing with decay='poly'"),
        (["--algorithm", "fedbuff"], "clock.step_seconds=0: allowed are seconds above 0 with an"),
        (["--clock.pauses", "1", "2", "3"], "clock.pauses=((1, 2, 3.0),): allowed with algorithm="),
        (["--federated.noise", "1"], "federated.noise=1.0: allowed without federated.clip is 0"),
        (["--federated.store", "x"], "allowed is None, as the algorithm's clients keep nothing"),
        (["--federated.aggregate", "krum(bad=9)"], "aggregate='krum' for 10 workers"),
        (
            ["--federated.local_steps", "3", "--federated.local_epochs", "2"],
            "--federated.local_epochs would change nothing",
        ),
        (["--local", "unroll"], "--local would change nothing"),
        (["--revive_every", "5"], "--revive_every would change nothing"),
    ],
)
def test_what_is_refused_in_one_line(words, message, capsys, tmp_path):
    assert message in ends(capsys, "--workdir", tmp_path / "run", *words)
    assert not (tmp_path / "run").exists()


def test_clients_see_images_in_their_own_way(trained, capsys, tmp_path):
    ends(capsys, "--workdir", tmp_path, "--federated.features", "rotation(turns=2)")
    (run,) = trained
    (first, second, *_), train = run.way.parts, run.dataset.train
    clean = data.digits().train
    np.testing.assert_array_equal(train[first][0], clean[first][0])
    np.testing.assert_array_equal(train[second][0], np.rot90(clean[second][0], 2, axes=(1, 2)))


def test_clients_learn_of_a_teacher(tmp_path):
    """Whose soft labels are in a file: each example comes with its own."""
    logits = np.random.default_rng(0).normal(size=(len(data.digits().train), 10))
    np.save(tmp_path / "labels.npy", logits)
    config = recipes.load("distill_digits", algorithm="fedavg")
    teacher = component("teacher", "file", path=str(tmp_path / "labels.npy"))
    run = build(dataclasses.replace(config, teacher=teacher, workers=1))
    soft = run.dataset.train[np.array([7])][2]["log_probs"].astype(np.float32)
    np.testing.assert_allclose(soft, logits[[7]], 1e-2, 1e-2)
    _, (_, _, metrics) = jax.eval_shape(run.way.program(run), *run.way.inputs(run))
    assert metrics["loss"].shape == (1,)


def test_flags_of_clients_change_nothing_without_an_algorithm(capsys, tmp_path):
    words = "--config", "digits", "--workdir", tmp_path / "run", "--federated.cohort", "4"
    with pytest.raises(SystemExit):
        train.main([str(word) for word in words])
    said = capsys.readouterr().err
    assert "--federated.cohort would change nothing: nothing is federated" in said


@pytest.mark.slow
def test_a_sweep_over_algorithms(trained, capsys, tmp_path):
    """All are checked before the first is trained."""
    words = "--algorithm", "fedavg", "fedprox(mu=0.3)", "--seeds", "0", "--workdir", tmp_path
    assert "stopped by the test" in ends(capsys, *words, main=sweep.main)
    assert [run.rule for run in trained] == ["fedavg"]
    assert cli.load("federated_digits", [], None, "fedprox(mu=0.3)").algorithm.mu == 0.3
    wrong = "--algorithm", "fedavg", "fedprox(mu=-1)", "--seeds", "0", "--workdir", tmp_path
    assert "nothing was trained" in ends(capsys, *wrong, main=sweep.main)
    assert len(trained) == 1
