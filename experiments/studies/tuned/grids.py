"""What is compared: methods, and the settings that each may choose from, as many for all."""

import itertools
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np

Given = Mapping[str, Any]
"""What a configuration gets: "rule", "gradient" and other parts as text, fields as values, "period"
of its rule, if that has one, and "rate", by which its learning rate is multiplied."""


class Grid(NamedTuple):
    """A comparison.

    Attributes:
        about: what it asks.
        config: the configuration, unless another is given.
        alike: what all methods have, by the name of a setting.
        methods: what each is tried with; where that is one thing, nothing is tuned.
        watched: workers whose accuracy is told, by the name of that measure.
    """

    about: str
    config: str
    alike: Mapping[str, Given]
    methods: Mapping[str, Sequence[Given]]
    watched: Mapping[str, int] = {}


def product(**values: Sequence[Any]) -> list[Given]:
    """Every combination of these values."""
    return [dict(zip(values, each, strict=True)) for each in itertools.product(*values.values())]


def rates(least: float, most: float, number: int) -> list[float]:
    """Evenly on a logarithmic scale.

    Example:
        >>> rates(0.5, 8, 3)
        [0.5, 2.0, 8.0]
    """
    return [float(f"{rate:.2g}") for rate in np.geomspace(least, most, number)]


SIX, THREE = rates(0.25, 8, 6), rates(1, 4, 3)
PULLS = (  # each value of an option meets each of any other once
    "strength=0.5, prox=0.0",
    "strength=1.0, prox=0.1",
    "strength=0.5, prox=0.1, norm_source='probe'",
    "strength=1.0, prox=0.0, norm_source='probe'",
)
LEADS = [f"strength={strength}, prox={prox}" for strength in (0.1, 0.5) for prox in (0.0, 0.1)]
SKEWED = {"shards": "dirichlet(alpha=0.1, minimum=32)", "optimizer": "sgd(momentum=0.0)"}
GOSSIP = {
    "D-PSGD": "dpsgd(topology='al_dsgd(graph=1)')",
    "MATCHA": "matcha(topology='al_dsgd(graph=1)', budget=0.5)",
    "AL-DSGD": "al_dsgd",
    "AL-DSGD, half of the edges": "al_dsgd(budget=0.5)",
}
LONELY = {"worker with one neighbour": 4}  # in that graph
GRADIENTS = {
    "LPF-SGD": [f"lpf(gamma={g}, num_samples={m})" for g in (0.02, 0.06) for m in (2, 8)],
    "SAM": [f"sam(rho={rho})" for rho in (0.05, 0.1, 0.2, 0.4)],
    "ASAM": [f"asam(rho={rho})" for rho in (0.5, 1.0, 2.0, 4.0)],
    "Entropy-SGD": [f"entropy(gamma={g}, inner_lr={r})" for g in (0.5, 2.0) for r in (0.05, 0.2)],
    "SmoothOut": [f"smooth_out(amplitude={size})" for size in (0.003, 0.009, 0.02, 0.05)],
}
COEFFICIENTS = {
    "label smoothing": (0.3, 1, 3),
    "confidence penalty": (0.3, 1, 3),
    "squared logits": (0.03, 0.1, 0.3),
}
LOSSES = {"cross-entropy": "cross_entropy"} | {
    f"{kind} {coef}": f"output_regularized(kind='{kind.replace(' ', '_')}', coef={coef:.2f})"
    for kind, of in COEFFICIENTS.items()
    for coef in of
}
WRONG = {f"{part} % wrong": {"label_noise": part / 100} for part in (20, 40, 60)}

