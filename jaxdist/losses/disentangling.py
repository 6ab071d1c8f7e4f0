"""Terms by which features are to say nothing of something else, as of the background."""

import functools

import jax
import jax.numpy as jnp

from jaxdist.losses.logits import widened
from jaxdist.losses.output_regularized import check_range


@functools.partial(jax.custom_vjp, nondiff_argnums=(1,))
def gradient_reversal(x: jax.Array, scale: float = 1.0) -> jax.Array:
    """The same x, whose gradient is that of what follows, times -scale.

    What follows learns to tell something of x, and what is before x to hide it.

    Example:
        >>> jax.grad(lambda x: gradient_reversal(x, 0.5) ** 2)(3.0).item()
        -3.0

    Reference: Ganin, Lempitsky 2015 (arXiv 1409.7495), from memory.
    """
    return x


gradient_reversal.defvjp(lambda x, scale: (x, None), lambda scale, _, g: (-scale * g,))


def confusion(logits: jax.Array) -> jax.Array:
    """The mean cross-entropy with equal probabilities; ln K at least, if nothing can be told.

        -mean_k ln softmax(z)_k, the mean over the examples

    Args:
        logits: z, `[..., K]`.

    Example:
        >>> round(confusion(jnp.array([0.0, 0.0, 3.0])).item(), 6)
        2.094923

    Reference: Tzeng et al. 2015 (arXiv 1510.02192), from memory.
    """
    return -jax.nn.log_softmax(widened(logits)).mean()


def uniform_mse(logits: jax.Array) -> jax.Array:
    """How far probabilities are from equal ones: mean (softmax(z)_k - 1 / K)^2.

    Args:
        logits: z, `[..., K]`.

    Example:
        >>> round(uniform_mse(jnp.array([0.0, 0.0, 3.0])).item(), 6)
        0.165951

    Reference: as read in the code of IERN (arXiv 2107.12096).
    """
    return jnp.square(jax.nn.softmax(widened(logits)) - 1 / logits.shape[-1]).mean()


def center_pull(features: jax.Array, centers: jax.Array, labels: jax.Array) -> jax.Array:
    """How far features are from the centre of their class.

        mean_i |h_i - c_{y_i}|^2

    Args:
        features: h, `[B, ..., D]`.
        centers: c, `[J, ..., D]`, one a class.
        labels: y, `[B]`.

    Raises:
        ValueError: if a concrete label has no centre.

    Example:
        >>> h, c = jnp.array([[1.0, 0.0], [3.0, 2.0]]), jnp.array([[0.0, 0.0], [2.0, 2.0]])
        >>> center_pull(h, c, jnp.array([0, 1])).item()
        1.0

    Reference: as read in the code of IERN (arXiv 2107.12096).
    """
    check_range(centers.T, labels)
    return jnp.square(widened(features) - centers[labels]).sum() / len(features)
