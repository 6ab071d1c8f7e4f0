"""Flat minima, learning rates that fall by themselves, losses for wrong labels, SPFB."""

from experiments.claims.claim import PROOF, Claim, Paper, above, ahead
from experiments.studies.tuned.grids import COEFFICIENTS

RIVALS = {
    "SGD": ("SGD",),
    "SAM and ASAM": ("SAM", "ASAM"),
    "Entropy-SGD and SmoothOut": ("Entropy-SGD", "SmoothOut"),
}
MEASURES = ("trace", "frobenius_norm", "largest_eigenvalue", "epsilon_sharpness", "pac_bayes")

GAP = {"scale": 1, "unit": " (log10)", "less": True}
NATS = {"scale": 1, "unit": " nats"}
PEAK = ("width 32", "width 8", "width 128")
ILL = "breast cancer, one scale"
SCHEDULES = [f"200 epochs, {name}" for name in ("given drops", "cosine", "plateau")]
FILTERS = ("gamma 0.09", "two whole batches", "elementwise 0.5")
DIRECTION = Claim(
    "what is left to differ is a random direction against the worst: with a wider filter, with "
    "ASAM's compute or with its scale it stays behind",
    "filters",
    ahead(*(f"40 % wrong, {name}" for name in ("ASAM", *FILTERS)), of="accuracy"),
)
BETWEEN = Claim(
    "d is a whole number, and the error falls faster than N^(-1/2), which the best one, 2, gives",
    "sample_complexity_digits",
    above("exponent", 0.5, of="measured"),
)
PIXELS = Claim(
    "SMART's noise is on the pixels, which suits images, and its penalty on the answer: it needs "
    "no adversary to be ahead of our reconstruction",
    "language_model",
    ahead("smart_random", "lnsr", of="test"),
)


def _stronger(evidence: str, kind: str, noise: int, says: str, reason=None) -> Claim:
    """That the largest coefficient of a penalty is better than the least, and than none."""
    least, *_, most = (f"{noise} % wrong, {kind} {coef}" for coef in COEFFICIENTS[kind])
    judge = ahead(most, least, f"{noise} % wrong, cross-entropy", of="accuracy")
    return Claim(says, evidence, judge, reason=reason)


def _flat(setting: str, labels: str) -> list[Claim]:
    """What is claimed of LPF-SGD with such labels."""
    return [
        Claim(
            f"LPF-SGD generalises better than {whom}, with {labels}",
            "flat",
            ahead(*(f"{setting}, {each}" for each in ("LPF-SGD", *others)), of="accuracy"),
            reason=DIRECTION if "ASAM" in others and "wrong" in setting else None,
        )
        for whom, others in RIVALS.items()
    ]


def _symmetric(kind: str) -> Claim:
    return Claim(
        f"With the {kind.replace('_', ' ')} the gap falls with the coefficient, to 0",
        "symmetry",
        ahead(
            f"{kind}, 100",
            f"{kind}, 10",
            of="log10 of the gap",
            scale=1,
            unit=" (log10)",
            less=True,
        ),
    )


