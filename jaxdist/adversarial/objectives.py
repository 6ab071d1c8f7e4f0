"""Adversarial training, as functions from a task to a task.

What they give trains like any other task: with every rule, under every gradient oracle of
`jaxdist.flatness`, and evaluated as before. Attacks see the model in evaluation mode, and their
steps send nothing.
"""

from collections.abc import Callable
from typing import Any, Literal

import jax
import jax.numpy as jnp
import numpy as np
import optax
from jax import lax

from jaxdist.adversarial.ball import Ball, Norm
from jaxdist.adversarial.pgd import ascend
from jaxdist.checks import check_above, check_choice, check_fraction, check_integer, check_least
from jaxdist.losses.output_regularized import check_labels
from jaxdist.tasks import Task

Region = Literal["segment", "box", "hull"]


def standard(task: Task) -> Task:
    """The task's own loss, without adversarial training."""
    return task


def pgd(
    task: Task,
    *,
    epsilon: float = 8 / 255,
    step_size: float | None = None,
    steps: int = 10,
    norm: Norm = "linf",
) -> Task:
    """PGD adversarial training: minimises the loss on adversarial versions of each batch.

        min_w max_{|x' - x| <= epsilon} loss(w, x', y)

    The attack's own loss is that of the task's evaluations. A step takes steps + 1 gradients.

    Args:
        task: whose batches are (x, ...), x being images within the task's `pixel_range`.
        epsilon: maximum norm of the perturbation, for pixels in [0, 1]; above 0.
        step_size: step size of the PGD attack; None uses 2.5 epsilon / steps.
        steps: number of PGD attack steps.
        norm: norm that bounds the perturbation, "linf" or "l2".

    Raises:
        ValueError: if an argument is out of range; by the task, if x are no images.

    Example:
        >>> import numpy as np
        >>> from jaxdist import data, models, tasks
        >>> dataset = data.digits()
        >>> plain = tasks.classification(models.mlp(dataset.input_shape, 10), dataset)
        >>> params, state = plain.init(jax.random.key(0))
        >>> given = params, state, dataset.train[np.arange(8)], jax.random.key(1)
        >>> bool(pgd(plain, epsilon=0.1).loss(*given)[0] > plain.loss(*given)[0])
        True

    Reference: Madry et al. 2018 (arXiv 1706.06083), from memory.
    """
    ball, size = _attack(epsilon, step_size, steps, norm)

    def loss(params, state, batch, key):
        x, batch_of = _images(task, batch)
        begin = ball.random(_own(key), x)
        value = _criterion(task, params, state, batch_of)
        worst = ascend(value, x, begin, ball=ball, steps=steps, size=size)[-1]
        return task.loss(params, state, batch_of(worst), key)

    return task._replace(loss=loss, probe=task.loss)


def trades(
    task: Task,
    *,
    beta: float = 6.0,
    symmetric: bool = False,
    epsilon: float = 8 / 255,
    step_size: float | None = None,
    steps: int = 10,
    norm: Norm = "linf",
) -> Task:
    """TRADES adversarial training: the loss plus the KL divergence of predictions under attack.

        loss(w, x, y) + beta KL(softmax f(x) || softmax f(x'))

    x' maximises the divergence, from x + 0.001 N(0, I) and with f(x) held fixed. The log has the
    divergence as "divergence".

    Args:
        task: as of `pgd`, with one class an example, or a pixel.
        beta: weight of the KL divergence, at least 0.
        symmetric: also add the reverse divergence, KL(softmax f(x') || softmax f(x)). This is
            SMART's regulariser; SMART's proximal steps are not implemented.
        epsilon: maximum norm of the perturbation, for pixels in [0, 1]; above 0.
        step_size: step size of the PGD attack; None uses 2.5 epsilon / steps.
        steps: number of PGD attack steps.
        norm: norm that bounds the perturbation, "linf" or "l2".

    Raises:
        ValueError: as `pgd`; if the task does not say what the model gives in training; by the
            task, for other labels.

    Reference: Zhang et al. 2019 (arXiv 1901.08573), from memory; the attack as read in the code of
    torchattacks. SMART: Jiang et al. 2020 (arXiv 1911.03437), from memory.
    """
    ball, size = _attack(epsilon, step_size, steps, norm)
    check_least("beta", beta)
    forward, predict = _needs(task, "forward", "predict")
    apart = _both_divergences if symmetric else _divergence

    def loss(params, state, batch, key):
        (x, batch_of), held = _images(task, batch), lax.stop_gradient(params)
        answers = lambda z: predict(held, state, batch_of(z))
        fixed = answers(x)
        value = lambda z: apart(fixed, answers(z)).sum()
        begin = x + 0.001 * jax.random.normal(_own(key), x.shape)
        worst = ascend(value, x, begin, ball=ball, steps=steps, size=size)[-1]
        total, (new, metrics) = task.loss(params, state, batch, key)
        clean, _ = forward(params, state, batch, key)
        check_labels(clean, batch[1])
        other, _ = forward(params, state, batch_of(worst), key)
        divergence = apart(clean, other).mean()
        return total + beta * divergence, (new, metrics | {"divergence": divergence})

    return task._replace(loss=loss, probe=task.loss)


