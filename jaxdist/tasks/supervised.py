"""What tasks on pairs (x, y) share: a model between normalised inputs and a loss."""

import functools
from collections.abc import Callable
from typing import Any

import jax

from jaxdist._compat import run as old_run
from jaxdist.data import Dataset, normalize
from jaxdist.data.pixels import pixel_range
from jaxdist.models import Model
from jaxdist.models.precision import widened
from jaxdist.tasks.base import Headline, Task

Loss = Callable[[jax.Array, jax.Array], jax.Array]
Augment = Callable[[jax.Array, jax.Array], jax.Array]


def supervised(
    model: Model,
    dataset: Dataset,
    loss: Loss,
    test_loss: Loss,
    measure: Callable[[jax.Array, jax.Array], dict[str, jax.Array]],
    headline: Headline,
    *,
    augment: Augment | None = None,
    **fields: Any,
) -> Task:
    """A task on batches (x `[B, ...]`, y `[B, ...]`): `loss(model(normalize(x)), y)`.

    Outputs in bfloat16 or float16 are converted to float32 before any loss or metric sees them.

    Args:
        model: the network.
        dataset: whose `mean` and `std` normalise the inputs.
        loss: `loss(outputs, y)`, the mean over the examples, for training.
        test_loss: the one that evaluations report.
        measure: `measure(outputs, y) -> {name: [B, ...]}` besides "loss".
        headline: as of `Task`.
        augment: `augment(x, key) -> x`, or None.
        **fields: further fields of `Task`.

    Raises:
        ValueError: by the task, if x, y and the outputs are not of one length; by its loss, if
            batches have a third part, as soft labels.
    """

    def inputs(batch):
        return normalize(batch[0], dataset.mean, dataset.std, dataset.scale)

    def forward(params, state, batch, key):
        outputs, state = model.apply(params, state, inputs(batch), True, key)
        return widened(outputs), state

    def of_batch(params, state, batch, key):
        if len(batch) != 2:
            raise ValueError(
                f"batches of {len(batch)} parts: allowed are (x, y); the soft labels of a teacher "
                f"are for task=distillation"
            )
        outputs, state = forward(params, state, batch, key)
        _check_rows(batch, outputs)
        return loss(outputs, batch[1]), (state, {})

    def predict(params, state, batch):
        return widened(model.apply(params, state, inputs(batch), False)[0])

    def criterion(outputs, batch):
        return test_loss(outputs, batch[1])

    def measured(params, state, batch):
        outputs = predict(params, state, batch)
        _check_rows(batch, outputs)
        return measure(outputs, batch[1]) | {"loss": jax.vmap(test_loss)(outputs, batch[1])}

    augmented = statistics = None
    if augment is not None:
        augmented = lambda batch, key: (augment(batch[0], key), *batch[1:])
    if (remeasure := model.statistics) is not None:
        statistics = lambda params, state, batch: remeasure(params, state, inputs(batch))

    def below_the_last(params, state, batch):
        if model.features is not None:
            return model.features(params, state, inputs(batch))
        assert model.chain is not None
        h = inputs(batch)
        for layer in list(model.chain(params, state).values())[:-1]:
            h = layer(h)
        return h

    made_of = {"model": model, "dataset": dataset, "loss": loss, "test_loss": test_loss}
    made_of |= {"measure": measure, "headline": headline, "augment": augment}
    old_run.remember(of_batch, **made_of, **fields)
    return Task(
        init=model.init,
        loss=of_batch,
        measure=measured,
        headline=headline,
        augment=augmented,
        statistics=statistics,
        predict=predict,
        criterion=criterion,
        features=below_the_last if model.features or model.chain else None,
        forward=forward,
        pixel_range=functools.cache(lambda: pixel_range(dataset)),
        model=model,
        **fields,
    )


def _check_rows(batch: Any, outputs: jax.Array) -> None:
    """One row for each example: anything else could end in a broadcast."""
    shapes = {
        name: [list(a.shape) for a in jax.tree.leaves(tree)]
        for name, tree in (("x", batch[0]), ("y", batch[1]), ("the outputs", outputs))
    }
    if len({tuple(shape[:1]) for each in shapes.values() for shape in each}) > 1:
        listed = ", ".join(f"{name} {str(each)[1:-1]}" for name, each in shapes.items())
        raise ValueError(f"shapes {listed}: allowed is one row for each example, [B, ...]")
