"""Classes and numbers from one network, of examples that need not have all labels."""

from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
import optax

from jaxdist.checks import check_above, check_between, check_unused
from jaxdist.data import Dataset
from jaxdist.losses import concordance, expectation, masked_mean, nearest_bin, soft_cross_entropy
from jaxdist.losses.logits import predicted_class, widened
from jaxdist.models import Model
from jaxdist.names import lookup
from jaxdist.tasks.base import Headline, Task
from jaxdist.tasks.supervised import Augment, supervised

SCORE = Headline("score", "scores")


def multitask(
    model: Model,
    dataset: Dataset,
    *,
    augment: Augment | None = None,
    numbers: tuple[str, ...] = (),
    temperature: float = 1.5,
    hard_weight: float = 0.6,
) -> Task:
    """Multi-task learning with classification and regression heads; labels may be missing.

    Batches are (x `[B, ...]`, y float `[B, H]`), with NaN where a label is missing. Head h has its
    own K_h of the model's outputs z, in the order of `dataset.heads`. Those of `numbers` have
    labels in [-1, 1], and K_h equally spaced numbers v, of which they give the mean under the
    softmax. With means over the examples that have the label:

        loss_h = mean CE(y, z_h)                                          of a class
        loss_h = mean CE(nearest v to y, z_h) + 1 - CCC(y, E_z v)         of a number

    A student, whose batches are (x, y, soft) as of `distillation`, learns what its teacher says
    where a label is missing, and both where it is there. With h = `hard_weight` and the share s of
    examples that have the label:

        loss_h = h s loss_h + mean (1 - h [y is there]) T^2 CE(softmax(t / T), softmax(z_h / T))

    It reports "<name>_f1" (macro) and "<name>_accuracy" of classes, "<name>_ccc" of numbers, and
    "score", the mean over the heads of 0.67 F1 + 0.33 accuracy or CCC; all of them from sums over
    the test examples. "loss" is the sum of the heads' cross-entropies.

    Args:
        model: gives logits `[B, sum_h K_h]`; the task's are normalised, head by head.
        dataset: with `heads`; its `mean` and `std` normalise the inputs.
        augment: `augment(x, key) -> x`, or None.
        numbers: names of the regression heads; the other heads are classifiers.
        temperature: distillation temperature T, above 0; used only with a teacher.
        hard_weight: weight h of the hard-label loss, in [0, 1]; used only with a teacher.

    Raises:
        ValueError: if the data set has no heads, or none of such a name, or a number is out of
            range; by the loss, if there is not one label for each head.

    Example:
        >>> from jaxdist import data, models
        >>> dataset = data.faces(train=(8, 8, 8), test=8)
        >>> dataset.heads
        (('expression', 7), ('valence', 20), ('arousal', 20))
        >>> network = models.mlp(dataset.input_shape, dataset.num_classes, widths=())
        >>> task = multitask(network, dataset, numbers=("valence", "arousal"))
        >>> params, state = task.init(jax.random.key(0))
        >>> loss, _ = task.loss(params, state, dataset.train[np.arange(24)], None)
        >>> bool(jnp.isfinite(loss))
        True

    Reference: Vu, Beurton-Aimar, Marchand 2021 (ICCV workshop on ABAW), of which paper and code
    were read. They average over data sets with other labels, this over examples.
    """
    if not dataset.heads:
        raise ValueError("heads of the data set is (): allowed are data with some, as faces")
    names, sizes = zip(*dataset.heads, strict=True)
    for name in numbers:
        lookup(dict(dataset.heads), name, "head of numbers:")
    check_above("temperature", temperature)
    check_between("hard_weight", hard_weight, 0, 1)
    ends = np.cumsum(sizes)[:-1]
    split = lambda outputs: jnp.split(outputs, ends, -1)

    def apply(params, state, x, train, key=None):
        outputs, state = model.apply(params, state, x, train, key)
        return jnp.concatenate([jax.nn.log_softmax(z) for z in split(widened(outputs))], -1), state

    def of_heads(outputs, y):
        """(name, logits, which labels are there, labels) of each head."""
        if y.shape[-1:] != (len(names),):
            raise ValueError(f"y is {list(y.shape)}: allowed is a label for each of {names}")
        there = ~jnp.isnan(y)
        columns = (jnp.moveaxis(a, -1, 0) for a in (there, jnp.where(there, y, 0)))
        return zip(names, split(outputs), *columns, strict=True)

    def nats(name, logits, y):
        """The cross-entropy of each example."""
        classes = nearest_bin(y, logits.shape[-1]) if name in numbers else y.astype(jnp.int32)
        return optax.softmax_cross_entropy_with_integer_labels(logits, classes)

    def hard(name, logits, there, y):
        loss = masked_mean(nats(name, logits, y), there)
        if name in numbers:
            loss += 1 - concordance(expectation(logits), y, there)
        return loss

    def loss(params, state, batch, key):
        x, y, *soft = batch
        assert task.forward is not None
        outputs, state = task.forward(params, state, (x, y), key)
        heads = of_heads(outputs, y)
        if not soft:
            check = {"temperature": temperature, "hard_weight": hard_weight}
            check_unused(multitask, "batches without soft labels", **check)
            return sum(hard(*head) for head in heads), (state, {})
        total = 0.0
        known, taught = _taught(soft, split)
        for (name, logits, there, labels), of_head in zip(heads, taught, strict=True):
            each = soft_cross_entropy(logits, of_head, temperature=temperature)
            total += hard_weight * there.mean() * hard(name, logits, there, labels)
            total += (known * (1 - hard_weight * there) * each).mean()
        return total, (state, {})

    def test_loss(outputs, y):
        each = [jnp.where(there, nats(name, z, v), 0) for name, z, there, v in of_heads(outputs, y)]
        return jnp.stack(each).sum(0).mean()

    def measure(outputs, y):
        measured = {}
        for name, logits, there, labels in of_heads(outputs, y):
            if name in numbers:
                a, b = jnp.where(there, expectation(logits), 0), labels
                sums = jnp.stack([there, a, b, a * a, b * b, a * b], -1)
            else:
                true, predicted = (
                    there[:, None] * jax.nn.one_hot(each, logits.shape[-1])
                    for each in (labels.astype(jnp.int32), predicted_class(logits))
                )
                sums = jnp.stack([true * predicted, true, predicted], -1)
            measured[name] = sums
        return measured

    task = supervised(
        model._replace(apply=apply),
        dataset,
        test_loss,
        test_loss,
        measure,
        SCORE,
        augment=augment,
        report=report,
    )
    return task._replace(loss=loss)


