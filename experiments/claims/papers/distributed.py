"""Rules with a centre, on graphs, and with averages that arrive late."""

from experiments.claims.claim import PROOF, Claim, Paper, ahead
from experiments.studies.tuned.grids import LONELY

RIVALS = {"EASGD and LSGD": ("EASGD", "LSGD"), "local SGD": ("local SGD",)}
EIGHT = ("centre_8", "8 workers")
GOSSIP = "few classes"
WEIGHTS = "weights"
SKEWED = Claim(
    "a worker with few classes has the smallest gradients, and so most of the weight: with norms "
    'on examples of all classes (`norm_source="probe"`) it does not happen',
    WEIGHTS,
    ahead("few classes, probe norms", "few classes, training norms", of="accuracy"),
)
UNEQUAL = {
    workers: Claim(
        "where all shards are good, unequal weights waste some: with the same rate, a whole pull "
        "and no prox, equal weights are ahead",
        WEIGHTS,
        ahead(f"{workers} workers, local SGD", f"{workers} workers, training norms", of="accuracy"),
    )
    for workers in (8, 16)
}
LEADERS = Claim(
    "most of it comes from the skew: with IID shards it is less than a point behind",
    "stability",
    ahead("IID at x 0.25, AL-DSGD", "IID at x 0.25, D-PSGD", of="worst worker", margin=-1),
)
TRACE = {"scale": 1, "unit": " (log10)", "less": True}
EQUAL_LOSS = "log10 of the trace at equal loss"
LOSS = Claim(
    "the trace falls with the training loss, which local SGD brings lower: at the same rate and "
    "loss they are level, to 0.02",
    "same_rate",
    ahead("rate x 2, MGRAWA", "rate x 2, local SGD", of=EQUAL_LOSS, margin=-0.02, **TRACE),
)
STALE = Claim(
    "both hide the link, and late averages need more steps: AD-PSGD is ahead on a fast link too",
    "clock",
    ahead("AD-PSGD", "LASGD", of="steady, fast link", scale=1, unit=" s", less=True),
)


def _grawa(
    says: str,
    at: tuple[str, str],
    others,
    reason: Claim | None = None,
    *,
    theirs: str = "",
    **options,
) -> list[Claim]:
    """A claim of MGRAWA, and the same of LGRAWA.

    Args:
        says: what.
        at: the evidence, and the setting in it.
        others: whom they are compared with.
        reason: why it does not hold, if so.
        theirs: the setting of the others, if it is another one.
        **options: of `ahead`.
    """
    evidence, setting = at
    rows = [f"{theirs or setting}, {other}" for other in others]
    return [
        Claim(f"{name} {says}", evidence, ahead(f"{setting}, {name}", *rows, **options), "", reason)
        for name in ("MGRAWA", "LGRAWA")
    ]


def _on_digits(ours: str, others, skewed: bool) -> Claim:
    where = "where workers have few classes each" if skewed else "with the defaults"
    return Claim(
        f"{ours.upper().replace('_', '-')} ends at a better optimum on the digits, {where}",
        "digits_skewed" if skewed else "digits",
        ahead(f"rule={ours}", *(f"rule={other}" for other in others), of="test_accuracy"),
        reason=SKEWED if skewed and "grawa" in ours else None,
    )