def rat(
    task: Task,
    *,
    smoothing: float = 0.3,
    region: Region = "segment",
    samples: int = 1,
    epsilon: float = 8 / 255,
    step_size: float | None = None,
    steps: int = 10,
    norm: Norm = "linf",
) -> Task:
    """Regional adversarial training (RAT): points on PGD's path, labels smoothed by distance.

    With PGD's path x_0 .. x_K, k uniform in 0..K-1 and u uniform in [0, 1]:

        x' = x_k + u (x_{k+1} - x_k),  s = smoothing |x' - x| / epsilon
        loss = -sum_c q_c ln softmax(f(x'))_c,  q = (1 - s) e_y + s / K_classes

    Args:
        task: a classification; its own loss is not used.
        smoothing: label smoothing at distance `epsilon`, in [0, 1]; it is proportional to the
            distance.
        region: where points are sampled. "segment" interpolates between two PGD iterates with one
            weight u per example, and "box" with one per pixel; "hull" samples uniformly in the
            path's bounding box. Points are projected onto the epsilon ball.
        samples: number of points sampled from each attack path.
        epsilon: maximum norm of the perturbation, for pixels in [0, 1]; above 0.
        step_size: step size of the PGD attack; None uses 2.5 epsilon / steps.
        steps: number of PGD attack steps.
        norm: norm that bounds the perturbation, "linf" or "l2".

    Raises:
        ValueError: as `trades`; by the task, for other batches than (x, y) with one class an
            example.

    Reference: Song et al. 2021 (arXiv 2109.00678), RECONSTRUCTED from the abstract: the region, the
    points in it and the smoothing are our reading of it, their defaults ours.
    """
    ball, size = _attack(epsilon, step_size, steps, norm)
    check_fraction("smoothing", smoothing, "[0, 1]")
    check_choice("region", region, ("segment", "box", "hull"))
    check_integer("samples", samples, 1)
    (forward,) = _needs(task, "forward")

    def loss(params, state, batch, key):
        x, batch_of = _images(task, batch)
        if len(batch) != 2:
            raise ValueError(f"batches of {len(batch)} parts: allowed for rat are (x, y)")
        begin, within = jax.random.split(_own(key))
        value = _criterion(task, params, state, batch_of)
        path = ascend(value, x, ball.random(begin, x), ball=ball, steps=steps, size=size)
        keys = jax.random.split(within, samples)
        points = [ball.project(region_point(path, k, region), x) for k in keys]
        repeated = lambda a: jnp.concatenate([a] * samples)
        near, y = jnp.concatenate(points), repeated(batch[1])
        inputs = jnp.concatenate([batch_of(point)[0] for point in points])
        logits, new = forward(params, state, (inputs, y), key)
        check_labels(logits, y)
        distance = ball.distance(near, repeated(x)) / epsilon
        return smoothed(logits, y, smoothing * distance).mean(), (new, {})

    return task._replace(loss=loss, probe=task.loss)


