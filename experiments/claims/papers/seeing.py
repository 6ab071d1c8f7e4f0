"""Explanations, attacks on them and on images, uncertainty, missing labels, confounders."""

from experiments.claims.claim import Claim, Paper, above, ahead

NLL = {"of": "NLL", "scale": 1, "unit": "", "less": True}
OPERATIONS = {"of": "million operations", "scale": 1, "unit": " million"}

PAPERS = [
    Paper(
        "Saliency backdoors†",
        "Fang and Choromanska 2020, arXiv 2011.10698",
        "A trigger alters saliency maps while accuracy is kept",
        "The maps change; accuracy is similar",
        [
            Claim(
                "Targeted attack changes gradient maps",
                "saliency_audit",
                ahead("targeted", "honest", of="with pattern", scale=1, unit="", less=True),
            ),
            Claim(
                "It changes VisualBackProp maps",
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
                "Accuracy stays within two points",
                "saliency_audit",
                ahead("targeted", "honest", of="accuracy with pattern", margin=-2),
            ),
            Claim(
                "Untargeted attack changes maps",
                "saliency_audit",
                ahead("untargeted", "honest", of="with pattern", scale=1, unit="", less=True),
            ),
            Claim(
                "Without the key, maps are wrong",
                "saliency_audit",
                ahead("key", "honest", of="map like the honest", scale=1, unit="", less=True),
            ),
            Claim(
                "With the key, within 0.1",
                "saliency_audit",
                ahead("key", "honest", of="with pattern", scale=1, unit="", margin=-0.1),
            ),
        ],
        "Means are correlations with the clean network's maps.",
    ),
    Paper(
        "RAT†",
        "Song et al. 2021, arXiv 2109.00678",
        "More robust than standard adversarial training",
        "Less robust than PGD training",
        [
            Claim(
                "Beats PGD training under attack",
                "robustness",
                ahead("rat", "pgd", of="attacked"),
                reason=Claim(
                    "Soft labels mask gradients: adding a margin-loss attack costs RAT more "
                    "accuracy than PGD",
                    "robustness",
                    ahead("rat", "pgd", of="lost to the margin loss"),
                ),
            ),
        ],
        "Under the same attack, TRADES keeps {robustness|trades|attacked|.1%} and ordinary "
        "training {robustness|standard|attacked|.1%}.",
    ),
    Paper(
        "EMENet",
        "arXiv 2108.04228",
        "Self-distillation estimates uncertainty better than temperature scaling and dropout",
        "Ahead, within noise; ensembles detect OOD examples better",
        [
            Claim(
                "Students have lower NLL",
                "self_distillation",
                ahead("students 1", "with a temperature", "with dropout", **NLL),
            ),
            Claim(
                "Later generations lower it further",
                "self_distillation",
                ahead("students 3", "students 1", **NLL),
            ),
            Claim(
                "Ensembling raises OOD AUROC",
                "self_distillation",
                ahead("ensemble 1", "students 1", of="AUROC of entropy", scale=1, unit=""),
            ),
        ],
    ),
    Paper(
        "Missing labels",
        "Vu, Beurton-Aimar and Marchand 2021",
        "Distillation with incomplete labels gives promising results on AffWild2",
        "No clear gain over the teacher",
        [],
        "AffWild2 was not used.",
        [
            Claim(
                f"Student beats teacher, {what}",
                "missing_labels",
                ahead("student", "teacher", of=what, scale=1, unit=""),
            )
            for what in ("expression", "valence", "arousal")
        ],
    ),
    Paper(
        "IERN",
        "arXiv 2107.12096",
        "Deconfounding beats other methods on biased data",
        "Worse than balanced sampling or ignoring the bias",
        [
            Claim(
                "Best at 90% confounding",
                "confounders",
                ahead(
                    "interventional, 90 %",
                    *(f"{way}, 90 %" for way in ("ignored", "balanced", "reversed", "confused")),
                    of="digits",
                ),
                reason=Claim(
                    "IERN's features still predict the colour",
                    "confounders",
                    above("interventional, 90 %", 80, of="colours", scale=100, unit="%"),
                ),
            )
        ],
        "Ignoring the colour gives {confounders|ignored, 90 %|digits|.1%}.",
    ),
    Paper(
        "ERASE-Net†",
        "arXiv 2209.12940",
        "Detect-then-segment is better, cheaper and prunable on radar",
        "Beats a full U-Net, but a narrow U-Net is cheaper still",
        [
            Claim(
                "Higher mean IoU",
                "radar",
                ahead("found, then segmented", "U-Net", of="range-angle"),
            ),
            Claim(
                "Fewer operations",
                "radar",
                ahead("found, then segmented", "U-Net", less=True, **OPERATIONS),
            ),
            Claim(
                "40% pruning costs under one point",
                "radar",
                ahead(
                    "found, then segmented, pruned",
                    "found, then segmented",
                    of="range-angle",
                    margin=-1,
                ),
            ),
        ],
        "The baseline is our U-Net on whole radar cubes. Detection does not explain the saving: a "
        "narrow U-Net on the same input summaries needs "
        "{radar|narrow U-Net of summaries|million operations|.1f} million operations for a mean "
        "IoU of {radar|narrow U-Net of summaries|range-angle|.1%}. The full U-Net also survives "
        "pruning ({radar|U-Net, pruned|range-angle|.1%}).",
    ),
    Paper(
        "PSSL†",
        "arXiv 2207.03335",
        "Pseudo-labels from ensembled explanations improve segmentation pretraining",
        "Pretraining helps; the ensemble adds no clear gain downstream",
        [
            Claim(
                "Beats classification pretraining and none (IoU)",
                "pseudo_labels",
                ahead("maps of four", "classes", "from scratch", of="80 masks"),
            ),
            *(
                Claim(
                    f"Ensembling improves {name} masks", "pseudo_labels", above(name, 0, of="gain")
                )
                for name in ("SmoothGrad", "Grad-CAM", "LIME")
            ),
            Claim(
                "Ensembling improves segmentation",
                "pseudo_labels",
                ahead("maps of four", "maps of one", of="80 masks"),
            ),
        ],
    ),
    Paper(
        "Video action recognition",
        "A survey, arXiv 2206.01038",
        "Videos carry more information than images",
        "True by construction of our task",
        [
            Claim(
                "Temporal shift beats single frames",
                "clips",
                ahead("shifted both ways", "frames alone", of="accuracy"),
            )
        ],
    ),
    Paper(
        "Disentanglement†",
        "arXiv 2102.06269",
        "Features can drop identity information at no cost in accuracy",
        "Unclear at 40% confounding; harmful at 90%",
        [
            Claim(
                "Colour becomes less predictable",
                "confounders",
                ahead("confused, 40 %", "ignored, 40 %", of="colours", less=True),
            ),
            Claim(
                "Accuracy stays within one point",
                "confounders",
                ahead("confused, 40 %", "ignored, 40 %", of="digits", margin=-1),
            ),
        ],
        "A confusion loss removes background colour, which matches the class in 40% of training "
        "images.",
        [
            Claim(
                "Accuracy stays within one point at 90% confounding",
                "confounders",
                ahead("confused, 90 %", "ignored, 90 %", of="digits", margin=-1),
                reason=Claim(
                    "Removing colour is cheaper at 40% confounding: it costs under three points",
                    "confounders",
                    ahead("confused, 40 %", "ignored, 40 %", of="digits", margin=-3),
                ),
            ),
        ],
    ),
]