def report(means: dict[str, np.ndarray], count: int) -> dict[str, float]:
    """The scores of each head: of `[6]` moments a CCC, of `[K, 3]` counts F1 and accuracy.

    Example:
        >>> classes = np.array([[0.5, 0.5, 0.75], [0.25, 0.5, 0.25]])  # right, true, predicted
        >>> moments = np.array([1, 0.0, 0.1, 0.5, 0.41, 0.4])  # there, a, b, aa, bb, ab
        >>> found = report({"class": classes, "number": moments, "loss": 0.1}, 4)
        >>> [f"{name} {value:.3f}" for name, value in found.items()][:3]
        ['class_f1 0.733', 'class_accuracy 0.750', 'number_ccc 0.879']
    """
    found: dict[str, Any] = {}
    scores = []
    for name, sums in means.items():
        if name == "loss":
            continue
        if sums.ndim == 1:
            a, b, aa, bb, ab = sums[1:] / sums[0]
            spread = aa - a * a + bb - b * b + (a - b) ** 2
            found[f"{name}_ccc"] = 2 * (ab - a * b) / spread
            scores.append(found[f"{name}_ccc"])
        else:
            right, true, predicted = sums.T
            either = true + predicted > 0
            f1 = (2 * right[either] / (true + predicted)[either]).mean()
            found[f"{name}_f1"], found[f"{name}_accuracy"] = f1, right.sum() / true.sum()
            scores.append(0.67 * f1 + 0.33 * found[f"{name}_accuracy"])
    found["score"], found["loss"] = np.mean(scores), means["loss"]
    return found


def _taught(soft, split):
    """Which examples the teacher knows, and what it says of them, head by head."""
    (labels,) = soft
    if "classes" in labels:
        raise ValueError("soft labels of some classes: allowed for multitask are those of all")
    return labels["known"], split(labels["log_probs"].astype(jnp.float32))
