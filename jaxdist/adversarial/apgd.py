"""APGD: the attack that finds its own step size."""

from typing import NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
from jax import lax

from jaxdist.adversarial.ball import Ball
from jaxdist.adversarial.pgd import Loss, Scores, in_float32, losses_of
from jaxdist.checks import check_fraction, check_integer
from jaxdist.losses import is_correct


class _Point(NamedTuple):
    """Images `[B, ...]` with their losses `[B]` and the gradients of these."""

    x: jax.Array
    loss: jax.Array
    gradient: jax.Array


class _Search(NamedTuple):
    """Where an attack is.

    Attributes:
        at: the point that it goes on from.
        before: the images one step earlier.
        best: the point of the largest loss.
        wrong: the latest images of another class, and whether there are any.
        size: of the step, `[B, 1, ...]`.
        rises: how often the loss rose since the last checkpoint, `[B]`.
        latest: the loss of the last step, before any going back, `[B]`.
        last: the best loss at the last checkpoint, and whether the step was halved there.
        guided: whether any gradient so far had an entry that is not NaN, `[B]`.
    """

    at: _Point
    before: jax.Array
    best: _Point
    wrong: tuple[jax.Array, jax.Array]
    size: jax.Array
    rises: jax.Array
    latest: jax.Array
    last: tuple[jax.Array, jax.Array]
    guided: jax.Array


def apgd(
    scores: Scores,
    x: jax.Array,
    labels: jax.Array,
    *,
    ball: Ball,
    key: jax.Array,
    steps: int = 50,
    loss: Loss = "cross_entropy",
    rho: float = 0.75,
) -> jax.Array:
    """PGD with momentum, whose step is halved where the loss no longer grows (Auto-PGD).

        v = project(x_k + s sign(g_k))
        x_{k+1} = project(x_k + a (v - x_k) + (1 - a) (x_k - x_{k-1}))

    a = 0.75, and 1 at first; s = 2 radius at first. There are checkpoints, after 22 % of the steps
    and then ever sooner. There an example's s is halved, and it goes back to the point of its
    largest loss, if the loss rose in at most `rho` of the steps since the checkpoint before, or if
    neither s nor the largest loss has changed since then.

    Args:
        scores: `scores(x) -> [B, K]`, the logits.
        x: images `[B, ...]`.
        labels: y, `[B]`.
        ball: what is allowed round each.
        key: a PRNG key for the random start.
        steps: at least 1.
        loss: as of `pgd`.
        rho: in (0, 1].

    Returns:
        For each example the latest point that is misclassified or has NaN logits, or else the
        point of the largest loss.

    Raises:
        ValueError: as `pgd`.

    Example:
        >>> weights = jnp.array([[1.0, -2.0, 0.5], [0.0, 1.0, 1.0]])
        >>> x, y = jnp.array([[0.5, 0.2, 0.9]]), jnp.array([1])
        >>> ball, key = Ball(0.1), jax.random.key(0)
        >>> found = apgd(lambda x: x @ weights.T, x, y, ball=ball, key=key, steps=10)
        >>> [round(float(pixel), 3) for pixel in found[0]]
        [0.6, 0.1, 0.8]

    Reference: Croce, Hein 2020 (arXiv 2003.01690), as read in the code of torchattacks.
    """
    return attack(scores, x, labels, ball=ball, key=key, steps=steps, loss=loss, rho=rho)[0]


def attack(
    scores: Scores,
    x: jax.Array,
    labels: jax.Array,
    *,
    ball: Ball,
    key: jax.Array,
    steps: int,
    loss: Loss,
    rho: float = 0.75,
) -> tuple[jax.Array, jax.Array]:
    """The images of `apgd`, and whether each ever had a gradient other than NaN, `[B]`."""
    check_integer("steps", steps, 1)
    check_fraction("rho", rho)
    ball.check(x)
    scores, x, dtype = in_float32(scores, x)
    losses = losses_of(scores, x, labels, loss)
    labels, over = jnp.asarray(labels), (len(x),) + (1,) * (x.ndim - 1)
    choose = lambda which, a, b: jax.tree.map(
        lambda a, b: jnp.where(which.reshape(-1, *[1] * (a.ndim - 1)), a, b), a, b
    )

    def point(x):
        of, back = jax.vjp(losses, x)
        return _Point(x, of, back(jnp.ones_like(of))[0])

    def has_gradient(at: _Point) -> jax.Array:
        return ~jnp.isnan(at.gradient).reshape(len(x), -1).all(1)

    def seen(x, wrong):
        """The latest images of another class, with these."""
        fails = ~is_correct(scores(x), labels)
        return choose(fails, x, wrong[0]), fails | wrong[1]

    def move(search, given):
        first, window = given
        at, old = search.at, search.before
        kept = jnp.where(first, 1, 0.75).astype(x.dtype)
        ahead = ball.project(ball.step(at.x, at.gradient, search.size), x)
        new = point(ball.project(at.x + kept * (ahead - at.x) + (1 - kept) * (at.x - old), x))
        best = choose(new.loss > search.best.loss, new, search.best)
        rises = search.rises + (new.loss > search.latest)
        same = ~search.last[1] & (search.last[0] >= best.loss)
        halve = (window > 0) & ((rises <= rho * window) | same)
        last = choose(jnp.broadcast_to(window > 0, halve.shape), (best.loss, halve), search.last)
        return search._replace(
            at=choose(halve, best, new),
            before=at.x,
            best=best,
            wrong=seen(new.x, search.wrong),
            size=jnp.where(halve.reshape(over), search.size / 2, search.size),
            rises=jnp.where(window > 0, 0, rises),
            latest=new.loss,
            last=last,
            guided=search.guided | has_gradient(new),
        ), None

    start = point(ball.random(key, x))
    search = _Search(
        at=start,
        before=start.x,
        best=start,
        wrong=seen(start.x, (start.x, jnp.zeros(len(x), bool))),
        size=jnp.full(over, 2 * ball.radius, x.dtype),
        rises=jnp.zeros(len(x), jnp.int32),
        latest=start.loss,
        last=(start.loss, jnp.ones(len(x), bool)),
        guided=has_gradient(start),
    )
    search, _ = lax.scan(move, search, (np.arange(steps) == 0, _windows(steps)))
    return choose(search.wrong[1], search.wrong[0], search.best.x).astype(dtype), search.guided


def _windows(steps: int) -> np.ndarray:
    """At each checkpoint the steps since the one before it, 0 at other steps, `[steps]`."""
    part = lambda share: max(int(share * steps), 1)
    windows, window = np.zeros(steps, np.int32), part(0.22)
    at = window
    while at <= steps:
        windows[at - 1] = window
        window = max(window - part(0.03), part(0.06))
        at += window
    return windows
