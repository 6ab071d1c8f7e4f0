"""Flat minima, learning rates that fall by themselves, losses for wrong labels, SPFB."""

from experiments.claims.claim import PROOF, Claim, Paper, above, ahead
from experiments.studies.tuned.grids import COEFFICIENTS

RIVALS = {
    "SGD": ("SGD",),
    "SAM and ASAM": ("SAM", "ASAM"),
    "Entropy-SGD and SmoothOut": ("Entropy-SGD", "SmoothOut"),
}
MEASURES = ("trace", "frobenius_norm", "largest_eigenvalue", "epsilon_sharpness", "pac_bayes")

GAP = {"scale": 1, "unit": "", "less": True}
NATS = {"scale": 1, "unit": " nats"}
PEAK = ("width 32", "width 8", "width 128")
ILL = "breast cancer, one scale"
PROBLEMS = {"digits": "digits", "breast cancer": "breast cancer", ILL: "ill-conditioned"}
SCHEDULES = [f"200 epochs, {name}" for name in ("given drops", "cosine", "plateau")]
FILTERS = ("gamma 0.09", "two whole batches", "elementwise 0.5")
DIRECTION = Claim(
    "ASAM also beats LPF-SGD with a wider filter, equal compute or elementwise scaling; "
    "the cause remains unknown",
    "filters",
    ahead(*(f"40 % wrong, {name}" for name in ("ASAM", *FILTERS)), of="accuracy"),
)
BETWEEN = Claim(
    "The error's decay exponent exceeds the 1/2 of the best integer dimension",
    "sample_complexity_digits",
    above("exponent", 0.5, of="measured"),
)
PIXELS = Claim(
    "Input noise suits images: SMART with random perturbations also beats LNSR",
    "language_model",
    ahead("smart_random", "lnsr", of="test"),
)
CONDITIONING = {
    name: Claim(
        f"Standardised features leave little to gain: without them {name.upper()} wins",
        "logistic",
        ahead(name, "sgd", of=ILL, **GAP),
    )
    for name in ("spfb", "lspfb")
}


def _stronger(evidence: str, kind: str, noise: int, says: str, reason=None) -> Claim:
    """That the largest coefficient of a penalty is better than the least, and than none."""
    least, *_, most = (f"{noise} % wrong, {kind} {coef}" for coef in COEFFICIENTS[kind])
    judge = ahead(most, least, f"{noise} % wrong, cross-entropy", of="accuracy")
    return Claim(says, evidence, judge, reason=reason)


def _flat(setting: str) -> list[Claim]:
    """What is claimed of LPF-SGD with such labels."""
    return [
        Claim(
            f"Beats {whom}",
            "flat",
            ahead(*(f"{setting}, {each}" for each in ("LPF-SGD", *others)), of="accuracy"),
            reason=DIRECTION if "ASAM" in others and "wrong" in setting else None,
        )
        for whom, others in RIVALS.items()
    ]


def _symmetric(kind: str) -> Claim:
    return Claim(
        f"{kind.replace('_', ' ').capitalize()}: gap shrinks",
        "symmetry",
        ahead(f"{kind}, 100", f"{kind}, 10", of="log10 of the gap", **GAP),
    )


def _lnsr(evidence: str) -> list[Claim]:
    """LNSR against each baseline, on the test images and on the same images shifted."""
    return [
        Claim(
            f"Beats {whom}{where}",
            evidence,
            ahead("lnsr", *others, of=of),
            reason=PIXELS if whom == "SMART" and evidence == "language_model" else None,
        )
        for where, of in (("", "test"), (", shifted", "moved"))
        for whom, others in (
            ("plain fine-tuning and L2-SP", ("plain", "l2_sp")),
            ("Mixout", ("mixout",)),
            ("SMART", ("smart",)),
        )
    ]


