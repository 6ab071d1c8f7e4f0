"""The clients of a federated run: how many, who takes part in a round, and what each does there."""

import dataclasses
from typing import Literal


@dataclasses.dataclass(frozen=True)
class Federated:
    """Clients and rounds of a federated run. These options need an algorithm.

    Attributes:
        clients: Number of clients, among which the partition divides the training examples.
        features: Feature skew: a per-client transformation of the images, such as 'rotation' or
            'noise(sigma=0.2)'.
        cohort: Clients sampled per round.
        sampling: Sample clients uniformly, or in proportion to their number of examples.
        dropped: Clients that drop out of every round for which they are sampled.
        local_epochs: Passes of a client over its examples per round.
        local_steps: Steps of a client per round. Overrides local_epochs.
        store: Keep client states in this file instead of on the devices. Each run needs its own
            file.
        compress: Compression of client updates, such as 'int8' or 'top_k(fraction=0.01)'.
        aggregate: Byzantine-robust aggregation of client updates in place of their mean, such as
            'median' or 'krum(bad=2)'.
        clip: Clip client updates to this norm, for client-level differential privacy. 0 disables
            this.
        noise: Noise multiplier for differential privacy. Gaussian noise with standard deviation
            `noise * clip` is added to the summed client updates.
        delta: The delta at which a run with noise reports its epsilon. By default 1e-5, or
            0.1 / clients if that is smaller.
    """

    clients: int = 30
    features: str | None = None
    cohort: int = 10
    sampling: Literal["uniform", "weighted"] = "uniform"
    dropped: tuple[int, ...] = ()
    local_epochs: int = 1
    local_steps: int | None = None
    store: str | None = None
    compress: str | None = None
    aggregate: str | None = None
    clip: float = 0.0
    noise: float = 0.0
    delta: float | None = None

    def __post_init__(self):
        object.__setattr__(self, "dropped", tuple(self.dropped))
