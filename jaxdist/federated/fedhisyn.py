"""FedHiSyn, whose devices pass models on in rings, and TFedAvg, the same without rings."""

from jaxdist.checks import check_choice, check_integer, check_least
from jaxdist.federated.base import Algorithm
from jaxdist.federated.fedavg import descend, mean_server
from jaxdist.federated.rings import Rings, Weighting

_WEIGHTINGS = ("uniform", "examples", "seconds")


def fedhisyn(
    *, classes: int = 5, interval: float = 1.0, weighting: Weighting = "uniform"
) -> Algorithm:
    r"""FedHiSyn: hierarchical synchronous learning over rings of devices with similar speeds.

    The devices of a round are divided by their seconds t_i into classes (k-means), and each class
    forms a ring, its fastest first. Until T = interval max_i t_i every device trains, one unit of
    local steps after the other, each time the newest model that its predecessor has passed to it,
    or its own if there is none. At T each uploads what it finished last, y_i:

    x <- sum_i p_i y_i

    Args:
        classes: maximum number of speed classes, each forming a ring; from 1 to the cohort size.
        interval: length of a round, as a multiple of the slowest device's local training time, at
            least 1.
        weighting: weights p_i of the uploaded models: "uniform"; "examples" by the number of
            examples a model was trained on, over all devices it visited; "seconds" by the mean
            local training time t of the device's class.

    Raises:
        ValueError: for other values; when a run begins, for more classes than the cohort has
            devices, or without a virtual clock.

    Example:
        >>> import numpy as np
        >>> from jaxdist import clock
        >>> from jaxdist.federated import Cohort, Fleet
        >>> ones, speeds = np.ones(3, int), clock.constant([1.0, 1.0, 2.0])  # seconds per step
        >>> fleet = Fleet(Cohort(3), sizes=ones, steps=ones, speeds=speeds)
        >>> visits = fedhisyn(classes=2).agenda(fleet).visits(0)
        >>> visits.client.tolist(), visits.sends  # the two fast devices swap models once
        ([1, 0, 0, 1, 2], 2)
        >>> fedhisyn(classes=0)
        Traceback (most recent call last):
        ValueError: classes=0: allowed are integers from 1

    Reference: RECONSTRUCTED from the abstract of Li et al. 2022, arXiv 2206.10546. The clustering,
        the order of the ring, T and the weights are ours.
    """
    check_integer("classes", classes, 1)
    return _rings(classes, interval, weighting)


def tfedavg(*, interval: float = 1.0, weighting: Weighting = "uniform") -> Algorithm:
    r"""Time-based FedAvg: fast devices keep training until the slowest device finishes.

    y_i is x after floor(T / t_i) units of device i's local steps, T = interval max_j t_j;
    x <- sum_i p_i y_i

    Args:
        interval: length of a round, as a multiple of the slowest device's local training time, at
            least 1.
        weighting: weights p_i of the uploaded models: "uniform"; "examples" by the number of
            examples a model was trained on; "seconds" by the device's local training time t_i.

    Raises:
        ValueError: for other values; when a run begins, without a virtual clock.

    Example:
        >>> import numpy as np
        >>> from jaxdist import clock
        >>> from jaxdist.federated import Cohort, Fleet
        >>> ones, speeds = np.ones(2, int), clock.constant([1.0, 3.0])  # seconds per step
        >>> fleet = Fleet(Cohort(2), sizes=ones, steps=ones, speeds=speeds)
        >>> tfedavg().agenda(fleet).visits(0).client.tolist()  # the fast device trains three times
        [0, 0, 0, 1]
        >>> tfedavg(interval=0.5)
        Traceback (most recent call last):
        ValueError: interval=0.5: allowed are finite numbers from 1

    Reference: RECONSTRUCTED from its name, as a baseline of FedHiSyn (Li et al. 2022).
    """
    return _rings(None, interval, weighting)


def _rings(classes: int | None, interval: float, weighting: Weighting) -> Algorithm:
    check_least("interval", interval, 1)
    check_choice("weighting", weighting, _WEIGHTINGS)
    agenda = lambda fleet: Rings(fleet, classes, float(interval), weighting)
    return Algorithm(descend, mean_server, weighting="uniform", agenda=agenda)
