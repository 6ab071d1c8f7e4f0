"""Distillation: a student learns soft labels of a teacher beside its own."""

from typing import Any, Literal

import jax
import jax.numpy as jnp

from jaxdist.checks import check_above, check_between
from jaxdist.data import Dataset, normalize
from jaxdist.losses import cross_entropy, soft_cross_entropy
from jaxdist.losses.output_regularized import check_labels
from jaxdist.models import Model
from jaxdist.names import lookup
from jaxdist.tasks.base import Task
from jaxdist.tasks.classification import classification
from jaxdist.tasks.language_model import language_model
from jaxdist.tasks.supervised import Augment, Loss

_BASES = {"classification": classification, "language_model": language_model}


def distillation(
    model: Model,
    dataset: Dataset,
    *,
    loss: Loss = cross_entropy,
    augment: Augment | None = None,
    temperature: float = 2.0,
    hard_weight: float = 0.5,
    base: Literal["classification", "language_model"] = "classification",
) -> Task:
    """Knowledge distillation from a teacher's soft labels; reports the base task's metrics.

    Training batches are (x `[B, ...]`, y int, soft), where `soft` is a dict as
    `jaxdist.distillation` gives it: "log_probs" `[B, ..., K]`, or `[B, ..., k]` with "classes", and
    "known" bool `[B]`. With h = `hard_weight`, the teacher's log-probabilities t and logits z:

        l = h loss(z, y) + (1 - h) T^2 CE(softmax(t / T), softmax(z / T)),
        or loss(z, y) for an example without soft labels

    A loss s CE + (1 - s) CE_T times T^2, as in EDL's text student (s = 0.5, T = 2), is this one
    with h = s / (s + (1 - s) / T^2) and 1 / h times that learning rate over s T^2.

    Args:
        model: gives logits `[B, ..., K]`.
        dataset: whose `mean` and `std` normalise the inputs; evaluations use its batches (x, y).
        loss: of the hard labels, the mean over the examples.
        augment: `augment(x, key) -> x`, or None. Soft labels are those of x as it was before.
        temperature: distillation temperature T, above 0.
        hard_weight: weight h of the hard-label loss, in [0, 1]; the soft-label loss has weight 1 -
            h.
        base: the underlying task, which supplies the evaluation metrics.

    Raises:
        ValueError: if an argument is out of range; by the task, if batches have no soft labels, or
            of another number of classes.

    Example:
        >>> import numpy as np
        >>> from jaxdist import data, models
        >>> dataset = data.digits()
        >>> task = distillation(models.mlp(dataset.input_shape, 10), dataset, hard_weight=0.0)
        >>> params, state = task.init(jax.random.key(0))
        >>> soft = {"log_probs": jnp.zeros((5, 10)), "known": jnp.ones(5, bool)}
        >>> batch = (*dataset.train[np.arange(5)], soft)
        >>> _, (_, metrics) = task.loss(params, state, batch, jax.random.key(0))
        >>> sorted(metrics)
        ['hard_loss', 'soft_labels', 'soft_loss']

    Reference: Hinton, Vinyals, Dean 2015 (arXiv 1503.02531), from memory; EDL-Dist (arXiv
    2207.06667), of which the released code was read.
    """
    check_above("temperature", temperature)
    check_between("hard_weight", hard_weight, 0, 1)
    options: dict[str, Any] = {"augment": augment} if base == "classification" else {}
    if base == "language_model" and augment is not None:
        raise ValueError("augment with base='language_model': allowed is none")
    task = lookup(_BASES, base, "base of distillation:")(model, dataset, loss=loss, **options)

    def of_batch(params, state, batch, key):
        x, y, soft = _checked(batch)
        inputs = normalize(x, dataset.mean, dataset.std, dataset.scale)
        logits, state = model.apply(params, state, inputs, True, key)
        check_labels(logits, y, dataset.num_classes)
        known, taught = soft["known"], {k: v for k, v in soft.items() if k != "known"}
        each = soft_cross_entropy(logits, **taught, temperature=temperature)
        each = each.reshape(len(each), -1).mean(1)
        hard = jax.vmap(loss)(logits, y)
        mixed = hard_weight * hard + (1 - hard_weight) * each
        count = jnp.maximum(known.sum(), 1)
        metrics = {
            "hard_loss": hard.mean(),
            "soft_loss": jnp.where(known, each, 0).sum() / count,
            "soft_labels": known.mean(),
        }
        return jnp.where(known, mixed, hard).mean(), (state, metrics)

    return task._replace(loss=of_batch)


def _checked(batch: Any) -> tuple[jax.Array, jax.Array, dict[str, jax.Array]]:
    if not isinstance(batch, tuple) or len(batch) != 3 or not isinstance(batch[2], dict):
        raise ValueError(
            "batches without soft labels: allowed for distillation are data with a teacher, as "
            "teacher=file(path='labels.npz') or teacher=service(...)"
        )
    rows = [x.shape[:1] for x in jax.tree.leaves(batch)]
    if len({*rows}) > 1:
        raise ValueError(f"leaves of {rows} rows: allowed is one for each example, [B, ...]")
    return batch
