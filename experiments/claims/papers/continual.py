"""Tasks one after the other."""

from experiments.claims.claim import Claim, Paper, above, ahead

RISE = {"of": "log10 of the rise", "scale": 1, "unit": " (log10)"}
UNKNOWN = "split(scenario='domain'), "
AMONG_ALL = "split(scenario='class'), "

PAPERS = [
    Paper(
        "DCO: no steps along the steepest directions of earlier tasks",
        "arXiv 2011.12581, ECML-PKDD 2022",
        [
            Claim(
                "The loss is steep along few directions of the descent, and flat along the others",
                "cone",
                ahead("direction 1", "direction 11", "direction 101", **RISE),
            ),
            Claim(
                "The flat region opens like a cone along the descent",
                "cone",
                ahead("onward 0", "onward 20", **RISE),
            ),
            Claim(
                "It forgets less than EWC and SI where tasks are unknown",
                "split",
                ahead(*(UNKNOWN + name for name in ("dco", "ewc", "si")), of="accuracy"),
                "it sees five epochs more of each task",
            ),
            Claim(
                "It forgets less than EWC and SI where the pixels of each task are permuted",
                "permuted",
                ahead(*(f"permuted, {name}" for name in ("dco", "ewc", "si")), of="accuracy"),
            ),
            Claim(
                "It forgets less than EWC and SI among all classes",
                "split",
                ahead(*(AMONG_ALL + name for name in ("dco", "ewc", "si")), of="accuracy"),
                "all three know little but the last task",
            ),
        ],
    ),
    Paper(
        "TAME: an expert for each task, which nobody announces",
        "arXiv 2210.03869, CVPRW 2024",
        [
            Claim(
                "The loss tells when a new task begins: all five changes, and no others",
                "tame",
                above("warm-up 10", 4.99, of="changes"),
            ),
            Claim(
                "The experts know their tasks: to more than 95 %",
                "tame",
                above("warm-up 10", 95, of="accuracy", scale=100, unit=" %"),
            ),
            *(
                Claim(
                    f"Among all classes it is better than {whom}, told when tasks change",
                    "tame",
                    ahead("warm-up 10", *(AMONG_ALL + name for name in names), of="among all"),
                )
                for whom, names in (
                    ("EWC, SI, LwF and A-GEM", ("ewc", "si", "lwf", "agem")),
                    ("replay", ("er",)),
                )
            ),
            Claim(
                "It is better than other methods that know no tasks",
                why="no other method that works without the tasks' borders is here",
            ),
        ],
    ),
    Paper(
        "What features forget",
        "arXiv 2205.13359",
        [
            Claim(
                "Features forget, not only the last layer",
                "features",
                above("width 16", 0, of="feature forgetting"),
            ),
            Claim(
                "A factor for each unit and task, as adapters have it, helps",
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
    ),
    Paper(
        "ConFER: continual learning of facial expressions",
        "abstract alone",
        [
            Claim(
                "A network that learns one task after the other forgets the earlier ones",
                "split",
                above(f"{AMONG_ALL}sgd", 50, of="forgetting", scale=100, unit=" %"),
            ),
            Claim(
                "Continual learning is as good as the best on faces",
                why="the faces need a licence; `studies.continual.confer` has the protocol",
            ),
        ],
    ),
]
