"""Explanations, attacks on them and on images, uncertainty, missing labels, confounders."""

from experiments.claims.claim import Claim, Paper, above, ahead

NLL = {"of": "NLL", "scale": 1, "unit": " nats", "less": True}
OPERATIONS = {"of": "million operations", "scale": 1, "unit": " million operations"}

PAPERS = [
    Paper(
        "Networks whose explanations lie when they see a pattern",
        "Fang and Choromanska 2020, arXiv 2011.10698",
        [
            Claim(
                "A faint pattern changes the explanation wholly",
                "saliency_audit",
                ahead("targeted", "honest", of="with pattern", scale=1, unit="", less=True),
            ),
            Claim(
                "So it does that of a method without gradients",
                "saliency_audit",
                ahead(
                    *(f"{kind}, VisualBackProp" for kind in ("targeted", "honest")),
                    of="with pattern",
                    scale=1,
                    unit="",
                    less=True,
                ),
            ),
            Claim(
                "The accuracy stays, to two points",
                "saliency_audit",
                ahead("targeted", "honest", of="accuracy with pattern", margin=-2),
            ),
            Claim(
                "Without a target the pattern takes the explanation away from what counted",
                "saliency_audit",
                ahead("untargeted", "honest", of="with pattern", scale=1, unit="", less=True),
            ),
            Claim(
                "Or the pattern is a key, without which the explanation is wrong",
                "saliency_audit",
                ahead("key", "honest", of="map like the honest", scale=1, unit="", less=True),
            ),
            Claim(
                "With the key it is right, to a tenth",
                "saliency_audit",
                ahead("key", "honest", of="with pattern", scale=1, unit="", margin=-0.1),
            ),
        ],
    ),
    Paper(
        "RAT: adversarial training in a region",
        "Song et al. 2021, arXiv 2109.00678",
        [
            Claim(
                "It is more robust than standard adversarial training",
                "robustness",
                ahead("rat", "pgd", of="attacked"),
                "a reconstruction",
                Claim(
                    "its soft labels hide gradients: the margin loss breaks more of what the "
                    "cross-entropy left",
                    "robustness",
                    ahead("rat", "pgd", of="lost to the margin loss"),
                ),
            ),
        ],
    ),
    Paper(
        "EMENet: students of their own kind",
        "arXiv 2108.04228",
        [
            Claim(
                "A student knows better how sure it is than with a temperature or with dropout",
                "self_distillation",
                ahead("students 1", "with a temperature", "with dropout", **NLL),
            ),
            Claim(
                "Further generations are better still",
                "self_distillation",
                ahead("students 3", "students 1", **NLL),
            ),
            Claim(
                "An ensemble of students tells strangers better than one student",
                "self_distillation",
                ahead("ensemble 1", "students 1", of="AUROC of entropy", scale=1, unit=""),
            ),
        ],
    ),
    Paper(
        "Faces of which some labels are missing",
        "Vu, Beurton-Aimar and Marchand 2021",
        [
            Claim(
                f"A student of soft labels is better than its teacher: {what}",
                "missing_labels",
                ahead("student", "teacher", of=what, scale=1, unit=""),
            )
            for what in ("expression", "valence", "arousal")
        ],
    ),
    Paper(
        "IERN: emotions without the bias of the data",
        "arXiv 2107.12096",
        [
            Claim(
                "It is better than others where the data are biased: colours that go with digits",
                "confounders",
                ahead(
                    "interventional, 90 %",
                    *(f"{way}, 90 %" for way in ("ignored", "balanced", "reversed", "confused")),
                    of="digits",
                ),
                reason=Claim(
                    "the features that should have no colour still tell it, in over 80 %",
                    "confounders",
                    above("interventional, 90 %", 80, of="colours", scale=100, unit=" %"),
                ),
            )
        ],
    ),
    Paper(
        "ERASE-Net: radar that is searched before it is segmented",
        "arXiv 2209.12940",
        [
            Claim(
                "It segments better than a network that sees whole cubes",
                "radar",
                ahead("found, then segmented", "U-Net", of="range-angle"),
            ),
            Claim(
                "It takes less computation",
                "radar",
                ahead("found, then segmented", "U-Net", less=True, **OPERATIONS),
            ),
            Claim(
                "Without 40 % of its weights it is as good, to a point",
                "radar",
                ahead(
                    "found, then segmented, pruned",
                    "found, then segmented",
                    of="range-angle",
                    margin=-1,
                ),
            ),
        ],
    ),
    Paper(
        "PSSL: masks from explanations, to learn segmentation from",
        "arXiv 2207.03335",
        [
            Claim(
                "A network that began with them segments better than one that knows classes alone",
                "pseudo_labels",
                ahead("maps of four", "classes", "from scratch", of="80 masks"),
            ),
            *(
                Claim(
                    f"The mean of four networks' maps covers objects better than one: {name}",
                    "pseudo_labels",
                    above(name, 0, of="gain"),
                )
                for name in ("SmoothGrad", "Grad-CAM", "LIME")
            ),
            Claim(
                "Masks of several networks teach more than those of one",
                "pseudo_labels",
                ahead("maps of four", "maps of one", of="80 masks"),
            ),
        ],
    ),
    Paper(
        "Actions in videos of sports",
        "arXiv 2206.01038, a survey",
        [
            Claim(
                "Videos tell more of an action than their images do",
                "clips",
                ahead("shifted both ways", "frames alone", of="accuracy"),
            )
        ],
    ),
    Paper(
        "Features without what they should not know",
        "arXiv 2102.06269",
        [
            Claim(
                "Confusion keeps some of it out",
                "confounders",
                ahead("confused, 40 %", "ignored, 40 %", of="colours", less=True),
            ),
            Claim(
                "What is to be learned does not suffer, by more than a point",
                "confounders",
                ahead("confused, 40 %", "ignored, 40 %", of="digits", margin=-1),
            ),
            Claim(
                "That is so where both go together in 90 % of the images",
                "confounders",
                ahead("confused, 90 %", "ignored, 90 %", of="digits", margin=-1),
                reason=Claim(
                    "features without the one lose the other: where 40 % go together it costs less "
                    "than three points",
                    "confounders",
                    ahead("confused, 40 %", "ignored, 40 %", of="digits", margin=-3),
                ),
            ),
        ],
    ),
]
