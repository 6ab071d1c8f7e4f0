"""What a trained model is given to predict from: a batch, checked against its training data."""

from typing import Any

import jax
import numpy as np

from jaxdist.data import Dataset


def as_batch(given: Any, example: Any, dataset: Dataset) -> Any:
    """The batch for a task's `predict`, from a batch or from a bare array of inputs.

    Args:
        given: a batch like the data set's, of which labels may be left out, or inputs `[B, ...]`
            as an array or as nested lists.
        example: one of the data set's batches.
        dataset: the data set that the model was trained on.

    Raises:
        ValueError: if a bare array has the wrong number of axes or features, or images have another
            pixel range than the training images.
    """
    if not isinstance(example, tuple | list) or not hasattr(example[0], "dtype"):
        return given
    is_rows = isinstance(given, list) and all(isinstance(x, list | int | float) for x in given)
    if is_rows or hasattr(given, "__array__"):
        x = given if isinstance(given, jax.Array) else np.asarray(given)
        if x.ndim != example[0].ndim:
            expected = ", ".join(map(str, ("B", *example[0].shape[1:])))
            raise ValueError(
                f"the inputs have shape {list(x.shape)}; expected a batch, [{expected}]. For a "
                f"single example, pass x[None]"
            )
        if x.ndim == 2 and dataset.feature_names and x.shape[1] != len(dataset.feature_names):
            raise ValueError(
                f"the rows have {x.shape[1]} features; expected {len(dataset.feature_names)}, in "
                f"the order of the data set's feature_names"
            )
        given = (x,)
    if isinstance(given, tuple | list) and dataset.mean and len(dataset.input_shape) >= 3:
        _check_pixels(given[0], example[0].dtype, dataset.scale)
    return given


def _check_pixels(x: Any, trained_on: np.dtype, scale: float) -> None:
    if isinstance(x, jax.core.Tracer) or not getattr(x, "size", 0):
        return
    is_float = jax.dtypes.issubdtype(x.dtype, np.floating)
    if scale == 255 and trained_on == np.uint8 and is_float and 0 < abs(x).max() <= 1:
        raise ValueError(
            f"the images are {x.dtype} with no value above 1, but the model was trained on pixels "
            f"from 0 to 255. Multiply them by 255 or, if they really are that dark, pass uint8"
        )
    if scale == 1 and trained_on != np.uint8 and x.dtype == np.uint8 and x.max() > 1:
        raise ValueError(
            f"the images are uint8 with values up to {x.max()}, but the model was trained on "
            f"{trained_on} pixels from 0 to 1. Divide them by 255"
        )
