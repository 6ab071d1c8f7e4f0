"""Private runs: what the accountant covers, what is refused, and what a run reports."""

import dataclasses
import json

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from scipy import optimize, stats

from jaxdist import recipes
from jaxdist.cli import train
from jaxdist.config import build
from jaxdist.federated import (
    Algorithm,
    Cohort,
    Together,
    Total,
    compressed,
    epsilon,
    fedavg,
    feddyn,
    moon,
    private,
    robustly,
)
from jaxdist.tasks import ACCURACY
from jaxdist.training.targets import read
from tests.federated.problems import SIZES, federated_run, models, parts


def noisy(algorithm, **options):
    return private(algorithm, **{"clip": 0.5, "noise": 3.0, "cohort": 6} | options)


@pytest.mark.parametrize(
    ("number", "clients", "cohort", "noise", "expected"),
    [
        (1000, 1000, 10, 2.0, 3.576111482350549),
        (100, 30, 10, 1.0, 267.638853586869),
        (100, 30, 30, 4.0, 35.08175401905626),
        (10, 1000, 10, 200.0, 0.01954096167091719),
    ],
)
def test_epsilon_has_the_values_of_dp_accounting(number, clients, cohort, noise, expected):
    """Recorded with dp-accounting 0.6.0; `test_uplink.test_epsilon` compares with it directly."""
    found = epsilon(number, clients=clients, cohort=cohort, noise=noise, delta=1e-5)
    assert found == pytest.approx(expected, rel=1e-9)


def test_epsilon_without_sampling_bounds_that_of_the_gaussian_mechanism():
    mu = 2 * np.sqrt(9) / 10.0  # nine rounds of sensitivity 2
    cdf = stats.norm.cdf
    delta = lambda e: cdf(mu / 2 - e / mu) - np.exp(e) * cdf(-mu / 2 - e / mu)
    exact = optimize.brentq(lambda e: delta(e) - 1e-5, 0, 10)
    assert exact < epsilon(9, clients=5, cohort=5, noise=10.0, delta=1e-5) < 1.15 * exact


@pytest.mark.parametrize("noise", [1e-4, 0.5, 4.0])
def test_epsilon_grows_with_the_cohort_and_from_zero_with_the_rounds(noise):
    of = lambda number, cohort: epsilon(number, clients=30, cohort=cohort, noise=noise, delta=1e-5)
    table = np.array([[of(n, cohort) for n in (0, 1, 2, 100)] for cohort in (1, 10, 20, 29, 30)])
    assert (table[:, 0] == 0).all()
    assert (np.diff(table, axis=0) >= 0).all()
    assert (np.diff(table, axis=1) > 0).all()


@pytest.mark.slow
def test_a_round_without_a_finite_update_gets_noise():
    run = federated_run(noisy(fedavg(), cohort=1), num=1, clients=parts()[1:2], cohort=1, steps=2)
    run.dataset.train.x[:] = np.nan
    points, state = models(run)
    assert int(state.extra["server"].left_out) == 2
    first, second = np.diff([np.concatenate([a.ravel() for a in x]) for x in points], axis=0)
    assert 0.7 < first.std() / (3.0 * 0.5) < 1.3
    assert 0.7 < (first - second).std() / (np.sqrt(2) * 3.0 * 0.5) < 1.3  # independent draws


def test_the_wrapped_server_sees_neither_the_replies_nor_the_key_of_the_noise():
    """Two replies and three with the same sum must look alike; FedDyn uses their number."""
    x, key = jnp.zeros(4), jax.random.key(0)
    totals = [Total(x + 6 / n, (), jnp.float32(n), 11, (), 0, None, key) for n in (2, 3)]
    two, three = (noisy(feddyn()).server(x, x, total)[0] for total in totals)
    np.testing.assert_array_equal(two, three)
    _, seen = noisy(Algorithm(None, lambda x, _, total: (x, total.key))).server(x, (), totals[0])
    assert all(seen != used for used in (key, *jax.random.split(key, 1)))


