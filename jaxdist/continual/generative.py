"""A variational autoencoder, small: what generative replay remembers in place of examples."""

import math
from collections.abc import Callable
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import optax

from jaxdist.checks import check_integer
from jaxdist.data import normalize

Params = Any


class Generator(NamedTuple):
    """A generator of examples as pure functions.

    Attributes:
        init: `init(key) -> params`.
        loss: `loss(params, x [B, ...], key) -> scalar`.
        draw: `draw(params, num, key) -> x [num, ...]`.
    """

    init: Callable[[jax.Array], Params]
    loss: Callable[[Params, jax.Array, jax.Array], jax.Array]
    draw: Callable[[Params, int, jax.Array], jax.Array]


def autoencoder(
    shape: tuple[int, ...],
    *,
    latent: int = 20,
    width: int = 200,
    pixels: bool = True,
    scale: float = 255.0,
    mean: tuple[float, ...] = (),
    std: tuple[float, ...] = (),
) -> Generator:
    """A variational autoencoder with three hidden layers on each side.

    l = 1/D (sum_d r(x_d, x'_d) + sum_k 1/2 (sigma_k^2 + mu_k^2 - 1 - ln sigma_k^2))

    x' is decoded from z ~ N(mu(x), sigma(x)^2); r is the binary cross-entropy, or the square.

    Args:
        shape: of an example.
        latent: numbers in z, from 1.
        width: of the hidden layers, from 1.
        pixels: whether examples are pixels from 0 to `scale`, which r takes as x / scale; otherwise
            they are any numbers, which r takes as `data.normalize(x, mean, std, scale)`.
        scale: the value of a white pixel, or the divisor in `data.normalize`.
        mean: per feature, for examples that are not pixels; () for no normalisation.
        std: the standard deviation per feature, likewise.

    Raises:
        ValueError: for other numbers.

    Example:
        >>> generator = autoencoder((8, 8), latent=2, width=16)
        >>> generator.draw(generator.init(jax.random.key(0)), 3, jax.random.key(1)).shape
        (3, 8, 8)

    Reference: Kingma and Welling 2014, from memory; sizes as read in the code of latent
        generative replay's authors.
    """
    from jaxdist.models import mlp  # it needs Flax, which penalties do without

    check_integer("latent", latent, 1)
    size, widths = math.prod(shape), (width,) * 3
    encoder, decoder = mlp((size,), 2 * latent, widths=widths), mlp((latent,), size, widths=widths)

    def init(key):
        keys = jax.random.split(key)
        return encoder.init(keys[0])[0], decoder.init(keys[1])[0]

    def loss(params, x, key):
        x = x / scale if pixels else normalize(x, mean, std, scale).astype(float)
        x = x.reshape(len(x), -1)
        mu, log_variance = jnp.split(encoder.apply(params[0], {}, x, True)[0], 2, axis=1)
        z = mu + jnp.exp(log_variance / 2) * jax.random.normal(key, mu.shape)
        found = decoder.apply(params[1], {}, z, True)[0]
        missed = optax.sigmoid_binary_cross_entropy if pixels else optax.squared_error
        apart = jnp.exp(log_variance) + jnp.square(mu) - 1 - log_variance
        return missed(found, x).mean() + apart.sum(1).mean() / (2 * size)

    def draw(params, num, key):
        z = jax.random.normal(key, (num, latent))
        x = decoder.apply(params[1], {}, z, True)[0].reshape(num, *shape)
        if pixels:
            return scale * jax.nn.sigmoid(x)
        if not mean:
            return x
        centre, spread = (jnp.broadcast_to(jnp.array(of, x.dtype), x.shape) for of in (mean, std))
        return scale * (centre + spread * x)

    return Generator(init, loss, draw)
