"""Every algorithm against its oracle: five rounds of a part of the clients, in three layouts."""

import jax
import numpy as np
import optax
import pytest

from jaxdist.federated import ALGORITHMS
from tests.federated.problems import BATCH, SIZES, federated_run, models, problem
from tests.oracles import federated as oracles
from tests.pairwise import each_once

ADAPTIVE = {"server_rate": 0.1, "b1": 0.8, "tau": 0.01}
CASES = {
    "fedavg": ("fedavg", {}, {}),
    "fedavg, momentum": ("fedavg", {"momentum": 0.9, "server_rate": 0.5}, {"momentum": 0.5}),
    "fedavg, uniform, steps": ("fedavg", {"weighting": "uniform"}, {"local_steps": 3}),
    "fedprox": ("fedprox", {"mu": 0.3}, {}),
    "fedopt": ("fedopt", {"server": "sgd(rate=0.5, momentum=0.7)"}, {}),
    "fedadagrad": ("fedadagrad", ADAPTIVE, {}),
    "fedadam": ("fedadam", ADAPTIVE | {"b2": 0.9}, {}),
    "fedadam, flower": (
        "fedadam",
        ADAPTIVE | {"b2": 0.9, "init_v": "zero", "bias_correction": True},
        {},
    ),
    "fedyogi": ("fedyogi", ADAPTIVE | {"b2": 0.9}, {}),
    "scaffold, 1": ("scaffold", {"option": 1}, {"local_steps": 2}),
    "scaffold, 2": ("scaffold", {"option": 2, "server_rate": 0.8}, {"momentum": 0.5}),
    "fednova": ("fednova", {}, {"momentum": 0.6}),
    "fednova, mu": ("fednova", {"mu": 0.4}, {}),
    "feddyn": ("feddyn", {"alpha": 0.3}, {}),
    "feddyn, examples": ("feddyn", {"alpha": 0.3, "weighting": "examples"}, {}),
    "moon": ("moon", {"mu": 0.7, "tau": 0.5}, {}),
    "mime": ("mime", {"server_rate": 0.9}, {"momentum": 0.5, "local_steps": 2}),
    "mimelite": ("mimelite", {}, {"momentum": 0.5}),
    "fedntd": ("fedntd", {"beta": 0.8, "tau": 2.0}, {}),
    "fedcurv": ("fedcurv", {"lam": 0.5}, {}),
    "fedcurv, gradient, mean": (
        "fedcurv",
        {"lam": 0.2, "penalty": "gradient", "normalize": "mean", "fisher_samples": 5},
        {},
    ),
    "fedcurv, batch": ("fedcurv", {"lam": 0.5, "fisher_batch": True}, {}),
    "fedda": ("fedda", {"b1": 0.8, "server_rate": 0.9, "full_batch_from": 3}, {}),
    "fedda, adam": ("fedda", {"base": "adam", "b1": 0.8, "b2": 0.9, "tau": 0.5}, {}),
    "fedda, adagrad": ("fedda", {"base": "adagrad", "b1": 0.5, "tau": 0.5}, {}),
    "fedda, adam at the server": (
        "fedda",
        {"base": "adam", "b1": 0.8, "b2": 0.9, "tau": 0.5, "precond": "server"},
        {},
    ),
}
OF_ORACLE = {
    "fedopt": {"rate": 0.5, "momentum": 0.7},
    "fedcurv, gradient, mean": {
        "lam": 0.2,
        "penalty": "gradient",
        "normalize": "mean",
        "samples": 5,
    },
    "fedcurv, batch": {"lam": 0.5, "batch": BATCH},
    "fedda": {"base": "sgdm", "b1": 0.8, "server_rate": 0.9, "end": 3},
}
"""What an oracle's options are where they have other names."""


def test_every_algorithm_has_a_case():
    """Those with an agenda have a simulation of their own in a file of their own."""
    synchronous = {name for name, make in ALGORITHMS.items() if make().agenda is None}
    assert {name for name, *_ in CASES.values()} == synchronous


@pytest.mark.slow
@pytest.mark.parametrize(("case", "devices"), each_once(CASES, (1, 2, 8)))
def test_oracle(case, devices):
    """Eight workers on 1, 2 or 8 devices, in float64; client 4 drops out."""
    name, hyper, options = CASES[case]
    with jax.enable_x64(True):
        run = federated_run(name, hyper=hyper, dropped=(4,), devices=devices, **options)
        got, state = models(run)
    of = problem(run, options.get("momentum", 0.0))
    assert {len(round_) for round_ in of.rounds} == {5, 6}
    want = list(getattr(oracles, name)(of, got[0], **OF_ORACLE.get(case, hyper)))
    assert len(want) == len(got) - 1 == 5
    for after, exact in zip(got[1:], want, strict=True):
        for a, b in zip(after, exact, strict=True):
            np.testing.assert_allclose(a, b, 1e-6, 1e-7)
    server, clients = state.extra["server"], state.extra["clients"]
    assert int(server.left_out) == 0
    if name in KEPT:
        scale = KEPT[name](len(SIZES))
        total = jax.tree.map(lambda x: scale * np.asarray(x).sum((0, 1)), clients)
        jax.tree.map(lambda a, b: np.testing.assert_allclose(a, b, 1e-6, 1e-7), total, server.state)


KEPT = {"scaffold": lambda n: 1 / n, "feddyn": lambda n: 1 / n, "fedcurv": lambda n: 1.0}
"""Whose server keeps the sum of what its clients keep, or the mean: by what the sum is scaled."""


@pytest.mark.slow
def test_clients_with_adam_begin_anew_in_each_round():
    def adam(of, y, batches, rate=0.05, b1=0.9, b2=0.999):
        m, v = oracles.nothing(y), oracles.nothing(y)
        for t, batch in enumerate(batches, 1):
            g = oracles.gradient(of, y, batch)
            m = [b1 * a + (1 - b1) * b for a, b in zip(m, g, strict=True)]
            v = [b2 * a + (1 - b2) * b**2 for a, b in zip(v, g, strict=True)]
            step = lambda p, m, v, t=t: (
                p - rate * m / (1 - b1**t) / (np.sqrt(v / (1 - b2**t)) + 1e-8)
            )
            y = [*map(step, y, m, v)]
        return y

    with jax.enable_x64(True):
        run = federated_run(tx=optax.adam(0.05), momentum=None, devices=2, steps=3)
        got = models(run)[0]
    of = problem(run)
    for x, after, round_ in zip(got[:-1], got[1:], of.rounds, strict=True):
        ends = [adam(of, x, batches) for batches in round_.values()]
        for a, b in zip(after, oracles.mean(of.weights(round_, "examples"), ends), strict=True):
            np.testing.assert_allclose(a, b, 1e-6, 1e-7)