PAPERS = [
    Paper(
        "LPF-SGD, and measures of sharpness",
        "Bisla, Wang and Choromanska, AISTATS 2022",
        [
            Claim(
                "Of all measures that by a low-pass filter goes best with generalisation",
                "generalization",
                ahead("lpf", *MEASURES, of="psi", scale=1, unit=""),
                "none does on so few digits; on Fashion-MNIST it is among the best: see RESULTS.md",
            ),
            *(
                Claim(
                    f"Of all measures it goes best with noise in the {where}",
                    "noise",
                    ahead("lpf", *MEASURES, of=of, scale=1, unit=""),
                )
                for where, of in (("labels", "wrong"), ("data", "noise"))
            ),
            Claim(
                "The test error has a second peak where networks begin to learn all labels",
                "noise",
                ahead(*PEAK, of="test error"),
            ),
            Claim(
                "The measure follows that double descent",
                "noise",
                ahead(*PEAK, of="lpf", **NATS),
                reason=Claim(
                    "it contains the training loss, which is large in narrow networks: what the "
                    "filter adds to that has the peak",
                    "noise",
                    ahead(*PEAK, of="rise", **NATS),
                ),
            ),
            *_flat("right labels", "right labels"),
            *_flat("40 % wrong", "wrong labels"),
            Claim("It converges to a better point than SGD", why=PROOF),
        ],
    ),
    Paper(
        "AutoDrop: the rate falls when the direction of the descent has settled",
        "Teng, Wang and Choromanska 2021, arXiv 2111.15317",
        [
            *(
                Claim(says, "drops", ahead("200 epochs, AutoDrop", *SCHEDULES, of=of))
                for says, of in (
                    ("It trains faster than given drops, a cosine or plateaus", "over the run"),
                    ("It generalises better", "accuracy"),
                )
            ),
            Claim(
                "It needs no tuning of its own: as released it is within half a point of them",
                "drops",
                ahead("200 epochs, AutoDrop, as released", *SCHEDULES, of="accuracy", margin=-0.5),
                "so is a constant rate, on this task",
            ),
            Claim(
                "At a constant rate the angle between two epochs' moves rises",
                "angles",
                ahead("epochs 26 to 30", "epochs 3 to 7", of="degrees", scale=1, unit=" degrees"),
            ),
            Claim(
                "It rises fast at first, then settles",
                "angles",
                ahead("epochs 3 to 7", "epochs 26 to 30", of="gained", scale=1, unit=" degrees"),
            ),
            Claim(
                "After a drop it begins again from below",
                "angles",
                ahead("epochs 26 to 30", "epochs 31 to 35", of="degrees", scale=1, unit=" degrees"),
            ),
            Claim("It converges", why=PROOF),
        ],
    ),
    Paper(
        "SPFB: steps by a bound of the partition function",
        "Wang and Choromanska 2020, arXiv 2011.01474",
        [
            Claim(
                f"{name.upper()} is better than SGD on logistic regression: {problem}",
                "logistic",
                ahead(name, "sgd", of=problem, **GAP),
                reason=Claim(
                    "standardised features leave a curvature little to gain: without, it is ahead",
                    "logistic",
                    ahead(name, "sgd", of=ILL, **GAP),
                ),
            )
            for name in ("spfb", "lspfb")
            for problem in ("digits", "breast cancer", ILL)
        ]
        + [Claim("It converges sub-linearly", why=PROOF)],
    ),
    Paper(
        "Penalties on the outputs against wrong labels",
        "Shoham, Avidor and Israel 2021, arXiv 2104.12477",
        [
            *map(_symmetric, ("label_smoothing", "confidence_penalty", "squared_logits")),
            *(
                _stronger(
                    "losses",
                    kind,
                    noise,
                    f"The larger the coefficient, the less wrong labels harm: {kind}, {noise} %",
                    _stronger(
                        "memorising",
                        kind,
                        noise,
                        "a tuned rate is so low that no wrong label is learned: in a long "
                        "training at one rate it is so",
                    ),
                )
                for kind in COEFFICIENTS
                for noise in (20, 40, 60)
            ),
        ],
    ),
    Paper(
        "The test error that a training set of any size gives",
        "Bisla, Saridena and Choromanska 2021",
        [
            Claim(
                f"The estimate fits the measured errors, to a tenth of them: {data}",
                evidence,
                above("fit", 0.9, of="agreement"),
                reason=BETWEEN if data == "digits" else None,
            )
            for data, evidence in (
                ("Fashion-MNIST", "sample_complexity"),
                ("digits", "sample_complexity_digits"),
            )
        ],
    ),
    Paper(
        "LNSR: hidden layers that noise changes little",
        "arXiv 2206.05658",
        [
            *(
                Claim(
                    f"{says} than {whom}: {model}",
                    evidence,
                    ahead("lnsr", *others, of=of),
                    reason=PIXELS if whom == "SMART" else None,
                )
                for model, evidence in (
                    ("a language model", "language_model"),
                    ("a CNN", "fine_tuning"),
                )
                for says, of in (
                    ("It is better", "test"),
                    ("On moved images it is better", "moved"),
                )
                for whom, others in (
                    ("plain fine-tuning and L2-SP", ("plain", "l2_sp")),
                    ("Mixout", ("mixout",)),
                    ("SMART", ("smart",)),
                )
            ),
            Claim(
                "It helps with questions and answers", why="the language model here reads digits"
            ),
        ],
    ),
    Paper(
        "iSQRT-COV: pooling by the root of a covariance",
        "Li, Xie, Wang and Gao 2018",
        [
            *(
                Claim(
                    f"Networks with it learn in fewer steps than with means: {what}",
                    "covariance",
                    ahead(
                        f"{what}, covariance",
                        f"{what}, mean",
                        f"{what}, mean of 136",
                        of="150 steps",
                    ),
                )
                for what in ("images", "textures")
            ),
            Claim(
                "It is faster than by eigenvalues",
                why="that is claimed of GPUs, where eigenvalues are slow",
            ),
        ],
    ),
]
