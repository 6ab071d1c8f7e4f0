"""Tasks one after the other."""

from experiments.claims.claim import Claim, Paper, above, ahead, listed

RISE = {"of": "log10 of the rise", "scale": 1, "unit": ""}
UNKNOWN = "split(scenario='domain'), "
AMONG_ALL = "split(scenario='class'), "
METHODS = ("joint", "derpp", "er", "gem", "online_ewc", "ewc", "dgr", "agem", "dco_comp", "lwf")

PAPERS = [
    Paper(
        "DCO",
        "arXiv 2011.12581, ECML-PKDD 2022",
        "Low-loss regions resemble cones; staying inside them beats EWC and SI",
        "The geometry appears; no clear accuracy gain",
        [
            Claim(
                "Only the top directions are steep",
                "cone",
                ahead("direction 1", "direction 11", "direction 101", **RISE),
            ),
            Claim("The cone widens", "cone", ahead("onward 0", "onward 20", **RISE)),
            *(
                Claim(
                    f"Beats EWC and SI, {scenario}",
                    evidence,
                    ahead(*(stream + name for name in ("dco", "ewc", "si")), of="accuracy"),
                )
                for scenario, evidence, stream in (
                    ("domain-incremental", "split", UNKNOWN),
                    ("permuted", "permuted", "permuted, "),
                    ("class-incremental", "split", AMONG_ALL),
                )
            ),
        ],
        "The first two rows give log10 of the loss increase. DCO trains five extra epochs per "
        "task.",
        questions_note="Experience replay (`er`, `derpp`) beats every penalty. Final accuracies on "
        "permuted digits: "
        + listed("permuted", "accuracy", (*METHODS, "mas", "l2", "lgr", "sgd"), "permuted, {}")
        + ". Class-incremental: "
        + listed("split", "accuracy", ("derpp", "er", "lwf", "si", "agem", "sgd"), AMONG_ALL + "{}")
        + ".",
    ),
    Paper(
        "TAME",
        "arXiv 2210.03869, CVPRW 2024",
        "Detects task changes from the loss; beats methods given task identities",
        "Works on digits, without beating replay; much worse on Fashion-MNIST",
        [
            Claim("Detects all five task changes", "tame", above("warm-up 10", 4.99, of="changes")),
            *(
                Claim(
                    f"Beats {whom}",
                    "tame",
                    ahead("warm-up 10", *(AMONG_ALL + name for name in names), of="among all"),
                )
                for whom, names in (
                    ("EWC, SI, LwF and A-GEM", ("ewc", "si", "lwf", "agem")),
                    ("replay", ("er",)),
                )
            ),
            Claim("other task-agnostic methods", why="none is implemented"),
        ],
        "Accuracy is class-incremental, before pruning; the untuned baselines know the task "
        "boundaries. On Fashion-MNIST, TAME misses task changes, merges tasks and misclassifies "
        "about half the images: see `experiments/studies/continual/`.",
        [
            Claim(
                "Experts exceed 95%, given the task",
                "tame",
                above("warm-up 10", 95, of="accuracy", scale=100, unit="%"),
            )
        ],
    ),
    Paper(
        "Feature forgetting†",
        "arXiv 2205.13359",
        "Features are forgotten; gating adapters mitigate this",
        "Features are forgotten; gates make no clear difference",
        [
            Claim(
                "Features are forgotten", "features", above("width 16", 0, of="feature forgetting")
            ),
            Claim(
                "Gates reduce forgetting",
                "features",
                ahead(
                    "width 16, gates",
                    "width 16",
                    of="feature forgetting",
                    scale=1,
                    unit="",
                    less=True,
                ),
            ),
        ],
        "Means are the drop in linear-probe accuracy.",
    ),
    Paper(
        "ConFER",
        "Continual Facial Expression Recognition benchmark",
        "Continual learning reaches state-of-the-art expression recognition",
        "Only the protocol is implemented",
        [Claim("accuracy on faces", why="the data need a licence")],
        questions=[
            Claim(
                "SGD forgets over half of earlier classes",
                "split",
                above(f"{AMONG_ALL}sgd", 50, of="forgetting", scale=100, unit="%"),
            )
        ],
    ),
]
