"""Segmentation: one class a pixel."""

from collections.abc import Sequence

import jax
import jax.numpy as jnp
import numpy as np

from jaxdist.checks import check_least
from jaxdist.data import Dataset
from jaxdist.losses import pixel_cross_entropy, predicted_class, soft_dice
from jaxdist.models import Model
from jaxdist.tasks.base import Headline, Task
from jaxdist.tasks.supervised import supervised

MEAN_IOU = Headline("mean_iou", "mean_ious", percent=True, loss_unit="nats")


def segmentation(
    model: Model, dataset: Dataset, *, weights: Sequence[float] | None = None, dice: float = 0.0
) -> Task:
    """Semantic segmentation; reports mean intersection over union (IoU) and pixel accuracy.

    Batches are (x `[B, H, W, C]`, y int `[B, H, W]`), of which pixels with -1 do not count.

        loss = pixel_cross_entropy + dice soft_dice
        IoU_k = |predicted k and true k| / |predicted k or true k|, over all test images

    "mean_iou" is the mean over the classes that are there, "pixel_accuracy" that over the pixels.
    A pixel with NaN logits counts as a miss of its true class.

    Args:
        model: gives logits `[B, H, W, K]`, as `jaxdist.models.unet`.
        dataset: whose `mean` and `std` normalise the inputs.
        weights: class weights in the training cross-entropy; None gives each class 1. Evaluation is
            unweighted.
        dice: weight of the soft Dice loss, at least 0.

    Raises:
        ValueError: if `dice` is negative; by the task, if outputs and labels do not fit.

    Example:
        >>> means = {"confusion": np.array([[2.0, 1.0], [0.0, 1.0]]), "loss": np.float64(0.1)}
        >>> {name: round(value, 4) for name, value in report(means, 10).items()}
        {'mean_iou': 0.5833, 'pixel_accuracy': 0.75, 'loss': 0.1}
    """
    check_least("dice", dice)

    def loss(logits, y):
        nats = pixel_cross_entropy(logits, y, weights=weights)
        return nats + dice * soft_dice(logits, y) if dice else nats

    def measure(logits, y):
        classes = logits.shape[-1]
        true, predicted = (jax.nn.one_hot(each, classes) for each in (y, predicted_class(logits)))
        return {
            "confusion": jnp.einsum("bhwi,bhwj->bij", true, predicted),
            "unpredicted": (true * (1 - predicted.sum(-1, keepdims=True))).sum((1, 2)),
        }

    return supervised(model, dataset, loss, pixel_cross_entropy, measure, MEAN_IOU, report=report)


def report(means: dict[str, np.ndarray], count: int) -> dict[str, float]:
    """The scores from the confusion `[true, predicted]`, in pixels of an image on average."""
    confusion = means["confusion"]
    hit = np.diagonal(confusion)
    true = confusion.sum(1) + means.get("unpredicted", 0)
    either = confusion.sum(0) + true - hit
    there = either > 0
    return {
        "mean_iou": float((hit[there] / either[there]).mean()) if there.any() else float("nan"),
        "pixel_accuracy": float(hit.sum() / (true.sum() or 1)),
        "loss": float(means["loss"]),
    }
