"""Federated learning: many clients, simulated on a few workers.

`Rounds` is a way in which a run advances. An algorithm, one of `ALGORITHMS`, is two pure functions,
of a client and of the server; a partition, one of `PARTITIONS`, says which examples each client
has.
"""

from collections.abc import Callable

from jaxdist.federated import feature_skew, label_skew, splits
from jaxdist.federated.accounting import epsilon
from jaxdist.federated.agenda import Agenda, Fleet, Pace, Together, Visits
from jaxdist.federated.base import Algorithm, Reply, Solver, Total
from jaxdist.federated.cohorts import Cohort
from jaxdist.federated.feature_skew import FEATURES
from jaxdist.federated.fedasync import fedasync, tafedavg
from jaxdist.federated.fedat import fedat
from jaxdist.federated.fedavg import fedavg
from jaxdist.federated.fedbuff import fedbuff
from jaxdist.federated.fedcurv import fedcurv
from jaxdist.federated.fedda import fedda
from jaxdist.federated.feddyn import feddyn
from jaxdist.federated.fedhisyn import fedhisyn, tfedavg
from jaxdist.federated.fednova import fednova
from jaxdist.federated.fedntd import fedntd
from jaxdist.federated.fedopt import SERVERS, fedadagrad, fedadam, fedopt, fedyogi
from jaxdist.federated.fedprox import fedprox
from jaxdist.federated.local import Local
from jaxdist.federated.mime import mime, mimelite
from jaxdist.federated.moon import moon
from jaxdist.federated.partition import PARTITIONS, clients_of, divide
from jaxdist.federated.picture import class_counts, classes_of, heterogeneity, plot
from jaxdist.federated.plan import Plan
from jaxdist.federated.program import Server
from jaxdist.federated.rounds import Rounds
from jaxdist.federated.scaffold import scaffold
from jaxdist.federated.uplink import compressed, message_bytes, private, robustly

ALGORITHMS: dict[str, Callable[..., Algorithm]] = {
    "fedavg": fedavg,
    "fedprox": fedprox,
    "fedopt": fedopt,
    "fedadagrad": fedadagrad,
    "fedadam": fedadam,
    "fedyogi": fedyogi,
    "scaffold": scaffold,
    "fednova": fednova,
    "feddyn": feddyn,
    "moon": moon,
    "mime": mime,
    "mimelite": mimelite,
    "fedntd": fedntd,
    "fedcurv": fedcurv,
    "fedda": fedda,
    "fedbuff": fedbuff,
    "fedasync": fedasync,
    "tafedavg": tafedavg,
    "fedhisyn": fedhisyn,
    "tfedavg": tfedavg,
    "fedat": fedat,
}

__all__ = [
    "ALGORITHMS",
    "FEATURES",
    "PARTITIONS",
    "SERVERS",
    "Agenda",
    "Algorithm",
    "Cohort",
    "Fleet",
    "Local",
    "Pace",
    "Plan",
    "Reply",
    "Rounds",
    "Server",
    "Solver",
    "Together",
    "Total",
    "Visits",
    "class_counts",
    "classes_of",
    "clients_of",
    "compressed",
    "divide",
    "epsilon",
    "feature_skew",
    "heterogeneity",
    "label_skew",
    "message_bytes",
    "plot",
    "private",
    "robustly",
    "splits",
    *ALGORITHMS,
]
