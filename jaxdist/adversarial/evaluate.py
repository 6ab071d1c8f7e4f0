"""How often a model is right when every image may be attacked."""

import dataclasses
import functools
import warnings
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np

from jaxdist.adversarial.apgd import attack as run_apgd
from jaxdist.adversarial.ball import Ball
from jaxdist.adversarial.pgd import Scores, losses_of
from jaxdist.checks import check_integer, reject
from jaxdist.data import shard_batch
from jaxdist.losses import is_correct
from jaxdist.names import lookup

ATTACKS = {"apgd_ce": "cross_entropy", "apgd_margin": "margin", "apgd_dlr": "dlr"}
"""The loss of each attack, by which APGD goes."""


class Robust(NamedTuple):
    """Fractions of the examples.

    Attributes:
        clean: that are right as they are.
        robust: that are right also after all attacks.
        attacks: for each attack, in their order, those that are right after it and all before.
    """

    clean: float
    robust: float
    attacks: dict[str, float]


def robust_accuracy(
    scores: Scores, x: np.ndarray, labels: np.ndarray, *, ball: Ball, key: jax.Array, **options: Any
) -> Robust:
    """The accuracy on images that may each be changed within a ball, as far as attacks can tell.

    It is an upper bound: an example counts as right if it survives all attacks. Those that an
    attack has got wrong are not attacked again. NaN logits count as wrong. So does, with a
    `RuntimeWarning`, an example that no attack could test because all its gradients were NaN.

    Args:
        scores: as of `robust_curve`.
        x: as there.
        labels: as there.
        ball: what is allowed round each image.
        key: a PRNG key.
        **options: `attacks`, `restarts`, `steps`, `batch` and `all_devices`, as there.

    Raises:
        ValueError: as there.

    Example:
        >>> weights = jnp.array([[1.0, -2.0, 0.5], [0.0, 1.0, 1.0]])
        >>> x, y = jnp.array([[0.5, 0.2, 0.9], [0.9, 0.0, 0.1]]), jnp.array([1, 0])
        >>> given = dict(ball=Ball(0.1), key=jax.random.key(0), steps=5, batch=2)
        >>> robust_accuracy(lambda x: x @ weights.T, x, y, **given).robust  # margins .55 and .85
        1.0
    """
    return robust_curve(scores, x, labels, ball=ball, parts=(1.0,), key=key, **options)[0]


def robust_curve(
    scores: Scores,
    x: np.ndarray,
    labels: np.ndarray,
    *,
    ball: Ball,
    key: jax.Array,
    parts: Sequence[float] = (0.25, 0.5, 1.0, 1.5),
    attacks: Sequence[str] = ("apgd_ce", "apgd_margin"),
    restarts: int = 1,
    steps: int = 50,
    batch: int = 256,
    all_devices: bool = False,
) -> list[Robust]:
    """`robust_accuracy` within several parts of a ball's radius, with one program for all.

    What an attack gets wrong in a ball is wrong in the larger ones, and is not attacked there.

    Args:
        scores: `scores(x) -> [B, K]`, the logits for pixels in [0, 1].
        x: images `[N, ...]`, their pixels in [0, 1].
        labels: their classes, `[N]`.
        ball: what is allowed round each image, with a radius of 1.
        key: a PRNG key.
        parts: of the radius, in increasing order.
        attacks: of "apgd_ce", "apgd_margin" and "apgd_dlr", with another loss each.
        restarts: runs of each attack, from other random starts.
        steps: of each run.
        batch: images that are attacked at a time.
        all_devices: whether these are dealt to this process's devices (`jaxdist.data.shard_batch`);
            not for a key or scores that are bound to devices of their own.

    Returns:
        For each part what is left.

    Raises:
        ValueError: if an attack is unknown, x is empty, or an argument or a pixel is out of range.

    Example:
        >>> weights = jnp.array([[1.0, -2.0, 0.5], [0.0, 1.0, 1.0]])
        >>> x, y = jnp.array([[0.5, 0.2, 0.9], [0.9, 0.0, 0.1]]), jnp.array([1, 0])
        >>> given = dict(ball=Ball(0.1), key=jax.random.key(0), steps=5, batch=2)
        >>> curve = robust_curve(lambda x: x @ weights.T, x, y, parts=(1, 1.5, 2), **given)
        >>> [each.robust for each in curve]
        [1.0, 0.5, 0.0]
    """
    losses = {name: lookup(ATTACKS, name, "attack") for name in attacks}
    check_integer("restarts", restarts, 1)
    check_integer("batch", batch, 1)
    if not len(parts) or not (np.diff([0, *parts]) > 0).all():
        reject("parts", parts, "numbers above 0 in increasing order")
    x, labels = np.asarray(x, np.float32), np.asarray(labels)
    if not len(x):
        raise ValueError(f"x of shape {list(x.shape)} is empty; an accuracy needs an example")
    ball.check(x)
    losses_of(scores, jnp.asarray(x), jnp.asarray(labels), "cross_entropy")  # checks what is given

    if not isinstance(scores, jax.tree_util.Partial):  # whose arrays are arguments of the programs
        scores = jax.tree_util.Partial(scores)

    def attack(loss):
        def right(scores, x, labels, key, radius):
            inside = dataclasses.replace(ball, radius=radius)
            found, guided = run_apgd(
                scores, x, labels, ball=inside, key=key, steps=steps, loss=loss
            )
            return is_correct(scores(found), labels), guided

        program = functools.partial(jax.jit(right), scores)
        place = shard_batch if all_devices else tuple
        return lambda x, labels, key, radius: _tested(*program(*place((x, labels)), key, radius))

    plain = jax.jit(lambda scores, x, labels, key: is_correct(scores(x), labels))
    right = _over(functools.partial(plain, scores), x, labels, np.ones(len(x), bool), key, batch)
    after, curve = dict.fromkeys(losses, right), []
    programs = {name: attack(loss) for name, loss in losses.items()}
    for part in parts:
        survives, radius = right, np.float32(part * ball.radius)
        for i, (name, program) in enumerate(programs.items()):
            survives = survives & after[name]
            for restart in range(restarts):
                own = jax.random.fold_in(key, i * restarts + restart)
                within = functools.partial(program, radius=radius)
                survives = _over(within, x, labels, survives, own, batch)
            after[name] = survives
        left = {name: float(each.mean()) for name, each in after.items()}
        curve.append(Robust(float(right.mean()), float(survives.mean()), left))
    return curve


def _tested(right: jax.Array, guided: jax.Array) -> np.ndarray:
    """Which examples survived an attack that had a gradient to follow."""
    survived, tested = np.asarray(right), np.asarray(guided)
    if (survived & ~tested).any():
        warnings.warn(
            "the gradient of scores is NaN in every pixel of some images, so they could not be "
            "attacked and do not count as robust; jax_debug_nans finds the operation at fault",
            RuntimeWarning,
            stacklevel=2,
        )
    return survived & tested


def _over(
    right: Callable,
    x: np.ndarray,
    labels: np.ndarray,
    alive: np.ndarray,
    key: jax.Array,
    batch: int,
) -> np.ndarray:
    """Which of the examples in `alive` are right, batch by batch; the last one is filled up."""
    alive = alive.copy()
    places = np.flatnonzero(alive)
    for at in range(0, len(places), batch):
        chosen = places[at : at + batch]
        filled = np.resize(chosen, batch)
        found = right(x[filled], labels[filled], jax.random.fold_in(key, at))
        alive[chosen] = np.asarray(found)[: len(chosen)]
    return alive