PAPERS = [
    Paper(
        "LPF-SGD",
        "Bisla, Wang and Choromanska, AISTATS 2022",
        "The low-pass filter (LPF) measure predicts generalisation best; optimising it "
        "generalises better",
        "Level with SGD on clean labels ({flat|right labels, LPF-SGD|accuracy|.1%}); with label "
        "noise, beats SGD but not ASAM",
        [
            Claim(
                "LPF tracks generalisation best",
                "generalization",
                ahead("lpf", *MEASURES, of="psi", scale=1, unit=""),
            ),
            *(
                Claim(
                    f"LPF tracks {where} noise best",
                    "noise",
                    ahead("lpf", *MEASURES, of=of, scale=1, unit=""),
                )
                for where, of in (("label", "wrong"), ("input", "noise"))
            ),
            Claim(
                "LPF tracks double descent",
                "noise",
                ahead(*PEAK, of="lpf", **NATS),
                reason=Claim(
                    "LPF includes the training loss: without it, LPF peaks at width 32",
                    "noise",
                    ahead(*PEAK, of="rise", **NATS),
                ),
            ),
            *_flat("right labels"),
            Claim("a better optimum than SGD's", why=PROOF),
        ],
        "The first three rows are Kendall rank correlations; the first pairs five hyperparameters "
        "instead of seeds. SAM ({flat|right labels, SAM|accuracy|.2%}) does not clearly beat SGD "
        "either, so this task has no positive control.",
        [
            *_flat("40 % wrong"),
            Claim(
                "Test error peaks at width 32 (double descent)",
                "noise",
                ahead(*PEAK, of="test error"),
            ),
        ],
        "The first three rows use 40% label noise.",
    ),
    Paper(
        "AutoDrop",
        "Teng, Wang and Choromanska 2021, arXiv 2111.15317",
        "Automatic learning-rate drops train faster and generalise better, without tuning",
        "Indistinguishable from a constant learning rate "
        "({drops|200 epochs, AutoDrop|accuracy|.1%})",
        [
            *(
                Claim(says, "drops", ahead("200 epochs, AutoDrop", *SCHEDULES, of=of))
                for says, of in (
                    ("Trains faster", "over the run"),
                    ("Generalises better", "accuracy"),
                )
            ),
            Claim(
                "Defaults come within 0.5 points",
                "drops",
                ahead("200 epochs, AutoDrop, as released", *SCHEDULES, of="accuracy", margin=-0.5),
            ),
            Claim(
                "Angular velocity rises",
                "angles",
                ahead("epochs 26 to 30", "epochs 3 to 7", of="degrees", scale=1, unit="°"),
            ),
            Claim(
                "Its rise slows",
                "angles",
                ahead("epochs 3 to 7", "epochs 26 to 30", of="gained", scale=1, unit="°"),
            ),
            Claim(
                "It resets after a drop",
                "angles",
                ahead("epochs 26 to 30", "epochs 31 to 35", of="degrees", scale=1, unit="°"),
            ),
            Claim("convergence", why=PROOF),
        ],
        "The baselines are step decay, cosine decay and reduce-on-plateau. None beats a constant "
        "learning rate ({drops|200 epochs, constant|accuracy|.2%}), whose accuracy AutoDrop equals "
        "exactly in 19 of 20 seeds, so the first three rows say nothing in its favour.",
    ),
    Paper(
        "SPFB†",
        "Wang and Choromanska 2020, arXiv 2011.01474",
        "Beats SGD on logistic regression",
        "Only on a problem chosen to be ill-conditioned",
        [
            Claim(
                f"{name.upper()} beats SGD, {label}",
                "logistic",
                ahead(name, "sgd", of=problem, **GAP),
                reason=CONDITIONING[name],
            )
            for name in ("spfb", "lspfb")
            for problem, label in PROBLEMS.items()
        ]
        + [Claim("sublinear convergence", why=PROOF)],
        "Means are log10 of the excess training loss; LSPFB is the low-rank variant.",
    ),
    Paper(
        "Output regularisation†",
        "Shoham, Avidor and Israel 2021, arXiv 2104.12477",
        "Larger coefficients make losses symmetric and robust to label noise",
        "Symmetry increases; with tuned learning rates, large coefficients hurt at 60% noise",
        [
            *map(_symmetric, ("label_smoothing", "confidence_penalty", "squared_logits")),
            *(
                _stronger(
                    "losses",
                    kind,
                    noise,
                    f"{kind.capitalize()}, {noise}% noise",
                    _stronger(
                        "memorising",
                        kind,
                        noise,
                        f"{kind.capitalize()}: large coefficients win in runs that memorise noise",
                    ),
                )
                for kind in COEFFICIENTS
                for noise in (20, 40, 60)
            ),
        ],
        "The first three rows give log10 of the symmetry gap at coefficients 100 and 10. The "
        "others test whether the largest coefficient beats the smallest and plain cross-entropy.",
    ),
    Paper(
        "Sample complexity",
        "Bisla, Saridena and Choromanska 2021",
        "A two-parameter estimate matches test error across training-set sizes",
        "Fits Fashion-MNIST, not digits",
        [
            Claim(
                f"Fits within 10%, {data}",
                evidence,
                above("fit", 0.9, of="agreement"),
                reason=BETWEEN if data == "digits" else None,
            )
            for data, evidence in (
                ("Fashion-MNIST", "sample_complexity"),
                ("digits", "sample_complexity_digits"),
            )
        ],
        "Means are one minus the relative error. The method fits its parameters to these same "
        "test errors.",
    ),
    Paper(
        "LNSR†",
        "arXiv 2206.05658",
        "Fine-tunes language models better than L2-SP, Mixout and SMART",
        "Beats plain fine-tuning and L2-SP; loses to SMART",
        [*_lnsr("language_model"), Claim("question answering", why="no text task")],
        "A small Transformer reads digits as pixel sequences, with three labels per class. Images "
        "shifted by one pixel stand in for out-of-domain data.",
        _lnsr("fine_tuning"),
        "These rows fine-tune a CNN.",
    ),
    Paper(
        "iSQRT-COV",
        "Li, Xie, Wang and Gao 2018",
        "Covariance pooling converges in fewer epochs",
        "Faster on digits, not on textures",
        [
            *(
                Claim(
                    f"Beats mean pooling after 150 steps, {label}",
                    "covariance",
                    ahead(
                        f"{what}, covariance",
                        f"{what}, mean",
                        f"{what}, mean of 136",
                        of="150 steps",
                    ),
                )
                for what, label in (("images", "digits"), ("textures", "textures"))
            ),
            Claim("speed against eigendecomposition", why="needs a GPU"),
        ],
    ),
]
