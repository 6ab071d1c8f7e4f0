"""How far an example is from all classes: what tells strangers from what is to be learned."""

import functools
from typing import NamedTuple

import jax
import jax.numpy as jnp
from jax import lax
from jax.scipy.linalg import solve_triangular

from jaxdist.trees import wide


class Gaussians(NamedTuple):
    """One Gaussian a class, all of the same covariance.

    Attributes:
        means: `[C, D]`; NaN of a class without examples.
        covariance: `[D, D]`.
    """

    means: jax.Array
    covariance: jax.Array


def fit(
    features: jax.Array, labels: jax.Array, num_classes: int, *, ridge: float = 1e-3
) -> Gaussians:
    """The means of the classes, and the covariance about them of all n labelled examples.

        S = 1/n sum_i (x_i - mu_(y_i)) (x_i - mu_(y_i))' + ridge (1 + tr S_0 / D) I

    where S_0 is S without the last term.

    Args:
        features: x, `[N, D]`.
        labels: y, `[N]`; examples with a negative one are left out.
        num_classes: C.
        ridge: what keeps S from being singular.

    Example:
        >>> x = jnp.array([[0.0, 0], [2, 0], [0, 2], [2, 2], [10, 10], [12, 10], [99, 99]])
        >>> fitted = fit(x, jnp.array([0, 0, 0, 0, 1, 1, -1]), 2, ridge=0.0)
        >>> [round(float(variance), 4) for variance in fitted.covariance.diagonal()]
        [1.0, 0.6667]

    Reference: Lee et al. 2018 (arXiv 1807.03888), from memory. The ridge is ours.
    """
    features, labelled = wide(jnp.asarray(features)), labels >= 0
    member = jax.nn.one_hot(labels, num_classes, dtype=features.dtype)  # rows of 0 below 0
    features = jnp.where(labelled[:, None], features, 0)
    counts = member.sum(0)[:, None]
    matmul = functools.partial(jnp.matmul, precision="highest")  # the means are subtracted
    means = matmul(member.T, features) / jnp.maximum(counts, 1)
    apart = features - matmul(member, means)
    covariance = matmul(apart.T, apart) / jnp.maximum(labelled.sum(), 1)
    size = len(covariance)
    more = ridge * (1 + covariance.trace() / size) * jnp.eye(size, dtype=features.dtype)
    return Gaussians(jnp.where(counts > 0, means, jnp.nan), covariance + more)


def distance(gaussians: Gaussians, features: jax.Array) -> jax.Array:
    """The squared Mahalanobis distance to the nearest class.

        d(x) = min_c (x - mu_c)' S^-1 (x - mu_c)

    Args:
        gaussians: of the classes.
        features: x, `[N, D]`.

    Returns:
        `[N]`; NaN if no class has an example.

    Example:
        >>> classes = Gaussians(jnp.array([[0.0, 0.0], [9.0, 0.0]]), jnp.diag(jnp.array([1.0, 4])))
        >>> distance(classes, jnp.array([[0.0, 2.0], [8.0, 0.0]])).tolist()
        [1.0, 1.0]

    Reference: Mahalanobis 1936; Lee et al. 2018, from memory.
    """
    root = jnp.linalg.cholesky(gaussians.covariance)
    white = lambda x: solve_triangular(root, x.T, lower=True).T
    x = white(wide(jnp.asarray(features)))
    apart = lax.map(lambda mean: jnp.square(x - mean[None]).sum(-1), white(gaussians.means))
    return jnp.nanmin(apart, 0)
