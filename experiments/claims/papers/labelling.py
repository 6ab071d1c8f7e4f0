"""Which examples, and which queries, are worth a label."""

from experiments.claims.claim import Claim, Paper, ahead

OTHERS = ("random", "entropy", "margin", "core_set", "badge")
ENTROPY, VARIANCE = "ranking(re='votes', alpha=0)", "ranking(re=None)"
STRANGERS = {"of": "strangers", "scale": 1, "unit": ""}
POPULARITY = {"of": "popularity", "scale": 1, "unit": ""}


def _poal(says: str, pool: str, reason: Claim | None = None) -> Claim:
    others = (f"{pool}: {name}" for name in ("random", "entropy", "mahalanobis"))
    return Claim(says, "poal", ahead(f"{pool}: poal", *others, of="area"), reason=reason)


PAPERS = [
    Paper(
        "Noise stability",
        "Li et al., AAAI 2024, arXiv 2205.13340",
        "Beats active-learning baselines on images, text and tables",
        "Level with the best baseline",
        [
            Claim(f"Best on {what}", name, ahead("noise_stability", *OTHERS, of="area"))
            for name, what in {
                "active": "digits",
                "titanic": "Titanic",
                "docstrings": "text",
            }.items()
        ],
        "Accuracy is averaged over budgets of 20 to 200 labels. Random sampling gives "
        "{active|random|area|.1%}, {titanic|random|area|.1%} and {docstrings|random|area|.1%}.",
    ),
    Paper(
        "POAL",
        "arXiv 2207.01190",
        "Pareto selection helps when the pool has out-of-distribution (OOD) examples",
        "Helps with two target classes; worse than random with five",
        [
            *(
                Claim(
                    f"Entropy picks more OOD, {what}",
                    "poal",
                    ahead(f"{pool}: entropy", f"{pool}: random", **STRANGERS),
                )
                for pool, what in (
                    ("gaussian_classes", "synthetic"),
                    ("digits_3_8", "two digits"),
                    ("digits_0_to_4", "five digits"),
                )
            ),
            _poal("POAL is best, synthetic", "gaussian_classes"),
            _poal("POAL is best, two digits", "digits_3_8"),
            _poal(
                "POAL is best, five digits",
                "digits_0_to_4",
                Claim(
                    "Both of POAL's objectives mislead: random sampling beats each alone",
                    "poal",
                    ahead(
                        *(
                            f"digits_0_to_4: {name}"
                            for name in ("random", "entropy", "mahalanobis")
                        ),
                        of="area",
                    ),
                ),
            ),
        ],
        "The first three rows count OOD queries, against random sampling. Multiplying the two "
        "scores does about as well as POAL ({poal|gaussian_classes: product|area|.1%}, "
        "{poal|digits_3_8: product|area|.1%}, {poal|digits_0_to_4: product|area|.1%}).",
    ),
    Paper(
        "Active learning to rank†",
        "arXiv 2205.10137",
        "Ranking entropy plus prediction variance gives a better ranker",
        "Worse than random queries",
        [
            Claim(
                "Entropy favours rare queries",
                "rank",
                ahead(ENTROPY, "random", less=True, **POPULARITY),
            ),
            Claim(
                "Variance favours frequent queries", "rank", ahead(VARIANCE, "random", **POPULARITY)
            ),
            Claim(
                "Together they raise DCG@4",
                "rank",
                ahead("ranking", "random", of="area", scale=1, unit=""),
                reason=Claim(
                    "Prediction variance hurts: the combination beats variance alone",
                    "rank",
                    ahead("ranking", VARIANCE, of="area", scale=1, unit=""),
                ),
            ),
        ],
        "The baseline is random sampling.",
    ),
]
