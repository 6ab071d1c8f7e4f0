"""Explanations by the gradient of a class's score in the pixels."""

from collections.abc import Callable
from typing import Literal, Protocol

import jax
import jax.numpy as jnp
from jax import lax

from jaxdist import checks
from jaxdist.explain.view import View, check_images, clip_pixels, of_labels
from jaxdist.losses.logits import widened
from jaxdist.names import lookup

Channels = Literal["max", "sum", "mean"]
_OVER_CHANNELS: dict[str, Callable[..., jax.Array]] = {
    "max": jnp.max,
    "sum": jnp.sum,
    "mean": jnp.mean,
}


class Explainer(Protocol):
    """What says how much each pixel counts; it works inside jit, vmap and grad."""

    def __call__(
        self, view: View, x: jax.Array, labels: jax.Array, *, key: jax.Array | None = None
    ) -> jax.Array:
        """The maps, `[B, H, W]`.

        Args:
            view: the model.
            x: images `[B, H, W, C]` of pixels in [0, 1].
            labels: the classes that are explained, `[B]`.
            key: a PRNG key, for explainers that draw random numbers.
        """


def gradient(*, channels: Channels = "max") -> Explainer:
    """How much the score z of the class changes with a pixel.

        map = max_c |d z_y / d x_c|

    Args:
        channels: "max", "sum" or "mean" over the channels c.

    Raises:
        ValueError: for an unknown name; by the explainer, if x are no images or a label no class.

    Example:
        >>> weights = jnp.array([[1.0, -2.0], [0.0, 1.0]])  # of a linear model for 1 x 2 pixels
        >>> linear = View(lambda x: x.reshape(-1, 2) @ weights.T)
        >>> gradient()(linear, jnp.ones((1, 1, 2, 1)), jnp.array([0])).tolist()
        [[[1.0, 2.0]]]

    Reference: Simonyan, Vedaldi, Zisserman 2014 (arXiv 1312.6034), from memory.
    """
    over = lookup(_OVER_CHANNELS, channels, "channels")

    def explain(view, x, labels, *, key=None):
        return over(jnp.abs(_derivative(view, x, labels)), -1)

    return explain


def gradient_x_input() -> Explainer:
    """The part of a pixel in the score, were the model linear.

        map = |sum_c x_c d z_y / d x_c|

    Example:
        >>> weights = jnp.array([[1.0, -2.0], [0.0, 1.0]])
        >>> linear = View(lambda x: x.reshape(-1, 2) @ weights.T)
        >>> gradient_x_input()(linear, jnp.full((1, 1, 2, 1), 0.5), jnp.array([0])).tolist()
        [[[0.5, 1.0]]]

    Reference: Shrikumar et al. 2016 (arXiv 1605.01713), from memory.
    """

    def explain(view, x, labels, *, key=None):
        return jnp.abs((x * _derivative(view, x, labels)).sum(-1))

    return explain


def smooth_grad(*, samples: int = 50, scale: float = 0.2, channels: Channels = "max") -> Explainer:
    """The mean of `gradient` over noisy copies of the image (SmoothGrad).

        map = 1/n sum_i gradient(clip(x + s (max x - min x) e_i, 0, 1)),  e_i ~ N(0, I)

    An image with pixels outside [0, 1], such as a normalised one, is clipped to its own range.

    Args:
        samples: n, the copies; one is in memory at a time.
        scale: s, above 0.
        channels: as of `gradient`.

    Raises:
        ValueError: if an argument is out of range; by the explainer as `gradient`, and without a
            key.

    Example:
        >>> weights = jnp.array([[1.0, -2.0], [0.0, 1.0]])
        >>> linear = View(lambda x: x.reshape(-1, 2) @ weights.T)
        >>> explain = smooth_grad(samples=4)  # a linear model's gradient is the same everywhere
        >>> explain(linear, jnp.ones((1, 1, 2, 1)), jnp.array([0]), key=jax.random.key(0)).tolist()
        [[[1.0, 2.0]]]

    Reference: Smilkov et al. 2017 (arXiv 1706.03825), from memory; n and s as read in the code of
    Noppel, Peter, Wressnegger 2023, who attack explanations.
    """
    checks.check_integer("samples", samples, 1)
    checks.check_above("scale", scale)
    plain = gradient(channels=channels)

    def explain(view, x, labels, *, key=None):
        checks.check_key(key, "smooth_grad")
        check_images(x)
        width = scale * jnp.ptp(x, (1, 2, 3), keepdims=True)

        def add(total, key):
            noisy = clip_pixels(x + width * jax.random.normal(key, x.shape, x.dtype), x)
            return total + plain(view, noisy, labels), None

        total = widened(jnp.zeros(x.shape[:-1], x.dtype))
        return lax.scan(add, total, jax.random.split(key, samples))[0] / samples

    return explain


def integrated_gradients(
    *, steps: int = 32, baseline: float = 0.0, signed: bool = False
) -> Explainer:
    """How the score grows from an image without content to this one, pixel by pixel.

        map = |sum_c (x_c - b) 1/m sum_{i=1..m} d z_y / d x_c (b + (i - 1/2) / m (x - b))|

    The signed maps add up to z_y(x) - z_y(b), but for the error of the midpoint rule.

    Args:
        steps: m.
        baseline: b, the value of all pixels of the image without content.
        signed: whether to leave out the absolute value.

    Raises:
        ValueError: if `steps` is below 1; by the explainer as `gradient`.

    Example:
        >>> product = View(lambda x: jnp.stack([x[:, 0, 0, 0] * x[:, 0, 1, 0], x[:, 0, 0, 0]], 1))
        >>> x = jnp.array([2.0, 3.0]).reshape(1, 1, 2, 1)
        >>> integrated_gradients()(product, x, jnp.array([0])).tolist()
        [[[3.0, 3.0]]]

    Reference: Sundararajan, Taly, Yan 2017 (arXiv 1703.01365), from memory.
    """
    checks.check_integer("steps", steps, 1)

    def explain(view, x, labels, *, key=None):
        check_images(x)
        away = widened(x) - baseline

        def add(total, part):
            return total + _derivative(view, (baseline + part * away).astype(x.dtype), labels), None

        parts = ((jnp.arange(steps) + 0.5) / steps).astype(away.dtype)
        total, _ = lax.scan(add, jnp.zeros_like(away), parts)
        found = (away * total).sum(-1) / steps
        return found if signed else jnp.abs(found)

    return explain


def _derivative(view: View, x: jax.Array, labels: jax.Array) -> jax.Array:
    """Of each image's score in its pixels, `[B, H, W, C]`, in float32 or wider."""
    check_images(x)
    return widened(jax.grad(lambda x: of_labels(view.scores(x), labels).sum())(x))
