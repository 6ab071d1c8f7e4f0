"""Many clients: their drift, their speeds, their momentum; teachers that come and go."""

from experiments.claims.claim import Claim, Paper, ahead, always, listed

ROUNDS = {"of": "steps", "scale": 1, "unit": "", "less": True}
UPLOADS = {"of": "uploads", "scale": 1, "unit": "", "less": True}
CURVED = ("fedcurv", "fedavg", "fedprox")
SIX = ("FedAvg", "FedProx", "SCAFFOLD", "FedAT", "TFedAvg", "TAFedAvg")
BASES = ("SGD with momentum", "Adam", "Adagrad")


def _fedhisyn(says: str, evidence: str, setting: str) -> Claim:
    rows = lambda *names: (f"{setting}, 10 of 100, {name}" for name in names)
    reason = Claim(
        "Keeping fast devices busy suffices: TFedAvg, without rings, beats FedAvg",
        evidence,
        ahead(*rows("TFedAvg", "FedAvg"), **UPLOADS),
    )
    return Claim(says, evidence, ahead(*rows("FedHiSyn", *SIX), **UPLOADS), reason=reason)


PAPERS = [
    Paper(
        "FedCurv",
        "Shoham et al. 2019",
        "Beats competing methods on non-IID clients",
        "Within noise of FedAvg, at three times the upload",
        [
            Claim(
                f"Fewer rounds, {passes}",
                "fedcurv",
                ahead(*(f"E = {epochs}, {name}" for name in CURVED), **ROUNDS),
            )
            for epochs, passes in ((1, "1 local epoch"), (5, "5 local epochs"))
        ],
        "Means are rounds to 75% accuracy, against FedAvg and FedProx.",
    ),
    Paper(
        "FedHiSyn†",
        "arXiv 2206.10546",
        "Rings of similar devices beat six baselines",
        "Beats FedAvg, but the rings add nothing",
        [
            _fedhisyn("Fewest uploads, IID", "fedhisyn", "iid"),
            _fedhisyn("Fewest uploads, non-IID", "fedhisyn_skewed", "dirichlet_quantity"),
        ],
        "Means are uploads to 80% accuracy. On non-IID clients, TFedAvg (FedHiSyn without rings) "
        "needs {fedhisyn_skewed|dirichlet_quantity, 10 of 100, TFedAvg|uploads|.0f} and FedAvg "
        "{fedhisyn_skewed|dirichlet_quantity, 10 of 100, FedAvg|uploads|.0f}.",
    ),
    Paper(
        "FedDA†",
        "Jin et al., ICML 2022, arXiv 2207.07223",
        "Global momentum in local steps speeds convergence",
        "Ahead, within noise",
        [
            Claim(
                f"Better with {base}",
                "fedda",
                ahead(*(f"{base}, {name}" for name in ("FedDA", *others)), of="test_accuracy"),
            )
            for base, others in (
                ("SGD with momentum", ("FedAvg, momentum", "Mime", "MimeLite")),
                ("Adam", ("FedAdam",)),
                ("Adagrad", ("FedAdagrad",)),
            )
        ],
        "Means are accuracies after 40 rounds, against server-side momentum, Mime, FedAdam and "
        "FedAdagrad. Without its final full-batch rounds, FedDA reaches: "
        + listed("fedda", "test_accuracy", BASES, "{}, FedDA without full batches")
        + ".",
    ),
    Paper(
        "EDL-Dist",
        "arXiv 2207.06667",
        "Elastic teachers give fault tolerance and up to 3.125 times the throughput",
        "Survives teacher failures; throughput not tested",
        [
            Claim("throughput against online distillation", why="too few cores"),
            Claim(
                "Losses are bitwise unchanged when teachers die, hang or join",
                "elastic",
                always("student", of="the same losses, to the bit"),
            ),
        ],
        "Run `jaxdist train --config digits_mgrawa --workdir runs/digits_mgrawa` first.",
    ),
]
