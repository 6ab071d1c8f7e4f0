"""Changes that are compressed, robustly combined, or clipped and noisy."""

import math

import jax
import numpy as np
import pytest

from jaxdist.federated import (
    compressed,
    epsilon,
    fedavg,
    fedbuff,
    fednova,
    mime,
    private,
    robustly,
    scaffold,
)
from tests.federated.problems import federated_run, models, problem
from tests.oracles import federated as oracles


def changes(of, x, round_):
    """What each client of a round would send, as lists of arrays."""
    return [oracles.sub(oracles.sgd(of, x, batches), x) for batches in round_.values()]


def flat(tree):
    return np.concatenate([np.ravel(a) for a in tree])


def agree(run, combine, rtol=1e-6):
    """A run against `combine(clients, rows [S, d]) -> [d]` in each round."""
    got = models(run)[0]
    of, x = problem(run), [a.astype(np.float64) for a in got[0]]
    for after, round_ in zip(got[1:], of.rounds, strict=True):
        rows = np.stack([flat(change) for change in changes(of, x, round_)])
        moved = flat(x) + combine(list(round_), rows)
        cuts = np.cumsum([a.size for a in x])[:-1]
        x = [p.reshape(a.shape) for p, a in zip(np.split(moved, cuts), x, strict=True)]
        for a, b in zip(after, x, strict=True):
            np.testing.assert_allclose(a, b, rtol, 1e-6)


@pytest.mark.slow
@pytest.mark.parametrize("devices", [1, 8])
def test_the_median_of_clients(devices):
    with jax.enable_x64(True):
        run = federated_run(robustly(fedavg(), "median"), devices=devices)
        agree(run, lambda clients, rows: np.median(rows, axis=0))


def test_a_trimmed_mean_of_clients():
    """The largest and the smallest change of each coordinate do not count."""

    def combine(clients, rows):
        ordered = np.sort(rows, axis=0)
        return ordered[1:-1].mean(0)

    with jax.enable_x64(True):
        agree(federated_run(robustly(fedavg(), "trimmed_mean(trim=1)"), devices=2), combine)


@pytest.mark.slow
def test_top_k_with_error_feedback():
    """What is left out waits with the client until it is drawn again."""
    left = {}

    def combine(clients, rows):
        sent = []
        for client, row in zip(clients, rows, strict=True):
            wanted = row + left.get(client, 0.0)
            kept, begin = np.zeros_like(wanted), 0
            for size in (20, 5, 15, 3):  # leaf by leaf
                part = wanted[begin : begin + size]
                best = np.argsort(-np.abs(part), kind="stable")[: math.ceil(0.3 * size)]
                kept[begin + best] = part[best]
                begin += size
            left[client] = wanted - kept
            sent.append(kept)
        return weights(clients) @ np.stack(sent)

    run = federated_run(compressed(fedavg(), "top_k(fraction=0.3)"), devices=2)
    sizes = run.way.plan(run).sizes
    weights = lambda clients: sizes[clients] / sizes[clients].sum()
    agree(run, combine)


@pytest.mark.slow
def test_clipped_changes_over_the_whole_cohort():
    """Without noise; the clients that drop out count in the denominator."""
    met = set()

    def combine(clients, rows):
        lengths = np.linalg.norm(rows, axis=1)
        met.update(lengths > 0.95)
        return (rows * np.minimum(1, 0.95 / lengths)[:, None]).sum(0) / 6

    algorithm = private(fedavg(), clip=0.95, noise=0.0, cohort=6)
    agree(federated_run(algorithm, dropped=(4,), devices=2), combine)
    assert met == {True, False}


@pytest.mark.slow
def test_the_noise_is_gaussian_and_the_same_on_all_workers():
    algorithm = private(fedavg(), clip=0.5, noise=3.0, cohort=6)
    runs = [federated_run(algorithm, devices=devices, steps=1) for devices in (2, 8)]
    (first, one), (_, other) = (models(run)[0] for run in runs)
    np.testing.assert_allclose(flat(one), flat(other), 1e-5, 1e-6)
    of = problem(runs[0])
    rows = np.stack([flat(change) for change in changes(of, first, of.rounds[0])])
    clipped = rows * np.minimum(1, 0.5 / np.linalg.norm(rows, axis=1))[:, None]
    noise = ((flat(one) - flat(first)) * 6 - clipped.sum(0)) / (3.0 * 0.5)
    assert 0.7 < noise.std() < 1.3
    assert abs(noise.mean()) < 0.5


@pytest.mark.slow
@pytest.mark.parametrize(
    ("clients", "cohort", "noise"),
    [(1000, 10, 2.0), (30, 10, 1.0), (30, 29, 4.0), (100, 1, 0.1), (10**6, 100, 20.0), (9, 9, 3.0)],
)
def test_epsilon(clients, cohort, noise):
    """Against dp-accounting: at each order the smaller divergence, with or without sampling."""
    dp = pytest.importorskip("dp_accounting")
    gaussian = dp.GaussianDpEvent(noise / 2)
    sampled, unsampled = (
        dp.rdp.RdpAccountant(neighboring_relation=dp.NeighboringRelation.REPLACE_ONE).compose(event)
        for event in (dp.SampledWithoutReplacementDpEvent(clients, cohort, gaussian), gaussian)
    )
    divergence = np.minimum(sampled.rdp, unsampled.rdp)
    for rounds, delta in ((1, 1e-7), (100, 1e-5), (10_000, 1e-9)):
        expected, _ = dp.rdp.compute_epsilon(sampled.orders, rounds * divergence, delta)
        found = epsilon(rounds, clients=clients, cohort=cohort, noise=noise, delta=delta)
        assert found == pytest.approx(expected, rel=1e-9)


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda: compressed(fedavg(), "int9"), "unknown compressor 'int9'"),
        (lambda: robustly(fedavg(), None), "aggregate=None: allowed is an aggregate"),
        (lambda: private(fedavg(), clip=0.0, noise=1.0, cohort=3), "clip=0.0: allowed are"),
        (lambda: private(fedavg(), clip=1.0, noise=-1.0, cohort=3), "noise=-1.0: allowed are"),
        (lambda: private(mime(), clip=1.0, noise=1.0, cohort=3), "clip: allowed are algorithms"),
        (lambda: private(fedbuff(), clip=1.0, noise=1.0, cohort=3), "that do not go by the clock"),
        (
            lambda: models(federated_run(compressed(fednova(), "int8"))),
            "compress: allowed are algorithms whose clients send only their change",
        ),
        (
            lambda: models(federated_run(private(scaffold(), clip=1.0, noise=0.0, cohort=6))),
            "clip: allowed are algorithms whose clients send only their change",
        ),
        (
            lambda: federated_run(robustly(fedavg(), "krum(bad=3)")),
            "aggregate='krum' for 6 workers: allowed are at least 9",
        ),
        (lambda: epsilon(1, clients=5, cohort=6, noise=1.0, delta=0.1), "clients=5: allowed are"),
    ],
)
def test_what_is_refused(make, message):
    with pytest.raises(ValueError, match=message):
        make()