@pytest.mark.parametrize(
    ("algorithm", "message"),
    [
        (robustly(noisy(fedavg()), "median"), "robust aggregation is unsupported with noise=3.0"),
        (noisy(robustly(fedavg(), "median")), "robust aggregation is unsupported with noise=3.0"),
        (compressed(noisy(fedavg()), "sign"), "client was changed after private"),
        (noisy(noisy(fedavg()), noise=0.0), "client was changed after private"),
        (noisy(fedavg())._replace(server=fedavg().server), "server was changed"),
        (noisy(fedavg())._replace(weighting="examples"), "weighting was changed"),
        (noisy(fedavg())._replace(agenda=Together), "agenda was changed"),
        (noisy(fedavg())._replace(first=lambda local, _: local.examples), "first was changed"),
    ],
)
def test_what_the_accountant_does_not_cover_is_refused(algorithm, message):
    run = federated_run(algorithm)
    with pytest.raises(ValueError, match=message):
        run.way.make_advance(run, None, None, None)


@pytest.mark.slow
def test_what_a_run_accounts_for():
    def spent(algorithm, **options):
        run = federated_run(algorithm, **options)
        counts = run.way.counts(run, 2)
        return counts.get("epsilon"), counts.get("delta")

    def expected(number=2, cohort=6, delta=1e-5):
        return epsilon(number, clients=len(SIZES), cohort=cohort, noise=3.0, delta=delta), delta

    assert expected(cohort=1) < expected(cohort=len(SIZES))
    assert spent(noisy(fedavg(), delta=1e-3), dropped=(0, 1)) == expected(delta=1e-3)
    assert spent(noisy(fedavg()), cohort=1) == expected(cohort=1)  # not the denominator
    for stateful in (moon(), feddyn(), compressed(fedavg(), "sign")):
        assert spent(noisy(stateful), cohort=1) == expected(cohort=len(SIZES))
    early = {"until": read("test_accuracy>=0.9", ACCURACY), "eval_every": 1}
    assert spent(noisy(fedavg()), **early) == expected(number=5)
    assert spent(noisy(fedavg(), noise=0.0)) == (None, None)


def test_clipping_alone_allows_weighted_sampling():
    run = federated_run(noisy(fedavg(), noise=0.0))
    way = dataclasses.replace(run.way, cohort=Cohort(6, "weighted"))
    assert way.counts(run, 1)["uploads"] == 6


WORDS = [
    *("--config", "federated_digits", "--workers", "1", "--steps", "2", "--eval_every", "0"),
    *("--model.widths", "4", "--federated.clip", "0.5", "--federated.noise", "4"),
]


def test_the_command_refuses_noise_with_weighted_sampling(tmp_path, capsys):
    with pytest.raises(SystemExit, match="2"):
        train.main([*WORDS, "--workdir", str(tmp_path), "--federated.sampling", "weighted"])
    assert "sampling='weighted' is unsupported with noise=4.0" in capsys.readouterr().err
    assert not (tmp_path / "config.json").exists()


@pytest.mark.slow
def test_the_command_reports_epsilon(tmp_path, capsys):
    train.main([*WORDS, "--federated.delta", "1e-4", "--workdir", str(tmp_path)])
    summary = json.loads((tmp_path / "summary.json").read_text())
    expected = epsilon(2, clients=30, cohort=10, noise=4.0, delta=1e-4)
    assert (summary["epsilon"], summary["delta"]) == (expected, 1e-4)
    said = capsys.readouterr().out  # in the last progress line, and in the final report
    assert said.count(f"epsilon {expected:.4g} at delta 0.0001") == 2


def test_a_stored_run_with_noise_and_weighted_sampling_can_be_built():
    """Earlier releases trained such runs, and loading one builds it."""
    config = recipes.load("federated_digits")
    options = dataclasses.replace(config.federated, sampling="weighted", clip=0.5, noise=4.0)
    run = build(dataclasses.replace(config, federated=options))
    assert (run.way.cohort.sampling, run.way.algorithm.privacy.noise) == ("weighted", 4.0)
