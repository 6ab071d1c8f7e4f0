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
        "Noise stability: what changes when parameters do",
        "Li et al., AAAI 2024, arXiv 2205.13340",
        [
            Claim(
                f"It needs fewer labels than other strategies: {what}",
                name,
                ahead("noise_stability", *OTHERS, of="area"),
            )
            for name, what in {
                "active": "images",
                "titanic": "a table",
                "docstrings": "texts",
            }.items()
        ],
    ),
    Paper(
        "POAL: uncertain examples that are no strangers",
        "arXiv 2207.01190",
        [
            *(
                Claim(
                    f"Strategies that go by uncertainty ask for strangers: {what}",
                    "poal",
                    ahead(f"{pool}: entropy", f"{pool}: random", **STRANGERS),
                )
                for pool, what in (
                    ("gaussian_classes", "two drawn classes to learn"),
                    ("digits_3_8", "two digits"),
                    ("digits_0_to_4", "five digits"),
                )
            ),
            _poal("It is better than these, with two drawn classes to learn", "gaussian_classes"),
            _poal("It is better than these, with two digits to learn", "digits_3_8"),
            _poal(
                "It is better than these, with five digits to learn",
                "digits_0_to_4",
                Claim(
                    "both of its aims mislead here: what is uncertain is a stranger, and what is "
                    "near to a class teaches nothing",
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
    ),
    Paper(
        "Which queries to grade",
        "arXiv 2205.10137",
        [
            Claim(
                "Ranking entropy asks for rare queries",
                "rank",
                ahead(ENTROPY, "random", less=True, **POPULARITY),
            ),
            Claim(
                "Prediction variance asks for frequent ones",
                "rank",
                ahead(VARIANCE, "random", **POPULARITY),
            ),
            Claim(
                "Both together give a better ranker for the same labels",
                "rank",
                ahead("ranking", "random", of="area", scale=1, unit=""),
                reason=Claim(
                    "the variance harms, alone even more",
                    "rank",
                    ahead("ranking", VARIANCE, of="area", scale=1, unit=""),
                ),
            ),
        ],
    ),
]
