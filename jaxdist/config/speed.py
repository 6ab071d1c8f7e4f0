"""How fast the workers of a run and their link are, on a virtual clock."""

import dataclasses
from typing import Literal

import numpy as np

from jaxdist import clock
from jaxdist.checks import check_least
from jaxdist.clock import Link, Speeds

_SPREAD = 14
"""A stream of random numbers."""


@dataclasses.dataclass(frozen=True)
class Clock:
    """The virtual clock, which simulates the speeds of workers and their network.

    Attributes:
        step_seconds: Mean compute time of a step, in simulated seconds. 0 disables the clock.
        budget: Length of the run in simulated seconds. Overrides epochs and steps unless it is 0.
        sigma: Log-normal variation of the time from step to step. 0.1 is about 10%.
        spread: Ratio of the slowest to the fastest step time among workers or clients. The others
            are evenly spaced on a logarithmic scale, in an order that the seed determines.
        stragglers: Pairs of a worker (or client) index and the factor by which it is slower.
        pauses: Triples of a worker index, a step, and the extra seconds that this step takes.
        latency: Latency of each message, in seconds.
        bandwidth: Bytes per second of each link, or of the server.
        network: How workers are connected. Federated clients always have one link each to the
            server.
    """

    step_seconds: float = 0.0
    budget: float = 0.0
    sigma: float = 0.0
    spread: float = 1.0
    stragglers: tuple[tuple[int, float], ...] = ()
    pauses: tuple[tuple[int, int, float], ...] = ()
    latency: float = 0.0
    bandwidth: float = 1.25e9
    network: Literal["ring", "server"] = "ring"

    def __post_init__(self):
        for name in ("stragglers", "pauses"):
            object.__setattr__(self, name, tuple(map(tuple, getattr(self, name))))
        for name in ("step_seconds", "budget"):
            check_least(f"clock.{name}", getattr(self, name))
        check_least("clock.spread", self.spread, 1)
        if self.budget and not self.step_seconds:
            raise ValueError(
                f"clock.budget={self.budget}: allowed is 0, as a budget needs clock.step_seconds"
            )

    def speeds(self, num: int, seed: int) -> Speeds:
        """Of `num` workers."""
        order = np.random.default_rng(np.random.SeedSequence(seed, spawn_key=(_SPREAD,)))
        factors = self.spread ** (order.permutation(num) / max(num - 1, 1))
        means = self.step_seconds * factors / factors.mean()
        speeds = clock.log_normal(means, self.sigma, seed)
        return clock.with_pauses(clock.with_stragglers(speeds, dict(self.stragglers)), self.pauses)

    @property
    def link(self) -> Link:
        """What connects the workers."""
        return Link(self.latency, self.bandwidth, self.network)
