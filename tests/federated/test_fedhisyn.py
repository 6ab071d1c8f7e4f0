"""FedHiSyn and TFedAvg against devices with inboxes that train every unit, and what they become."""

from fractions import Fraction

import jax
import numpy as np
import pytest

from jaxdist import clock
from jaxdist.federated import Cohort, Fleet, Together, compressed, fedhisyn, robustly
from jaxdist.federated.agenda import Pace
from jaxdist.federated.rings import Rings, clusters, turn
from tests.federated.problems import SIZES, federated_run, models, problem
from tests.oracles import rings as oracles

TENTHS = np.array([1, 2, 2, 3, 4, 5, 6, 7, 9, 10, 10])
"""Of a second for a local step of each client, in which many units end at the same instant."""


def paced(tenths=TENTHS, hop=0):
    return Pace(clock.constant(tenths / 10), hop=hop / 10)


@pytest.mark.parametrize(
    ("name", "hyper", "devices"),
    [
        ("fedhisyn", {"classes": 2}, 1),
        ("fedhisyn", {"classes": 2, "weighting": "examples", "interval": 1.5}, 2),
        pytest.param("fedhisyn", {"classes": 1, "weighting": "seconds"}, 8, marks=pytest.mark.slow),
        ("tfedavg", {"weighting": "examples"}, 1),
        pytest.param("tfedavg", {}, 8, marks=pytest.mark.slow),
    ],
)
def test_oracle(name, hyper, devices):
    """Eight workers, in float64; client 4 drops out, and a hop takes as long as a fast step."""
    with jax.enable_x64(True):
        run = federated_run(
            name, hyper=hyper, dropped=(4,), devices=devices, local_steps=2, pace=paced(hop=1)
        )
        got, _ = models(run)
    plan, of = run.way.plan(run), problem(run)
    rounds = []
    for number in range(run.steps):
        drawn = plan.cohort.draw(plan.sizes, run.seed, number)
        seconds = 2 * TENTHS[drawn]
        groups = [[place] for place in range(len(drawn))]
        if name == "fedhisyn":
            groups = clusters(seconds, hyper["classes"])
        rings = [[(int(drawn[i]), Fraction(int(seconds[i]))) for i in group] for group in groups]

        def batches(device, unit, number=number):
            places = plan.examples(turn(number, unit), device)
            return [plan.parts[device][row[row >= 0]] for row in places]

        end = Fraction(int(seconds.max())) * Fraction(hyper.get("interval", 1))
        rounds.append((rings, end, batches))
    weighting = hyper.get("weighting", "uniform")
    want = oracles.fedhisyn(of, got[0], rounds, Fraction(1), weighting)
    for number, (after, (exact, sends)) in enumerate(zip(got[1:], want, strict=True)):
        for a, b in zip(after, exact, strict=True):
            np.testing.assert_allclose(a, b, 1e-6, 1e-7)
        assert plan.visits(number).sends == sends


def fleet(tenths, size=11):
    sizes = np.array(SIZES)
    return Fleet(Cohort(size), sizes, np.full(11, 2), 3, clock.constant(np.array(tenths) / 10))


def test_with_equal_devices_it_is_fedavg():
    """T = t_i: the same clients take the same examples, once."""
    alike = fleet([3] * 11, size=6)
    for agenda in (Rings(alike, classes=2), Rings(alike, classes=None)):
        for number in range(5):
            got, want = agenda.visits(number), Together(alike).visits(number)
            assert sorted(got.client) == [*want.client]
            assert {*got.turn} == {want.turn}
            assert {*got.begin} == {0}
            assert {*got.weight} == {1.0}
        np.testing.assert_allclose(agenda.seconds(5), Together(alike).seconds(5))


def test_rings_of_one_are_no_rings():
    """C = |S|, with all speeds different."""
    of = fleet([*range(1, 12)])
    got, want = Rings(of, classes=11).visits(3), Rings(of, classes=None).visits(3)
    units = lambda visits: sorted(zip(visits.client, visits.turn, strict=True))
    assert units(got) == units(want)
    assert got.sends == want.sends == 0
    assert np.bincount(got.client).tolist() == [11 // t for t in range(1, 12)]


def test_in_one_ring_of_equals_every_model_visits_every_device():
    """C = 1 and T = |S| t."""
    visits = Rings(fleet([3] * 11), classes=1, interval=11).visits(0)
    chains = np.split(visits.client, np.flatnonzero(visits.begin == 0)[1:])
    assert [sorted(chain) for chain in chains] == [[*range(11)]] * 11
    assert visits.sends == 11 * 10


REFUSED = {
    "classes=7: allowed are integers to 6, the cohort": (fedhisyn(classes=7), paced()),
    "clock.step_seconds=0: allowed": (fedhisyn(), None),
    "has an aggregate of replies: allowed is none": (robustly(fedhisyn(), "median"), paced()),
    "has compressed changes: allowed is none": (compressed(fedhisyn(), "int8"), paced()),
}


@pytest.mark.parametrize("message", REFUSED)
def test_what_is_refused(message):
    algorithm, pace = REFUSED[message]
    with pytest.raises(ValueError, match=message):
        federated_run(algorithm, pace=pace)