PAPERS = [
    Paper(
        "MGRAWA and LGRAWA: pulled to a mean that trusts workers with small gradients",
        "Dimlioglu and Choromanska, AISTATS 2024",
        [
            *(
                claim
                for whom, others in RIVALS.items()
                for claim in _grawa(
                    f"converges faster than {whom}, with 8 workers",
                    EIGHT,
                    others,
                    UNEQUAL[8],
                    of="over the run",
                )
            ),
            *(
                claim
                for workers in (8, 4, 16)
                for whom, others in RIVALS.items()
                for claim in _grawa(
                    f"ends at a better optimum than {whom}, with {workers} workers",
                    (f"centre_{workers}", f"{workers} workers"),
                    others,
                    UNEQUAL[max(workers, 8)],
                    of="accuracy",
                )
            ),
            *_grawa(
                "needs few syncs: one in 32 steps costs less than a point beside all-reduce",
                EIGHT,
                ("all-reduce",),
                of="accuracy",
                margin=-1,
            ),
            *(
                claim
                for whom, others in RIVALS.items()
                for claim in _grawa(
                    f"needs fewer syncs than {whom}: it is better with a quarter of them",
                    ("periods", "every 64 steps"),
                    others,
                    UNEQUAL[8],
                    theirs="every 16 steps",
                    of="accuracy",
                )
            ),
            *(
                claim
                for whom, others in RIVALS.items()
                for claim in _grawa(
                    f"ends in a flatter optimum than {whom}",
                    EIGHT,
                    others,
                    LOSS,
                    of="log10 of the trace",
                    **TRACE,
                )
            ),
            *_grawa(
                "is in flatter regions than local SGD, at the same rate and training loss",
                ("same_rate", "rate x 2"),
                ("local SGD",),
                of=EQUAL_LOSS,
                **TRACE,
            ),
            *(
                _on_digits(name, ("local_sgd", "easgd", "lsgd"), skewed)
                for skewed in (False, True)
                for name in ("mgrawa", "lgrawa")
            ),
            *(
                Claim(
                    f"MGRAWA's weights give a better optimum than equal ones: {setting}",
                    WEIGHTS,
                    ahead(f"{setting}, training norms", f"{setting}, local SGD", of="accuracy"),
                    reason=UNEQUAL[8],
                )
                for setting in ("one noisy worker", "one with wrong labels")
            ),
            Claim("They converge, in convex and in non-convex problems", why=PROOF),
        ],
    ),
    Paper(
        "AL-DSGD: neighbours with a low loss, or many neighbours, count more",
        "He, Wang and Choromanska 2024, arXiv 2405.11389",
        [
            *(
                Claim(
                    says,
                    "graph",
                    ahead(
                        *(f"{GOSSIP}, {name}" for name in ("AL-DSGD", "D-PSGD", "MATCHA")), of=of
                    ),
                    "it sends twice the bytes of D-PSGD and four times those of MATCHA",
                )
                for says, of in (
                    ("It converges faster than D-PSGD and MATCHA", "over the run"),
                    ("Its models are better on test data", "accuracy"),
                    ("So is its worst worker, over the run", "worst worker"),
                    ("So is a worker with one neighbour, over the run", *LONELY),
                )
            ),
            Claim(
                "Where communication is scarce it is better for the same bytes",
                "graph",
                ahead(f"{GOSSIP}, AL-DSGD, half of the edges", f"{GOSSIP}, D-PSGD", of="accuracy"),
            ),
            *(
                Claim(
                    f"Its worst worker is better at a constant rate that is {which}",
                    "stability",
                    ahead(
                        *(f"rate x {rate}, {name}" for name in ("AL-DSGD", "D-PSGD", "MATCHA")),
                        of="worst worker",
                    ),
                    reason=LEADERS,
                )
                for rate, which in ((0.25, "low"), (4, "usual"), (16, "at the edge of stability"))
            ),
            *(_on_digits("al_dsgd", ("dpsgd", "matcha"), skewed) for skewed in (False, True)),
            Claim("It converges", why=PROOF),
        ],
    ),
    Paper(
        "LASGD: local SGD whose averages arrive late",
        "Avidor et al. 2022, arXiv 2203.13085",
        [
            Claim(
                f"It reaches an accuracy earlier than {whom}, {where}",
                "clock",
                ahead("LASGD", *others, of=of, scale=1, unit=" s", less=True),
                reason=STALE if "slow" in of else None,
            )
            for where, of in (
                ("where steps take very unequal times", "unsteady, fast link"),
                ("where the link is slow", "steady, slow link"),
            )
            for whom, others in (
                ("SGD with all-reduce", ("all-reduce",)),
                ("gossip", ("AD-PSGD", "SGP")),
            )
        ],
    ),
]
