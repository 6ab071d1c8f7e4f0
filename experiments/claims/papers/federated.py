"""Many clients: their drift, their speeds, their momentum; teachers that come and go."""

from experiments.claims.claim import Claim, Paper, ahead, always

ROUNDS = {"of": "steps", "scale": 1, "unit": " rounds", "less": True}
UPLOADS = {"of": "uploads", "scale": 1, "unit": " models", "less": True}
CURVED = ("fedcurv", "fedavg", "fedprox")
SIX = ("FedAvg", "FedProx", "SCAFFOLD", "FedAT", "TFedAvg", "TAFedAvg")
WHOLE = "what helps are its last rounds, with whole batches: see RESULTS.md"


def _fedhisyn(says: str, evidence: str, setting: str) -> Claim:
    rows = lambda *names: (f"{setting}, 10 of 100, {name}" for name in names)
    reason = Claim(
        "what helps is that fast devices train on, not the rings: TFedAvg has none",
        evidence,
        ahead(*rows("TFedAvg", "FedAvg"), **UPLOADS),
    )
    return Claim(says, evidence, ahead(*rows("FedHiSyn", *SIX), **UPLOADS), reason=reason)


PAPERS = [
    Paper(
        "FedCurv: clients are held where the losses of others curve",
        "Shoham et al. 2019",
        [
            Claim(
                "Clients of few classes reach an accuracy earlier than with FedAvg and FedProx, "
                f"with {passes} in a round",
                "fedcurv",
                ahead(*(f"E = {epochs}, {name}" for name in CURVED), **ROUNDS),
                why,
            )
            for epochs, passes, why in (
                (1, "one pass over their examples", "no client drifts in one pass"),
                (5, "five passes", "the first time swings by more than the methods differ"),
            )
        ],
    ),
    Paper(
        "FedHiSyn: rings of clients that are as fast as each other",
        "arXiv 2206.10546",
        [
            _fedhisyn(
                "It needs less than six others until an accuracy, with IID clients",
                "fedhisyn",
                "iid",
            ),
            _fedhisyn(
                "So it does where clients have few classes", "fedhisyn_skewed", "dirichlet_quantity"
            ),
        ],
    ),
    Paper(
        "FedDA: the global momentum in the clients' steps",
        "Jin et al., ICML 2022, arXiv 2207.07223",
        [
            Claim(
                f"{base} gives more with it than otherwise",
                "fedda",
                ahead(*(f"{base}, {name}" for name in ("FedDA", *others)), of="test_accuracy"),
                why,
            )
            for base, others, why in (
                ("SGD with momentum", ("FedAvg, momentum", "Mime", "MimeLite"), WHOLE),
                ("Adam", ("FedAdam",), WHOLE),
                ("Adagrad", ("FedAdagrad",), ""),
            )
        ],
    ),
    Paper(
        "EDL-Dist: distillation from teachers that come and go",
        "arXiv 2207.06667",
        [
            Claim(
                "Its throughput is up to three times that of a teacher beside the student",
                why="student and teacher would share two cores",
            ),
            Claim(
                "The student learns the same when teachers are killed, hang and are added",
                "elastic",
                always("student", of="the same losses, to the bit"),
            ),
        ],
    ),
]
