"""FedBuff, and the agenda of all whose server waits for no client."""

import dataclasses
import functools
from collections.abc import Iterator

import jax
import jax.numpy as jnp
import numpy as np

from jaxdist import clock
from jaxdist.checks import check_above, check_integer, check_least
from jaxdist.federated.agenda import Agenda, Fleet, Visits
from jaxdist.federated.base import Algorithm, Weighting, moved
from jaxdist.federated.cohorts import generator
from jaxdist.federated.fedavg import descend
from jaxdist.federated.fields import check_weighting

_NEXT = 13
"""A stream of random numbers, besides those of `cohorts`."""


@dataclasses.dataclass(frozen=True, eq=False)
class Buffer(Agenda):
    """A round is an update by the next K replies, see `jaxdist.clock.deliveries`.

    As many clients as a cohort has are at work at any time, one after the other. The models that
    they began with are kept: as many as there are such clients, or `max_staleness` + 1.

    Attributes:
        fleet: the clients.
        size: K.
        max_staleness: as in `deliveries`.

    Raises:
        ValueError: if K is over the cohort, the cohort over the clients that do not drop out, or
            there is no virtual clock.
    """

    fleet: Fleet
    size: int = 1
    max_staleness: int | None = None

    def __post_init__(self):
        cohort, num = self.fleet.cohort, len(self.fleet.sizes)
        if self.size > cohort.size:
            raise ValueError(
                f"size={self.size}: allowed are integers from 1 to {cohort.size}, the cohort"
            )
        if cohort.size > (most := num - len(cohort.dropped)):
            raise ValueError(
                f"cohort={cohort.size}: allowed are integers from 1 to {most}, the clients that do "
                f"not drop out"
            )
        self.fleet.seconds(0, 0)  # names a missing clock

    @property
    def places(self) -> int:
        busy = self.fleet.cohort.size
        return busy if self.max_staleness is None else min(busy, self.max_staleness + 1)

    def visits(self, number: int) -> Visits:
        return self._until(number)[number][1]

    def seconds(self, rounds: int) -> np.ndarray:
        return np.array([seconds for seconds, _ in self._until(rounds - 1)[:rounds]])

    def _until(self, number: int) -> list[tuple[float, Visits]]:
        """The rounds as far as anyone has asked, at least to `number`."""
        made, rest = self._rounds
        while len(made) <= number:
            made.append(next(rest))
        return made

    @functools.cached_property
    def _rounds(self) -> tuple[list[tuple[float, Visits]], Iterator[tuple[float, Visits]]]:
        return [], self._simulate()

    def _simulate(self) -> Iterator[tuple[float, Visits]]:
        fleet, rng = self.fleet, generator(self.fleet.seed, _NEXT)
        updates = clock.deliveries(
            lambda client, turn: fleet.seconds(client, turn) + fleet.exchange,
            lambda idle: fleet.cohort.another(fleet.sizes, idle, rng),
            len(fleet.sizes),
            busy=fleet.cohort.size,
            size=self.size,
            max_staleness=self.max_staleness,
        )
        places = {0: 0}  # of each version that is kept
        for number, update in enumerate(updates):
            begin = np.array([places[version] for version in update.version.tolist()])
            places = {version: at for version, at in places.items() if version in update.live}
            keep = min({*range(self.places)} - {*places.values()})
            places[number + 1] = keep
            made = Visits(
                client=update.client,
                turn=update.turn,
                begin=begin,
                staleness=number - update.version,
                keep=keep,
                late=update.late,
            )
            yield update.seconds, made


def fedbuff(
    *,
    size: int = 10,
    power: float = 0.5,
    max_staleness: int | None = None,
    server_rate: float = 1.0,
    weighting: Weighting = "uniform",
) -> Algorithm:
    r"""FedBuff: buffered asynchronous averaging; the server steps after every K client updates.

    x <- x + server_rate sum_i p_i (1 + s_i)^-power (y_i - x_i)

    where client i began with x_i, the server's model s_i updates ago, and came to y_i. A round of
    the run is an update. As many clients as the cohort has are at work at any time; how long each
    takes comes from the virtual clock.

    Args:
        size: buffer size K, the client updates per server step, from 1 to the cohort size.
        power: staleness exponent, at least 0; an update of staleness s is scaled by (1 + s)^-power.
        max_staleness: drop client updates more than this many server steps old, at least 0. None
            sets no limit.
        server_rate: the server's learning rate, above 0.
        weighting: client weights p_i: "uniform" for 1 / K, or "examples" for weights proportional
            to the clients' numbers of examples.

    Raises:
        ValueError: for other values; by the run, if K is over the cohort or there is no virtual
            clock.

    Example:
        >>> import numpy as np
        >>> from jaxdist import clock
        >>> from jaxdist.federated import Cohort, Fleet
        >>> ones, speeds = np.ones(3, int), clock.constant([1.0, 1.0, 2.5])  # seconds per step
        >>> fleet = Fleet(Cohort(3), sizes=ones, steps=ones, speeds=speeds)
        >>> third = fedbuff(size=2).agenda(fleet).visits(2)
        >>> int(third.client[0]), int(third.staleness[0])  # the slow client is two updates behind
        (2, 2)
        >>> fedbuff(max_staleness=-1)
        Traceback (most recent call last):
        ValueError: max_staleness=-1: allowed are integers from 0

    Reference: Nguyen et al. 2022. Read in code of FLSim, whose default adds the replies up, where
        this is their mean.
    """
    check_integer("size", size, 1)
    check_least("power", power)
    if max_staleness is not None:
        check_integer("max_staleness", max_staleness, 0)
    check_above("server_rate", server_rate)
    check_weighting(weighting)

    def client(local, server, state):
        reply = descend(local, server, state)
        by = (1.0 + jnp.float32(local.staleness)) ** -power
        return reply._replace(mean=jax.tree.map(lambda d: by * d, reply.mean))

    server = lambda params, state, total: (moved(params, total.mean, server_rate), state)
    agenda = lambda fleet: Buffer(fleet, size, max_staleness)
    return Algorithm(client, server, weighting=weighting, agenda=agenda)
