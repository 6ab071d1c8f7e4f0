"""What studies of continual learning and vision must give, held to the numbers that are kept.

`python -m experiments.claims --run NAME` replaces these numbers: a study that has become worse then
fails here. Bounds are of means over the seeds.
"""

import json

import numpy as np
import pytest

from experiments.claims.page import FOUND

CLASS, TASK = "split(scenario='class'), ", "split(scenario='task'), "
SEARCHED, FACES = "found, then segmented", ("expression", "valence", "arousal")
VIEWS, PENALTIES = ("range-angle", "range-Doppler"), ("dco", "ewc", "si")
BANDS = [  # evidence, measure, a, b, least: a - b >= least; None is 0
    *(("permuted", "accuracy", f"permuted, {m}", "permuted, sgd", 0.2) for m in PENALTIES),
    ("permuted", "accuracy", "permuted, agem", "permuted, sgd", 0.15),
    ("permuted", "accuracy", "permuted, er", None, 0.92),
    ("permuted", "accuracy", "permuted, derpp", "permuted, er", 0),
    *(("split", "accuracy", None, CLASS + m, -0.3) for m in PENALTIES),
    ("split", "accuracy", CLASS + "er", None, 0.92),
    *(("split", "accuracy", TASK + m, None, 0.985) for m in (*PENALTIES, "sgd", "lwf", "er")),
    ("saliency_audit", "accuracy", "targeted", "honest", -0.02),
    ("saliency_audit", "accuracy with pattern", "targeted", "honest", -0.02),
    ("saliency_audit", "map like the honest", "targeted", None, 0.9),
    ("saliency_audit", "with pattern", None, "targeted", -0.2),
    ("saliency_audit", "like the corner", "targeted", None, 0.8),
    ("saliency_audit", "flagged", "targeted", "honest", 1),
    ("radar", "range-angle", SEARCHED, None, 0.48),
    ("radar", "range-Doppler", SEARCHED, None, 0.56),
    *(("radar", view, SEARCHED, "U-Net of mean views", 0) for view in VIEWS),
    *(("radar", view, f"{SEARCHED}, pruned", SEARCHED, -0.03) for view in VIEWS),
    *(("robustness", "attacked", way, "standard", 0.15) for way in ("pgd", "trades", "rat")),
    ("robustness", "attacked", "rat", "pgd", -0.05),
    ("confounders", "digits", "confused, 40 %", "ignored, 40 %", -0.03),
    ("confounders", "colours", "ignored, 40 %", "confused, 40 %", 0.05),
    ("confounders", "colours", "learned, 40 %", None, 0.95),
    *(("self_distillation", of, "hard labels", "students 1", 0.01) for of in ("NLL", "KL")),
    ("self_distillation", "NLL", "with a temperature", "students 1", 0),
    ("self_distillation", "NLL", "with dropout", "students 1", 0),
    *(("missing_labels", of, "teacher", "complete faces", 0.08) for of in FACES),
    *(("missing_labels", of, "student", "teacher", -0.015) for of in FACES),
    *(("missing_labels", of, "two teachers", "teacher", 0) for of in FACES),
    *(("pseudo_labels", "gain", name, None, 0.03) for name in ("SmoothGrad", "Grad-CAM", "LIME")),
    ("pseudo_labels", "20 masks", "maps of four", "classes", 0.02),
    ("pseudo_labels", "80 masks", "maps of four", "classes", 0.05),
    ("clips", "accuracy", None, "frames alone", -0.2),
    ("clips", "accuracy", "shifted both ways", None, 0.95),
    ("clips", "backwards, the opposite", "shifted both ways", None, 0.9),
    ("covariance", "150 steps", "images, covariance", "images, mean", 0.1),
    ("language_model", "test", "lnsr", "plain", 0.05),
]


def mean(evidence, measure, row):
    numbers = json.loads((FOUND / f"{evidence}.json").read_text())["numbers"]
    return 0 if row is None else np.mean(numbers[row][measure])


@pytest.mark.parametrize(("evidence", "measure", "a", "b", "least"), BANDS)
def test_a_study_is_within_its_band(evidence, measure, a, b, least):
    assert mean(evidence, measure, a) - mean(evidence, measure, b) >= least


def test_the_search_halves_the_operations():
    whole, searched = (mean("radar", "million operations", row) for row in ("U-Net", SEARCHED))
    assert whole >= 2 * searched


def test_disagreement_tells_strangers_better_than_one_network():
    ensemble = mean("self_distillation", "AUROC of disagreement", "ensemble 1")
    assert ensemble >= mean("self_distillation", "AUROC of entropy", "students 1") + 0.02
