"""Losses by name, and terms that are added to a loss.

`LOSSES` is the table that the command line, the tests and the docs read: `factory(**options)` is a
`loss(logits, labels)`, the mean over the examples.
"""

from collections.abc import Callable

from jaxdist.losses.chunked import chunked_cross_entropy
from jaxdist.losses.concordance import concordance, expectation, masked_mean, nearest_bin
from jaxdist.losses.disentangling import center_pull, confusion, gradient_reversal, uniform_mse
from jaxdist.losses.lnsr import lnsr
from jaxdist.losses.logits import has_prediction, is_correct, predicted_class
from jaxdist.losses.output_regularized import (
    Loss,
    cross_entropy,
    output_regularized,
    output_regularized_cross_entropy,
    symmetry_gap,
)
from jaxdist.losses.ranking import dcg, ndcg, pairwise_logistic, softmax_list
from jaxdist.losses.segmentation import heatmap_focal, pixel_cross_entropy, soft_dice
from jaxdist.losses.soft_labels import soft_cross_entropy


def plain() -> Loss:
    """The mean softmax cross-entropy in nats."""
    return cross_entropy


LOSSES: dict[str, Callable[..., Loss]] = {
    "cross_entropy": plain,
    "output_regularized": output_regularized,
}
"""Losses by name: `factory(**options) -> loss`, `loss(logits [..., K], labels [...]) -> scalar`."""

__all__ = [
    "LOSSES",
    "Loss",
    "center_pull",
    "chunked_cross_entropy",
    "concordance",
    "confusion",
    "cross_entropy",
    "dcg",
    "expectation",
    "gradient_reversal",
    "has_prediction",
    "heatmap_focal",
    "is_correct",
    "lnsr",
    "masked_mean",
    "ndcg",
    "nearest_bin",
    "output_regularized",
    "output_regularized_cross_entropy",
    "pairwise_logistic",
    "pixel_cross_entropy",
    "plain",
    "predicted_class",
    "soft_cross_entropy",
    "soft_dice",
    "softmax_list",
    "symmetry_gap",
    "uniform_mse",
]
