"""Explanations by a simple model of the network's answers to hidden parts of an image."""

import jax
import jax.numpy as jnp
from jax import lax

from jaxdist import checks
from jaxdist.explain.gradients import Explainer
from jaxdist.explain.view import check_images, of_labels
from jaxdist.losses.logits import widened
from jaxdist.losses.output_regularized import check_labels, check_range


def lime(
    *, tiles: int = 8, samples: int = 256, ridge: float = 1.0, signed: bool = False
) -> Explainer:
    """What each tile of the image does for the class, by a linear fit (LIME).

    With random masks z in {0, 1}^(t x t) of an image's tiles, each tile kept with probability 1/2
    and else painted in the image's mean colour, and p_y the probability of the class then:

        a = argmin_{a, b} sum_z w(z) (ln p_y(z) - b - a.z)^2 + ridge |a|^2
        w(z) = exp(-(1 - mean z)^2 / 0.25),  map = relu(a)

    Args:
        tiles: t, on each side; at most the image's pixels.
        samples: masks of an image.
        ridge: at least 0, with which the fit needs several times as many masks as tiles.
        signed: whether to keep what speaks against the class.

    Raises:
        ValueError: if an argument is out of range; by the explainer as `gradient`, without a key,
            and for images with fewer pixels on a side than tiles.

    Example:
        >>> from jaxdist.explain import View
        >>> black = View(lambda x: jnp.stack([10 * x[:, 0, 0, 0], 0 * x[:, 0, 0, 0]], 1))
        >>> x = jnp.zeros((1, 4, 4, 1)).at[0, 0, 0].set(1)  # only the first pixel counts
        >>> explain = lime(tiles=2, samples=32)
        >>> found = explain(black, x, jnp.array([0]), key=jax.random.key(0))
        >>> found.shape, int(found.argmax())
        ((1, 4, 4), 0)

    Reference: Ribeiro, Singh, Guestrin 2016 (arXiv 1602.04938), from memory; RECONSTRUCTED with
    tiles in place of superpixels.
    """
    checks.check_integer("tiles", tiles, 1)
    checks.check_integer("samples", samples, 1)
    checks.check_least("ridge", ridge)
    if ridge == 0:
        note = ", one more than the tiles, with ridge=0"
        checks.check_integer("samples", samples, tiles**2 + 1, note=note)

    def explain(view, x, labels, *, key=None):
        checks.check_key(key, "lime")
        check_images(x)
        checks.check_integer("tiles", tiles, 1, min(x.shape[1:3]), ", the image's pixels")
        scores = jax.eval_shape(view.scores, x)
        check_labels(scores, labels)
        check_range(scores, labels)
        rows, columns = (jnp.arange(side) * tiles // side for side in x.shape[1:3])
        enlarged = lambda of_tiles: of_tiles[:, rows][:, :, columns]

        def one(given):
            image, label, key = given
            kept = jax.random.bernoulli(key, 0.5, (samples, tiles, tiles)).astype(x.dtype)
            mean = image.mean((0, 1), keepdims=True)
            shown = mean[None] + enlarged(kept)[..., None] * (image - mean)[None]
            answers = jax.nn.log_softmax(widened(view.scores(shown)))
            masks = widened(kept).reshape(samples, -1)
            return _fit(masks, of_labels(answers, jnp.full(samples, label)))

        keys = jax.random.split(key, len(x))
        found = enlarged(lax.map(one, (x, labels, keys)).reshape(-1, tiles, tiles))
        return found if signed else jax.nn.relu(found)

    def _fit(z, answers):
        """The coefficients of the weighted fit, whose constant has no penalty."""
        weights = jnp.exp(-jnp.square(1 - z.mean(1, keepdims=True)) / 0.25)
        mean = lambda a: (weights * a).sum(0, keepdims=True) / weights.sum()
        z, answers = (a - mean(a) for a in (z, answers[:, None]))
        penalty = ridge * jnp.eye(z.shape[1], dtype=z.dtype)
        onto = lambda a: jnp.matmul(z.T, weights * a, precision="highest")
        return jnp.linalg.solve(onto(z) + penalty, onto(answers))[:, 0]

    return explain
