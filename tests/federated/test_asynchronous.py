"""FedBuff, FedAsync and TAFedAvg, event by event against a plain simulation."""

import itertools

import jax
import numpy as np
import pytest

from jaxdist import clock, federated
from jaxdist.federated import Cohort, Fleet
from jaxdist.federated.agenda import Pace
from jaxdist.federated.cohorts import generator
from jaxdist.federated.fedbuff import _NEXT, Buffer
from tests.federated.problems import SIZES, federated_run, models, problem
from tests.oracles import federated as oracles
from tests.oracles.deliveries import asynchronous
from tests.pairwise import each_once

PACE = Pace(clock.log_normal(np.geomspace(0.5, 5, len(SIZES)), sigma=0.5, seed=1), exchange=0.1)


def buffered(power=0.5, server_rate=1.0):
    def update(x, replies):
        changes = [oracles.sub(end, start) for _, _, start, end in replies]
        weights = np.array([(1 + stale) ** -power for stale, *_ in replies]) / len(replies)
        return oracles.axpy(server_rate, oracles.mean(weights, changes), x)

    return update


def mixed(alpha, falls=lambda s: 1.0):
    def update(x, replies):
        [(stale, _, _, end)] = replies
        by = alpha * falls(stale)
        return [(1 - by) * u + by * v for u, v in zip(x, end, strict=True)]

    return update


CASES = {
    "fedbuff": (
        *("fedbuff", {"size": 3, "power": 0.7, "server_rate": 0.8}),
        *(buffered(0.7, 0.8), {"size": 3}),
    ),
    "fedbuff, fresh": (
        *("fedbuff", {"size": 2, "max_staleness": 1}),
        *(buffered(), {"size": 2, "most": 1}),
    ),
    "fedasync, poly": ("fedasync", {"a": 0.8}, mixed(0.6, lambda s: (1 + s) ** -0.8), {}),
    "fedasync, hinge": (
        *("fedasync", {"decay": "hinge", "a": 2.0, "b": 3}),
        *(mixed(0.6, lambda s: 1.0 if s <= 3 else 1 / (2 * (s - 3) + 1)), {}),
    ),
    "tafedavg": ("tafedavg", {"alpha": 0.3}, mixed(0.3), {}),
}


@pytest.mark.parametrize(
    ("case", "devices"),
    [
        pytest.param(case, devices, marks=[pytest.mark.slow] * (devices > 1))
        for case, devices in each_once(CASES, (1, 2, 8))
    ],
)
def test_oracle(case, devices):
    """Who replies when and how stale exactly, the models to 1e-6; six at work, client 4 never."""
    name, hyper, update, options = CASES[case]
    with jax.enable_x64(True):
        common = {"local_steps": 2, "steps": 12, "dropped": (4,), "pace": PACE}
        run = federated_run(name, hyper=hyper, devices=devices, **common)
        got, _ = models(run)
    plan, of = run.way.plan(run), problem(run)
    rng = generator(run.seed, _NEXT)

    def train(client, turn, model):
        table = plan.examples(turn, client)
        return oracles.sgd(of, model, [plan.parts[client][row[row >= 0]] for row in table])

    events = asynchronous(
        got[0],
        len(SIZES),
        draw=lambda idle: plan.cohort.another(plan.sizes, idle, rng),
        seconds=lambda client, turn: 2 * PACE.speeds.seconds(client, turn) + PACE.exchange,
        train=train,
        busy=6,
        update=update,
        **options,
    )
    ends, largest = plan.rounds.seconds(12), 0
    for number, (end, replies, exact) in enumerate(itertools.islice(events, 12)):
        visits = plan.visits(number)
        assert end == ends[number]
        assert replies == [*zip(visits.client, visits.staleness, strict=True)]
        largest = max(largest, *visits.staleness)
        for a, b in zip(got[number + 1], exact, strict=True):
            np.testing.assert_allclose(a, b, 1e-6, 1e-7)
    assert largest == options.get("most", largest) > 0


@pytest.mark.slow
def test_a_longer_run_goes_on_from_its_state():
    """Bit for bit: nobody needs to know who was at work, nor how long the run would be."""
    options = {"hyper": {"size": 2}, "pace": PACE, "num": 1}
    want, _ = models(federated_run("fedbuff", steps=7, **options))
    _, state = models(federated_run("fedbuff", steps=4, **options))
    got, _ = models(federated_run("fedbuff", steps=7, **options), state, done=4)
    jax.tree.map(np.testing.assert_array_equal, got, want[4:])


def fleet(num=40, busy=12, **options):
    sizes = np.full(num, 10)
    speeds = clock.log_normal(np.geomspace(1, 10, num), 0.5, seed=0)
    return Fleet(Cohort(busy, **options), sizes, sizes, seed=2, speeds=speeds)


@pytest.mark.parametrize(("size", "most"), [(1, None), (4, None), (1, 3), (4, 0)])
def test_every_model_that_is_begun_with_is_kept(size, most):
    """Followed over 400 updates in as many places as the agenda asks for."""
    agenda = Buffer(fleet(), size, most)
    kept = [0] * agenda.places
    for number in range(400):
        visits = agenda.visits(number)
        np.testing.assert_array_equal([kept[at] for at in visits.begin], number - visits.staleness)
        kept[visits.keep] = number + 1
    assert agenda.places == (12 if most is None else most + 1)
    assert (np.diff(agenda.seconds(400)) >= 0).all()


@pytest.mark.parametrize("sampling", ["uniform", "weighted"])
def test_all_clients_at_work_at_once(sampling):
    """Each begins again when it replies: a fast one as often as it can."""
    agenda = Buffer(fleet(num=12, sampling=sampling))
    often = np.bincount([agenda.visits(number).client[0] for number in range(600)], minlength=12)
    speed = 1 / np.geomspace(1, 10, 12)
    np.testing.assert_allclose(often / 600, speed / speed.sum(), atol=0.02)


@pytest.mark.parametrize(
    ("name", "hyper", "options", "message"),
    [
        ("fedbuff", {"size": 7}, {}, "size=7: allowed are integers from 1 to 6, the cohort"),
        ("fedbuff", {"size": 2}, {"pace": None}, "clock.step_seconds=0: allowed are seconds above"),
        ("fedasync", {}, {"cohort": 11, "dropped": (4,)}, "cohort=11: allowed are .* 1 to 10, the"),
        ("fedasync", {}, {"store": "clients"}, "store='clients': allowed is None"),
    ],
)
def test_what_is_refused(name, hyper, options, message):
    with pytest.raises(ValueError, match=message):
        federated_run(name, hyper=hyper, **{"pace": PACE} | options)


@pytest.mark.slow
def test_changes_compressed_on_their_way():
    """With error feedback a client that replies again goes on from what it left out."""
    algorithm = federated.compressed(federated.fedbuff(size=3), "sign")
    run = federated_run(algorithm, pace=PACE, num=1, steps=4)
    points, state = models(run)
    assert all(np.isfinite(x).all() for x in points[-1])
    replied = {c for number in range(4) for c in run.way.plan(run).visits(number).client.tolist()}
    left = np.asarray(state.extra["clients"][1]["head"]["kernel"])
    homes = run.way.plan(run).homes
    assert {c for c in range(11) if left[homes[0][c], homes[1][c]].any()} == replied
