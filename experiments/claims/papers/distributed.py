"""Rules with a centre, on graphs, and with averages that arrive late."""

from experiments.claims.claim import PROOF, Claim, Paper, ahead
from experiments.studies.tuned.grids import LONELY

RIVALS, LOCAL = ("EASGD", "LSGD"), ("local SGD",)
EIGHT = ("centre_8", "8 workers")
RARE = ("periods", "every 64 steps")
GOSSIP = "few classes"
WEIGHTS = "weights"
SKEWED = Claim(
    "Workers with few classes dominate the weights: norms on shared examples "
    '(`norm_source="probe"`) are better',
    WEIGHTS,
    ahead("few classes, probe norms", "few classes, training norms", of="accuracy"),
)
UNEQUAL = {
    workers: Claim(
        f"Equal weights beat MGRAWA's on IID shards, all else equal, {workers} workers",
        WEIGHTS,
        ahead(f"{workers} workers, local SGD", f"{workers} workers, training norms", of="accuracy"),
    )
    for workers in (8, 16)
}
LEADERS = Claim(
    "On IID shards AL-DSGD is within one point of D-PSGD",
    "stability",
    ahead("IID at x 0.25, AL-DSGD", "IID at x 0.25, D-PSGD", of="worst worker", margin=-1),
)
TRACE = {"scale": 1, "unit": "", "less": True}
EQUAL_LOSS = "log10 of the trace at equal loss"
LOSS = Claim(
    "At equal learning rate and loss, MGRAWA's log10 trace is within 0.02 of local SGD's",
    "same_rate",
    ahead("rate x 2, MGRAWA", "rate x 2, local SGD", of=EQUAL_LOSS, margin=-0.02, **TRACE),
)
STALE = Claim(
    "Delayed averages need more steps: AD-PSGD also beats LASGD on a fast link",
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


def _against(others: tuple[str, ...]) -> list[Claim]:
    """GRAWA's claims against these baselines. The explanations apply to local SGD only."""
    unequal, loss = (UNEQUAL, LOSS) if others == LOCAL else ({}, None)
    claims = _grawa("converges faster", EIGHT, others, unequal.get(8), of="over the run")
    for workers in (4, 8, 16):
        at = f"centre_{workers}", f"{workers} workers"
        claims += _grawa(
            f"ends better, {workers} workers", at, others, unequal.get(workers), of="accuracy"
        )
    claims += _grawa(
        "wins with 4x fewer syncs", RARE, others, theirs="every 16 steps", of="accuracy"
    )
    return claims + _grawa("ends flatter", EIGHT, others, loss, of="log10 of the trace", **TRACE)


def _on_digits(ours: str, others, skewed: bool) -> Claim:
    return Claim(
        f"{ours.upper().replace('_', '-')} ends better untuned, {'non-IID' if skewed else 'IID'}",
        "digits_skewed" if skewed else "digits",
        ahead(f"rule={ours}", *(f"rule={other}" for other in others), of="test_accuracy"),
        reason=SKEWED if skewed and "grawa" in ours else None,
    )


def _on_graph(says: str, of: str) -> Claim:
    rows = (f"{GOSSIP}, {name}" for name in ("AL-DSGD", "D-PSGD", "MATCHA"))
    return Claim(says, "graph", ahead(*rows, of=of))


PAPERS = [
    Paper(
        "GRAWA",
        "Dimlioglu and Choromanska, AISTATS 2024",
        "Faster convergence and better, flatter optima with less communication",
        "With 8 workers, MGRAWA ({centre_8|8 workers, MGRAWA|accuracy|.1%}) beats lightly tuned "
        "EASGD ({centre_8|8 workers, EASGD|accuracy|.1%}) and LSGD, but not local SGD "
        "({centre_8|8 workers, local SGD|accuracy|.1%}); its defaults collapse on non-IID shards",
        [
            *_against(RIVALS),
            *_grawa(
                "within one point of all-reduce", EIGHT, ("all-reduce",), of="accuracy", margin=-1
            ),
            Claim("convergence", why=PROOF),
        ],
        "The baselines are EASGD, whose pull strength was not tuned, and LSGD, which got three "
        "learning rates. The default is 8 workers and a sync every 32 steps. Convergence speed is "
        "mean accuracy over training; sharpness is log10 of the Hessian trace. In one untuned, "
        "asynchronous simulation on Fashion-MNIST ([Results](RESULTS.md)), GRAWA was within noise "
        "of local SGD.",
        [
            *_against(LOCAL),
            *_grawa(
                "is flatter at equal loss",
                ("same_rate", "rate x 2"),
                LOCAL,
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
                    f"MGRAWA wins if one worker has {fault}",
                    WEIGHTS,
                    ahead(f"{setting}, training norms", f"{setting}, local SGD", of="accuracy"),
                )
                for setting, fault in (
                    ("one noisy worker", "noisy gradients"),
                    ("one with wrong labels", "label noise"),
                )
            ),
        ],
        "The baseline is local SGD, joined by EASGD and LSGD in the untuned rows.",
    ),
    Paper(
        "AL-DSGD",
        "He, Wang and Choromanska 2024, arXiv 2405.11389",
        "Faster convergence and better test accuracy in decentralised training",
        "Slightly faster; no clear final gain ({graph|few classes, AL-DSGD|accuracy|.1%}, MATCHA "
        "{graph|few classes, MATCHA|accuracy|.1%})",
        [
            _on_graph("Converges faster", "over the run"),
            _on_graph("Ends better", "accuracy"),
            _on_graph("Helps a worker with one neighbour", *LONELY),
            Claim(
                "Beats D-PSGD at equal bytes",
                "graph",
                ahead(f"{GOSSIP}, AL-DSGD, half of the edges", f"{GOSSIP}, D-PSGD", of="accuracy"),
            ),
            *(_on_digits("al_dsgd", ("dpsgd", "matcha"), skewed) for skewed in (False, True)),
            Claim("convergence", why=PROOF),
        ],
        "The tuned comparisons use non-IID shards on a sparse graph, where AL-DSGD sends twice the "
        "bytes of D-PSGD and four times those of MATCHA.",
        [
            _on_graph("Better when tuned", "worst worker"),
            *(
                Claim(
                    f"Better at a {which} constant learning rate",
                    "stability",
                    ahead(
                        *(f"rate x {rate}, {name}" for name in ("AL-DSGD", "D-PSGD", "MATCHA")),
                        of="worst worker",
                    ),
                    reason=LEADERS if which == "low" else None,
                )
                for rate, which in ((0.25, "low"), (4, "typical"), (16, "barely stable"))
            ),
        ],
        "These rows compare the worst worker, averaged over training.",
    ),
    Paper(
        "LASGD†",
        "Avidor et al. 2022, arXiv 2203.13085",
        "Trains faster than all-reduce SGD and gossip",
        "Beats all-reduce on slow links or variable steps, but not gossip or local SGD; behind "
        "all-reduce with a [persistent straggler](RESULTS.md)",
        [
            Claim(
                f"Faster than {whom}, {where}",
                "clock",
                ahead("LASGD", *others, of=of, scale=1, unit=" s", less=True),
                reason=STALE if "slow" in of and whom == "gossip" else None,
            )
            for where, of in (
                ("variable step times", "unsteady, fast link"),
                ("slow link", "steady, slow link"),
            )
            for whom, others in (("all-reduce", ("all-reduce",)), ("gossip", ("AD-PSGD", "SGP")))
        ],
        "Times are simulated seconds to 95% accuracy. Infrequent averaging gives the gain: local "
        "SGD takes {clock|local SGD|unsteady, fast link|.1f} s with variable step times and "
        "{clock|local SGD|steady, slow link|.1f} s on the slow link. With steady workers and a "
        "fast link, LASGD ({clock|LASGD|steady, fast link|.1f} s) is slower than all-reduce "
        "({clock|all-reduce|steady, fast link|.1f} s). With a persistent straggler on "
        "Fashion-MNIST, untuned LASGD ended behind all-reduce and asynchronous local SGD: see "
        "[Results](RESULTS.md).",
    ),
]
