"""The federated part of a run, from its configuration."""

import dataclasses
import functools
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
import optax

from jaxdist.checks import LARGEST
from jaxdist.config.config import Config
from jaxdist.config.optimizers import by_step, sgd_momentum
from jaxdist.data import Dataset, SlowSource
from jaxdist.federated import (
    Algorithm,
    Cohort,
    Pace,
    Plan,
    Rounds,
    Solver,
    Together,
    compressed,
    feature_skew,
    message_bytes,
    private,
    robustly,
)
from jaxdist.training import Run
from jaxdist.training.rates import Stretched
from jaxdist.training.state import abstract

UNUSED = (
    *("rule", "shards", "drop", "attack", "gradient", "asynchronous", "round_steps", "overlap"),
    *("mesh", "microbatches", "base_workers", "batch_norm"),
)
"""What of a configuration must be the default in federated rounds."""


def federated(
    config: Config, divide: Callable[[Any, int], list[np.ndarray]], algorithm: Algorithm
) -> dict[str, Any]:
    """What of a `Run` is other than without an algorithm.

    Args:
        config: the configuration.
        divide: `divide(partition, clients)` gives each client's training examples.
        algorithm: its algorithm.

    Raises:
        ValueError: if the clients, the cohort or another part do not fit.
    """
    defaults = {field.name: field for field in dataclasses.fields(Config)}
    for name in UNUSED:
        field, given = defaults[name], getattr(config, name)
        make = field.default_factory
        default = field.default if make is dataclasses.MISSING else make()
        if given != default:
            shown = lambda part: repr(getattr(part, "factory", part))
            raise ValueError(
                f"{name}={shown(given)}: allowed with algorithm={config.algorithm.factory!r} is "
                f"the default, {shown(default)}"
            )
    of = config.federated
    parts = divide(config.partition, of.clients)
    cohort = Cohort(of.cohort, of.sampling, of.dropped)
    work = config.batch_size, of.local_epochs, of.local_steps
    if config.clock.pauses:
        raise ValueError(
            f"clock.pauses={config.clock.pauses}: allowed with "
            f"algorithm={config.algorithm.factory!r} is ()"
        )
    pace = None
    if config.clock.step_seconds:
        pace = Pace(config.clock.speeds(len(parts), config.seed))
    agenda = algorithm.agenda or Together
    plan = Plan(parts, cohort, config.workers, *work, config.seed, agenda=agenda, pace=pace)
    rounds = config.steps or max(1, round(config.epochs * plan.rounds_per_epoch))
    if rounds > LARGEST:
        raise ValueError(
            f"epochs={config.epochs}, {rounds:.2g} rounds: allowed are up to {LARGEST}"
        )
    algorithm = _on_its_way(config, algorithm)
    rate = config.schedule(config.learning_rate, rounds)
    tx = optax.chain(config.optimizer(1.0), by_step(rate))
    momentum = sgd_momentum(config.optimizer.make, config.optimizer.options())
    solver = Solver(tx, rate, momentum, rounds)
    if of.store is not None and config.checkpoint_seconds:
        raise ValueError(
            f"checkpoint_seconds={config.checkpoint_seconds} is unsupported with federated.store, "
            f"which saves only every checkpoint_every rounds"
        )
    return {
        "checkpoint_seconds": config.checkpoint_seconds if of.store is None else 0,
        "schedule": Stretched(functools.partial(config.schedule, config.learning_rate), rounds),
        "tx": optax.with_extra_args_support(optax.identity()),
        "rule": config.algorithm.factory,
        "shards": [np.sort(np.concatenate(parts))] * config.workers,  # any client may come to any
        "steps": rounds,
        "way": Rounds(algorithm, parts, cohort, solver, *work[1:], of.store, pace),
    }


def clocked(config: Config, run: Run) -> Run:
    """A run with a virtual clock, if it has one, on it: also how long its messages take.

    A client gets the server's model and sends its reply on a link of its own.
    """
    if not config.clock.step_seconds:
        return run
    assert isinstance(run.way, Rounds)
    assert run.way.pace is not None
    link, model = config.clock.link, message_bytes(abstract(run).extra["server"].params)
    seconds = lambda sent: link.latency + sent / link.bandwidth
    exchange = seconds(model) + seconds(run.way.reply_bytes(run))
    pace = Pace(run.way.pace.speeds, exchange, hop=seconds(model))
    way = dataclasses.replace(run.way, pace=pace)
    ends = way.plan(run).rounds.seconds(run.steps)
    return dataclasses.replace(run, way=way, virtual_seconds=ends)


def rounds_within(run: Run, budget: float) -> int:
    """How many rounds are over within so many virtual seconds."""
    assert isinstance(run.way, Rounds)
    agenda, number = run.way.plan(run).rounds, 64
    while (ends := agenda.seconds(number))[-1] <= budget and number < LARGEST:
        number *= 2
    return int(np.searchsorted(ends, budget, side="right"))


def seen(config: Config, dataset: Dataset, parts: Sequence[np.ndarray]) -> Dataset:
    """The data as clients see them: with the soft labels of a teacher, and images each in its way.

    Args:
        config: the configuration.
        dataset: its data.
        parts: the examples of each client.

    Raises:
        ValueError: if there is no such teacher or feature skew, or the data have no images for it.
    """
    dataset = config.teacher(dataset)
    if isinstance(dataset.train, SlowSource):
        raise ValueError(
            f"teacher={config.teacher.factory!r}: allowed with "
            f"algorithm={config.algorithm.factory!r} is a file of soft labels, as "
            f"teacher=file(path='labels.npz')"
        )
    if (features := config.federated.features) is None:
        return dataset
    scale = dataset.scale if dataset.mean else None
    train = feature_skew.apply(features, dataset.train, parts, config.seed, scale=scale)
    return dataclasses.replace(dataset, train=train)


def _on_its_way(config: Config, algorithm: Algorithm) -> Algorithm:
    """The algorithm with what is to become of its clients' changes."""
    of = config.federated
    chosen = {
        f"federated.compress={of.compress!r}": of.compress is not None,
        f"federated.aggregate={of.aggregate!r}": of.aggregate is not None,
        f"federated.clip={of.clip}": of.clip != 0,
    }
    if sum(chosen.values()) > 1:
        given = ", ".join(name for name, is_set in chosen.items() if is_set)
        raise ValueError(f"{given}: allowed is one of them")
    if of.noise and not of.clip:
        raise ValueError(f"federated.noise={of.noise}: allowed without federated.clip is 0")
    if of.delta is not None and not of.noise:
        raise ValueError(f"federated.delta={of.delta} has no effect without federated.noise")
    if of.compress is not None:
        return compressed(algorithm, of.compress)
    if of.aggregate is not None:
        return robustly(algorithm, of.aggregate)
    if of.clip:
        return private(algorithm, clip=of.clip, noise=of.noise, cohort=of.cohort, delta=of.delta)
    return algorithm
