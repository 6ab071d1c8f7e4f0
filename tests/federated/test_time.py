"""Federated runs on the virtual clock, and what they count."""

import dataclasses

import numpy as np
import pytest

from jaxdist import federated, recipes
from jaxdist.config import Clock, build
from tests.federated.problems import federated_run

D = 4 * 5 + 5 + 5 * 3 + 3
"""Parameters of the tests' network."""


def clocked(algorithm="fedavg", **clock):
    config = recipes.load("federated_digits", algorithm=algorithm)
    return build(dataclasses.replace(config, clock=Clock(**clock)))


def test_a_round_takes_as_long_as_its_last_client():
    """Its local steps, and its messages: the model down, two arrays like it up."""
    options = {"step_seconds": 0.5, "stragglers": ((3, 4.0),), "latency": 0.1, "bandwidth": 1e6}
    run = clocked("scaffold", **options)
    plan, now = run.way.plan(run), 0.0
    sent = 4 * 26_122 * 3  # the parameters that the run reports
    for number, end in enumerate(run.virtual_seconds):
        drawn = plan.cohort.draw(plan.sizes, run.seed, number)
        slow = np.where(drawn == 3, 4.0, 1.0)
        now += (plan.local_steps[drawn] * 0.5 * slow).max() + 2 * 0.1 + sent / 1e6
        np.testing.assert_allclose(end, now)
    assert len(run.virtual_seconds) == run.steps == 60


@pytest.mark.parametrize("algorithm", ["fedavg", "fedbuff"])
def test_a_budget_is_used_up(algorithm):
    """By as many rounds as are over within it, however many come in a step's time."""
    run = clocked(algorithm, step_seconds=1.0, budget=700.0, spread=10.0)
    way = run.way.plan(run).rounds
    assert run.virtual_seconds[-1] <= 700 < way.seconds(run.steps + 1)[-1]
    assert way.seconds(run.steps).tolist() == run.virtual_seconds.tolist()


def test_spread():
    """The slowest takes so many times as long as the fastest, and all a step on average."""
    clock = Clock(step_seconds=2.0, spread=10.0)
    seconds = clock.speeds(30, seed=1).table(1)[0]
    assert seconds.mean() == pytest.approx(2.0)
    ordered = np.sort(seconds)
    np.testing.assert_allclose(ordered[1:] / ordered[:-1], 10 ** (1 / 29))
    assert (clock.speeds(30, seed=2).table(1)[0] != seconds).any()
    assert (Clock(step_seconds=2.0).speeds(5, seed=1).table(3) == 2.0).all()
    with pytest.raises(ValueError, match=r"clock.spread=0.5: allowed are finite numbers from 1"):
        Clock(spread=0.5)


@pytest.mark.parametrize(
    ("algorithm", "numbers"),
    [("fedavg", D), ("fednova", D + 1), ("mime", 2 * D), ("fedcurv", 3 * D + 1)],
)
def test_what_a_client_sends(algorithm, numbers):
    run = federated_run(algorithm)
    assert run.way.counts(run, 3) == {"uploads": 18, "uplink_bytes": 18 * 4 * numbers}


def test_what_a_client_sends_compressed():
    """A byte a number, and the scales."""
    run = federated_run(federated.compressed(federated.scaffold(), "int8"))
    sent = run.way.reply_bytes(run) - 4 * D
    assert D < sent < 2 * D


def test_natural_clients_are_counted_before_they_get_speeds():
    natural = {"partition": "natural(column='label')", "clock": {"step_seconds": 1.0}}
    runs = [
        build(recipes.load("federated_digits", federated={"clients": num, "cohort": 2}, **natural))
        for num in (0, 10)
    ]
    assert runs[0].virtual_seconds.tolist() == runs[1].virtual_seconds.tolist()