GRIDS = {
    "centre": Grid(
        "Rules with a centre, by the number of workers and the steps from one sync to the next",
        "small_digits",
        {
            **{f"{num} workers": {"workers": num, "period": 32} for num in (4, 8, 16)},
            **{f"every {steps} steps": {"workers": 8, "period": steps} for steps in (16, 64, 128)},
        },
        {
            "all-reduce": product(rule=["average_gradients"], rate=rates(0.5, 8, 12)),
            "local SGD": product(rule=["local_sgd"], rate=rates(0.5, 8, 12)),
            "EASGD": product(rule=["easgd"], rate=rates(0.5, 8, 12)),
            "LSGD": product(rule=[f"lsgd({each})" for each in LEADS], rate=THREE),
            "MGRAWA": product(rule=[f"mgrawa({each})" for each in PULLS], rate=THREE),
            "LGRAWA": product(rule=[f"lgrawa({each})" for each in PULLS], rate=THREE),
        },
    ),
    "same_rate": Grid(
        "Means with and without weights, all else alike",
        "small_digits",
        {f"rate x {rate}": {"rate": rate, "period": 32} for rate in (1, 2)},
        {
            "local SGD": [{"rule": "local_sgd"}],
            "MGRAWA": [{"rule": "mgrawa(strength=1.0, prox=0.0)"}],
            "LGRAWA": [{"rule": "lgrawa(strength=1.0, prox=0.0)"}],
        },
    ),
    "graph": Grid(
        "Rules on sparse graphs, whose workers have few classes each",
        "small_digits",
        {"few classes": SKEWED},
        {name: product(rule=[rule], rate=rates(1, 32, 6)) for name, rule in GOSSIP.items()},
        LONELY,
    ),
    "stability": Grid(
        "The same rules at constant rates, from low ones to those at which they diverge",
        "small_digits",
        {
            f"rate x {rate}": SKEWED | {"schedule": "constant", "rate": rate}
            for rate in (0.25, 1, 4, 8, 16, 32)
        }
        | {"IID at x 0.25": SKEWED | {"shards": "iid", "schedule": "constant", "rate": 0.25}},
        {name: [{"rule": rule}] for name, rule in GOSSIP.items()},
        LONELY,
    ),
    "late": Grid(
        "Exact averages, at once and late, and gossip",
        "small_digits",
        {"constant rate": {"schedule": "constant"}},
        {
            "all-reduce": product(rule=["average_gradients"], rate=SIX),
            "AD-PSGD": product(rule=["ad_psgd"], rate=SIX),
            "SGP": product(rule=["sgp"], rate=SIX),
            "local SGD": product(rule=["local_sgd(period=4)", "local_sgd(period=16)"], rate=THREE),
            "LASGD": product(
                rule=["lasgd(period=4, delay=4)", "lasgd(period=16, delay=8)"], rate=THREE
            ),
        },
    ),
    "flat": Grid(
        "Gradients that look for flat minima, with right labels and with wrong ones",
        "small_digits_alone",
        {"right labels": {}, "40 % wrong": {"label_noise": 0.4}},
        {"SGD": product(gradient=["plain"], rate=rates(0.05, 8, 16))}
        | {name: product(gradient=of, rate=rates(0.15, 4.5, 4)) for name, of in GRADIENTS.items()},
    ),
    "filters": Grid(
        "LPF-SGD with other filters than `flat` lets it choose, and ASAM as it has chosen there",
        "small_digits_alone",
        {"40 % wrong": {"label_noise": 0.4, "rate": 0.47}},
        {
            "ASAM": [{"gradient": "asam(rho=2.0)"}],
            "two whole batches": [
                {"gradient": "lpf(gamma=0.06, num_samples=2, split_batch=False)"}
            ],
        }
        | {
            f"elementwise {g}": [
                {"gradient": f"lpf(gamma={g}, num_samples=2, scale='elementwise')"}
            ]
            for g in (0.5, 0.8)
        }
        | {
            f"gamma {g}": [{"gradient": f"lpf(gamma={g}, num_samples=2)"}]
            for g in (0.06, 0.09, 0.12)
        },
    ),
    "drops": Grid(
        "Learning rates that fall by themselves, and by a schedule",
        "small_digits_alone",
        {"200 epochs": {"steps": None, "epochs": 200}},
        {
            name: product(schedule=schedules, drop=drops, rate=of)
            for name, schedules, drops, of in (
                ("AutoDrop", ["constant"], ["autodrop", "autodrop(theta=1.0)"], THREE),
                ("AutoDrop, as released", ["constant"], ["autodrop"], SIX),
                ("plateau", ["constant"], ["plateau", "plateau(patience=3, rtol=0.05)"], THREE),
                (
                    "given drops",
                    ["drops", "drops(at=(0.3, 0.6, 0.8), factor=0.2)"],
                    ["none"],
                    THREE,
                ),
                ("cosine", ["cosine"], ["none"], SIX),
                ("constant", ["constant"], ["none"], SIX),
            )
        },
    ),
    "losses": Grid(
        "Losses with a penalty on the outputs, and wrong labels",
        "small_digits_alone",
        WRONG,
        {name: product(loss=[loss], rate=rates(0.05, 4.5, 6)) for name, loss in LOSSES.items()},
    ),
    "memorising": Grid(
        "The same losses at one rate, for long enough to learn wrong labels by heart",
        "small_digits_alone",
        {name: of | {"steps": None, "epochs": 200} for name, of in WRONG.items()},
        {name: [{"loss": loss}] for name, loss in LOSSES.items()},
    ),
}
