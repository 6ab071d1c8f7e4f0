"""Reading a model's outputs safely: in at least float32, and without taking NaN for a class."""

import jax
import jax.numpy as jnp
from jax.typing import ArrayLike

from jaxdist.trees import wide


def widened(values: ArrayLike) -> jax.Array:
    """The values as a JAX array of float32, or of their own type if that is wider."""
    return wide(jnp.asarray(values))


def has_prediction(logits: ArrayLike) -> jax.Array:
    """Whether logits `[..., K]` have a softmax, `[...]`: none is NaN, and the largest is finite.

    A logit of minus infinity only masks its class.
    """
    values = jnp.asarray(logits)
    return (values < jnp.inf).all(-1) & (values > -jnp.inf).any(-1)


def predicted_class(logits: ArrayLike) -> jax.Array:
    """The class of the largest logit, or -1 where `has_prediction` is false.

    A plain `argmax` returns the first NaN, so it would credit a diverged model with class 0.

    Example:
        >>> predicted_class(jnp.array([[0.0, 1.0], [jnp.nan, 1.0], [-jnp.inf, 1.0]])).tolist()
        [1, -1, 1]
    """
    return jnp.where(has_prediction(logits), jnp.argmax(logits, -1), -1)


def is_correct(logits: ArrayLike, labels: ArrayLike) -> jax.Array:
    """Whether logits `[..., K]` predict the labels `[...]`; false without a prediction."""
    return has_prediction(logits) & (jnp.argmax(logits, -1) == labels)
