"""A model with its parameters, as functions of pixels."""

from collections.abc import Callable
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp

from jaxdist.data import normalize, pixels
from jaxdist.losses.output_regularized import check_labels, check_range
from jaxdist.models import Model


class View(NamedTuple):
    """What explanations and attacks see of a model: functions of images x, `[B, H, W, C]`.

    Attributes:
        scores: `scores(x) -> [B, K]`, the logits for pixels in [0, 1].
        stages: `stages(x) -> maps`, as in `jaxdist.models.Model`; None where the model has none.
        finish: `finish(h) -> [B, K]`, the logits for the deepest of these maps, or None.
    """

    scores: Callable[[jax.Array], jax.Array]
    stages: Callable[[jax.Array], tuple[jax.Array, ...]] | None = None
    finish: Callable[[jax.Array], jax.Array] | None = None


def view(
    model: Model,
    params: Any,
    state: Any,
    *,
    mean: tuple[float, ...] = (),
    std: tuple[float, ...] = (),
) -> View:
    """A model in evaluation mode, with its parameters and what normalises its inputs.

        scores(x) = model((x - mean) / std)

    Args:
        model: of images.
        params: its parameters.
        state: its state.
        mean: of the data set that it was trained on, C numbers; with () pixels are not normalised.
        std: likewise.

    Example:
        >>> from jaxdist import data, models
        >>> dataset = data.digits()
        >>> model = models.cnn(dataset.input_shape, 10, features=(2, 4), hidden=8)
        >>> of = view(model, *model.init(jax.random.key(0)), mean=dataset.mean, std=dataset.std)
        >>> x = jnp.ones((2, 8, 8, 1))
        >>> of.scores(x).shape, [h.shape for h in of.stages(x)]
        ((2, 10), [(2, 8, 8, 2), (2, 4, 4, 4)])
    """
    inputs = lambda x: normalize(255 * x, mean, std) if mean else x
    return _of_model(model, params, state, inputs)


def view_of(
    loaded: Any, which: str | int = "mean", *, pixel_range: tuple[float, float] | None = None
) -> View:
    """One model of a trained image classifier, as a function of images with pixels in [0, 1].

    The view rescales these to the range that the run was trained on (`Task.pixel_range`), and
    preprocesses them as the run's task does.

    Args:
        loaded: the result of `jaxdist.load(workdir)`.
        which: "mean", "center", or a worker's number.
        pixel_range: black and white in the training images, in place of the task's range. A run
            on float images needs it if its training data is gone.

    Raises:
        ValueError: if the run has no such model, its inputs are not images, or its task has
            neither `predict` nor `model`.
    """
    task, dataset = loaded.task, loaded.run.dataset
    if len(dataset.input_shape) != 3:
        raise ValueError(
            f"the run has inputs of shape {list(dataset.input_shape)}; a view needs [H, W, C]"
        )
    if task.predict is None and task.model is None:
        raise ValueError("the task has neither predict nor model; a view needs one of them")
    params, state = loaded.point(which)
    if pixel_range is None:
        pixel_range = task.pixel_range() if task.pixel_range else pixels.pixel_range(dataset)
    low, high = pixel_range
    stored = lambda x: low + (high - low) * x
    of_point = lambda point, x: task.predict(*point, (stored(x), jnp.zeros(len(x), jnp.int32)))
    predict: Callable[[jax.Array], jax.Array] = lambda x: of_point((params, state), x)
    if task.split is not None:  # attacks then take the weights as arguments, not as constants
        predict = jax.tree_util.Partial(of_point, jax.device_get((params, state)))
    if task.model is None:
        return View(predict)
    inputs = lambda x: normalize(stored(x), dataset.mean, dataset.std, dataset.scale)
    found = _of_model(task.model, params, state, inputs)
    return found if task.predict is None else found._replace(scores=predict)


def _of_model(
    model: Model, params: Any, state: Any, inputs: Callable[[jax.Array], jax.Array]
) -> View:
    stages, finish = model.stages, model.finish
    return View(
        lambda x: model.apply(params, state, inputs(x), False)[0],
        None if stages is None else lambda x: stages(params, state, inputs(x)),
        None if finish is None else lambda h: finish(params, state, h),
    )


def of_labels(scores: jax.Array, labels: jax.Array) -> jax.Array:
    """The score of each example's label, `[B]`.

    Raises:
        ValueError: if there is not one label for each example, or one that is no class.
    """
    check_labels(scores, labels)
    check_range(scores, labels)
    return jnp.take_along_axis(scores, labels[..., None], -1)[..., 0]


def clip_pixels(changed: jax.Array, x: jax.Array) -> jax.Array:
    """Changed images clipped to [0, 1], or to the range of their originals x if that is wider."""
    axes = tuple(range(1, x.ndim))
    low, high = x.min(axes, keepdims=True), x.max(axes, keepdims=True)
    return jnp.clip(changed, jnp.minimum(low, 0), jnp.maximum(high, 1))


def check_images(x: Any) -> None:
    """Raises a ValueError unless x is a batch of images with real numbers."""
    if jnp.ndim(x) != 4 or not jnp.issubdtype(x.dtype, jnp.floating):
        raise ValueError(
            f"x is {x.dtype} {list(jnp.shape(x))}: allowed are images [B, H, W, C] of pixels in "
            f"[0, 1]"
        )