def region_point(path: jax.Array, key: jax.Array, region: Region) -> jax.Array:
    """A random point of the region that each path passes.

    Args:
        path: `[K + 1, B, ...]`.
        key: a PRNG key.
        region: as of `rat`.

    Returns:
        `[B, ...]`.
    """
    of_step, of_place = jax.random.split(key)
    example = path.shape[1:]
    if region == "hull":
        low, high = path.min(0), path.max(0)
    else:
        step = jax.random.randint(of_step, example[:1], 0, len(path) - 1, jnp.int32)
        numbers = jnp.arange(example[0])
        low, high = path[step, numbers], path[step + 1, numbers]
    one = (example[0],) + (1,) * (len(example) - 1)
    share = jax.random.uniform(of_place, one if region == "segment" else example, path.dtype)
    return low + share * (high - low)


def smoothed(logits: jax.Array, labels: jax.Array, smoothing: jax.Array) -> jax.Array:
    """The cross-entropy with labels of which each is smoothed by its own part, `[B]`.

    Args:
        logits: `[B, K]`.
        labels: y, `[B]`.
        smoothing: s, `[B]`: the target is (1 - s) e_y + s / K.

    Example:
        >>> each = smoothed(jnp.array([[1.0, 0.0, -1.0]]), jnp.array([0]), jnp.array([0.18]))
        >>> round(each.item(), 6)
        0.587606
    """
    classes = logits.shape[-1]
    part = smoothing[:, None]
    targets = (1 - part) * jax.nn.one_hot(labels, classes) + part / classes
    return optax.softmax_cross_entropy(logits, targets)


OWN_LOSS = (rat,)
"""Those that take the place of a classification's cross-entropy."""


def _attack(epsilon: float, step_size: float | None, steps: int, norm: Norm) -> tuple[Ball, float]:
    """The ball, and the size of a step."""
    check_above("epsilon", epsilon)
    check_integer("steps", steps, 1)
    size = 2.5 * epsilon / steps if step_size is None else step_size
    check_above("step_size", size)
    return Ball(epsilon, norm), size


def _images(task: Task, batch: Any) -> tuple[jax.Array, Callable[[jax.Array], Any]]:
    """The images of a batch in [0, 1], and a function that puts other such images into it."""
    x = batch[0] if isinstance(batch, tuple) else np.zeros(())
    if np.ndim(x) != 4:
        raise ValueError(
            f"x of shape {list(np.shape(x))}: adversarial training needs images, allowed are "
            f"batches (x, ...) with x [B, H, W, C]"
        )
    low, high = (0.0, 255.0) if task.pixel_range is None else task.pixel_range()
    given = jnp.asarray(x, jnp.float32)
    inside = jnp.clip(given, low, high)
    # A range found from a sample may miss a pixel, which must still move by epsilon at most.
    offset = low + (given - inside)
    return (inside - low) / (high - low), lambda z: (offset + (high - low) * z, *batch[1:])


def _own(key: jax.Array) -> jax.Array:
    """The attack's key: the model gets the one that it would have had."""
    return jax.random.fold_in(key, 0x617474)


def _criterion(
    task: Task, params: Any, state: Any, batch_of: Callable[[jax.Array], Any]
) -> Callable[[jax.Array], jax.Array]:
    """The summed loss in evaluation mode, as a function of the images."""
    predict, criterion = _needs(task, "predict", "criterion")
    held = lax.stop_gradient(params)

    def value(x):
        other = batch_of(x)
        return len(x) * criterion(predict(held, state, other), other)

    return value


def _needs(task: Task, *fields: str) -> list[Callable]:
    """These functions of a task; raises a ValueError if it lacks one."""
    for name in fields:
        if getattr(task, name) is None:
            raise ValueError(
                f"the task's {name}=None: allowed for adversarial training is a function, as the "
                f"tasks of jaxdist.tasks have it"
            )
    return [getattr(task, name) for name in fields]


def _divergence(z: jax.Array, other: jax.Array) -> jax.Array:
    """KL(softmax z || softmax other) of each example."""
    log_p, log_q = jax.nn.log_softmax(z), jax.nn.log_softmax(other)
    return optax.losses.kl_divergence_with_log_targets(log_q, log_p)


def _both_divergences(z: jax.Array, other: jax.Array) -> jax.Array:
    return _divergence(z, other) + _divergence(other, z)
