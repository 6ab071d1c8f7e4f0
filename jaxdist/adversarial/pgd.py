"""Projected gradient descent, and its single step: images that a model gets wrong."""

import functools
from collections.abc import Callable
from typing import Literal

import jax
import jax.numpy as jnp
from jax import lax

from jaxdist.adversarial.ball import Ball
from jaxdist.checks import check_above, check_choice, check_integer, check_key
from jaxdist.losses.logits import widened
from jaxdist.losses.output_regularized import check_labels, check_range
from jaxdist.names import lookup

Scores = Callable[[jax.Array], jax.Array]
Loss = Literal["cross_entropy", "margin", "dlr"]


def pgd(
    scores: Scores,
    x: jax.Array,
    labels: jax.Array,
    *,
    ball: Ball,
    steps: int = 10,
    step_size: float | None = None,
    loss: Loss = "cross_entropy",
    start: Literal["random", "center"] = "random",
    targeted: bool = False,
    key: jax.Array | None = None,
    keep_path: bool = False,
) -> jax.Array:
    """Images near x whose loss is large, by steps along the sign of the gradient (PGD).

        x_{k+1} = project(x_k + a sign(d l(f(x_k), y) / d x_k))

    with a step of length a along the gradient in an l2 ball. With logits z, of which z_(1) is the
    largest, the losses are

        cross_entropy: -ln softmax(z)_y
        margin:        max_{j != y} z_j - z_y
        dlr:           -(z_y - max_{j != y} z_j) / (z_(1) - z_(3) + 1e-12)

    For the cross-entropy, the steps follow the log-odds ln(1 - p_y) - ln p_y. Its gradient has the
    same direction, but does not underflow to 0 where a model is confident. Steps are taken in
    float32 or wider; `scores` receives, and the result has, the floating-point type of x.

    Args:
        scores: `scores(x) -> [B, K]`, the logits, as those of a `jaxdist.explain.View`.
        x: images `[B, ...]`, the centres.
        labels: y, `[B]`.
        ball: what is allowed round each.
        steps: at least 1.
        step_size: a; None for 2.5 radius / steps.
        loss: "cross_entropy", "margin", or "dlr" for 3 classes and more.
        start: "random" in the ball, or "center".
        targeted: whether `labels` are classes to be reached, so that the loss goes down.
        key: a PRNG key for the random start.
        keep_path: whether to return all points, `[steps + 1, B, ...]`, the start first.

    Raises:
        ValueError: if an argument or a pixel is out of range, a label no class, or a random start
            has no key.

    Example:
        >>> weights = jnp.array([[1.0, -2.0, 0.5], [0.0, 1.0, 1.0]])
        >>> x, y = jnp.array([[0.5, 0.2, 0.9]]), jnp.array([0])
        >>> found = pgd(lambda x: x @ weights.T, x, y, ball=Ball(0.1), start="center")
        >>> [round(float(pixel), 3) for pixel in found[0]]
        [0.4, 0.3, 1.0]

    Reference: Madry et al. 2018 (arXiv 1706.06083), from memory; the steps and losses as read in
    the code of torchattacks.
    """
    check_integer("steps", steps, 1)
    size = 2.5 * ball.radius / steps if step_size is None else step_size
    check_above("step_size", size)
    check_choice("start", start, ("random", "center"))
    ball.check(x)
    scores, x, dtype = in_float32(scores, x)
    of = losses_of(scores, x, labels, loss)
    begin = x if start == "center" else ball.random(check_key(key, "a random start"), x)
    value = lambda z: (-1 if targeted else 1) * of(z).sum()
    path = ascend(value, x, begin, ball=ball, steps=steps, size=size)
    return (path if keep_path else path[-1]).astype(dtype)


def fgsm(
    scores: Scores, x: jax.Array, labels: jax.Array, *, ball: Ball, loss: Loss = "cross_entropy"
) -> jax.Array:
    """One step to the edge of the ball: `pgd` from the centre with a step of the radius.

    Args:
        scores: as of `pgd`.
        x: as there.
        labels: as there.
        ball: as there.
        loss: as there.

    Reference: Goodfellow, Shlens, Szegedy 2015 (arXiv 1412.6572), from memory.
    """
    step = functools.partial(pgd, steps=1, step_size=ball.radius, start="center")
    return step(scores, x, labels, ball=ball, loss=loss)


def ascend(
    value: Callable[[jax.Array], jax.Array],
    center: jax.Array,
    start: jax.Array,
    *,
    ball: Ball,
    steps: int,
    size: float,
) -> jax.Array:
    """The path of projected steps along the gradient of `value`, a sum over the examples.

    Args:
        value: `value(x)`, a scalar.
        center: of the balls, `[B, ...]`.
        start: the first point, `[B, ...]`.
        ball: what is allowed.
        steps: how many.
        size: of a step.

    Returns:
        All points, `[steps + 1, B, ...]`.
    """

    def move(x, _):
        x = ball.project(ball.step(x, jax.grad(value)(x), size), center)
        return x, x

    _, path = lax.scan(move, start, length=steps)
    return jnp.concatenate([start[None], path])


def in_float32(scores: Scores, x: jax.Array) -> tuple[Scores, jax.Array, jnp.dtype]:
    """The scores and images to attack in float32 or wider, and the type that the model takes.

    In bfloat16, a step of less than 1/512 would leave every bright pixel unchanged.
    """
    x = jnp.asarray(x)
    dtype = x.dtype if jnp.issubdtype(x.dtype, jnp.floating) else widened(x).dtype
    return lambda z: scores(z.astype(dtype)), widened(x), dtype


def losses_of(
    scores: Scores, x: jax.Array, labels: jax.Array, loss: Loss
) -> Callable[[jax.Array], jax.Array]:
    """What an attack maximises for each example, `[B]`, as a function of the images.

    Raises:
        ValueError: if the loss is unknown or not for so few classes, or a label is no class.
    """
    of = lookup(_LOSSES, loss, "loss of an attack:")
    logits = jax.eval_shape(scores, x)
    check_labels(logits, labels, 3 if loss == "dlr" else 2)
    check_range(logits, labels)
    labels = jnp.asarray(labels)
    return lambda x: of(widened(scores(x)), labels)


def _log_odds(z: jax.Array, labels: jax.Array) -> jax.Array:
    """An increasing function of the cross-entropy, ln(exp(CE) - 1), that does not saturate."""
    own = jax.nn.one_hot(labels, z.shape[-1], dtype=bool)
    return jax.nn.logsumexp(jnp.where(own, -jnp.inf, z), -1) - jnp.where(own, z, 0).sum(-1)


def _margin(z: jax.Array, labels: jax.Array) -> jax.Array:
    own = jax.nn.one_hot(labels, z.shape[-1], dtype=bool)
    return jnp.where(own, -jnp.inf, z).max(-1) - jnp.where(own, z, 0).sum(-1)


def _dlr(z: jax.Array, labels: jax.Array) -> jax.Array:
    largest = lax.top_k(z, 3)[0]
    return _margin(z, labels) / (largest[:, 0] - largest[:, 2] + 1e-12)


_LOSSES: dict[str, Callable[[jax.Array, jax.Array], jax.Array]] = {
    "cross_entropy": _log_odds,
    "margin": _margin,
    "dlr": _dlr,
}
