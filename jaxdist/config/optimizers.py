"""The local optimizers, schedules, drops and gradients that a run can name."""

from collections.abc import Callable, Mapping
from typing import Any

import jax
import jax.numpy as jnp
import optax

from jaxdist import attacks, continual, flatness, optimizers
from jaxdist.checks import check_fraction, check_integer, check_least
from jaxdist.collectives import Axis
from jaxdist.flatness.noise import Scale


def _warmed_up(schedule: optax.Schedule, peak: float, steps: int, warmup: float) -> optax.Schedule:
    """`schedule` after a linear rise from 0 to `peak` over the first `warmup` of the run."""
    check_fraction("warmup", warmup, "[0, 1)")
    rise = round(warmup * steps)
    if rise == 0:
        return schedule
    return optax.join_schedules([optax.linear_schedule(0.0, peak, rise), schedule], [rise])


def constant(learning_rate: float, steps: int, *, warmup: float = 0.0) -> optax.Schedule:
    """One learning rate for the whole run.

    Args:
        learning_rate: the rate after the warm-up.
        steps: length of the run in steps.
        warmup: fraction of the run over which the rate rises linearly from 0.

    Returns:
        step -> learning rate.
    """
    flat = optax.constant_schedule(learning_rate)
    return _warmed_up(flat, learning_rate, steps, warmup)


def cosine(
    learning_rate: float, steps: int, *, warmup: float = 0.0, final: float = 0.0
) -> optax.Schedule:
    """Half a cosine from the learning rate down to `final` times it.

    Args:
        learning_rate: the rate after the warm-up.
        steps: length of the run in steps.
        warmup: fraction of the run over which the rate rises linearly from 0.
        final: the last rate, as a fraction of the learning rate.

    Returns:
        step -> learning rate.
    """
    fall = max(1, steps - round(warmup * steps))
    decay = optax.cosine_decay_schedule(learning_rate, fall, alpha=final)
    return _warmed_up(decay, learning_rate, steps, warmup)


def drops(
    learning_rate: float,
    steps: int,
    *,
    warmup: float = 0.0,
    at: tuple[float, ...] = (0.5, 0.75),
    factor: float = 0.1,
) -> optax.Schedule:
    """Multiplies the learning rate by `factor` at given points of the run.

    Args:
        learning_rate: the rate after the warm-up.
        steps: length of the run in steps.
        warmup: fraction of the run over which the rate rises linearly from 0.
        at: the points of the drops, as fractions of the run in increasing order.
        factor: what each drop multiplies the rate by.

    Returns:
        step -> learning rate.
    """
    if list(at) != sorted(set(at)) or not all(warmup < point < 1 for point in at):
        raise ValueError(f"at={at}: allowed are increasing fractions between the warm-up and 1")
    rise = round(warmup * steps)
    falls = {round(point * steps) - rise: factor for point in at}
    decay = optax.piecewise_constant_schedule(learning_rate, falls)
    return _warmed_up(decay, learning_rate, steps, warmup)


def by_step(schedule: optax.Schedule) -> optax.GradientTransformationExtraArgs:
    """Multiplies the updates by the learning rate of the run's step.

    That is the extra argument `step`: all workers have the same rate at the same time, however many
    local steps each has taken.

    Args:
        schedule: step -> learning rate.
    """

    def update(updates, state, params=None, **extra):
        del params
        rate = schedule(extra["step"])
        return jax.tree.map(lambda u: jnp.asarray(rate, u.dtype) * u, updates), state

    return optax.GradientTransformationExtraArgs(optax.init_empty_state, update)


def _held(optimizer: optax.GradientTransformation, l2_sp: float) -> optax.GradientTransformation:
    """The optimizer, of a loss that holds the parameters where they begin if `l2_sp` is above 0."""
    check_least("l2_sp", l2_sp)
    if not l2_sp:
        return optimizer
    penalty = continual.add_penalty(continual.l2_sp(), strength=l2_sp)
    return optax.chain(penalty, optimizer)


def sgd(
    learning_rate: optax.Schedule,
    *,
    momentum: float = 0.9,
    nesterov: bool = True,
    weight_decay: float = 0.0,
    l2_sp: float = 0.0,
) -> optax.GradientTransformation:
    """Stochastic gradient descent with momentum.

    Args:
        learning_rate: step -> learning rate.
        momentum: decay of the momentum, in [0, 1); 0 is plain SGD.
        nesterov: Nesterov's momentum instead of the heavy ball's.
        weight_decay: L2 penalty, added to the gradient of every parameter.
        l2_sp: L2 penalty of the way from the first parameters, for fine-tuning.

    Returns:
        The optimizer of one worker.
    """
    check_fraction("momentum", momentum, "[0, 1)")
    optimizer = optax.chain(
        optax.add_decayed_weights(weight_decay),
        optax.sgd(learning_rate, momentum=momentum or None, nesterov=nesterov and momentum > 0),
    )
    return _held(optimizer, l2_sp)


def adamw(
    learning_rate: optax.Schedule,
    *,
    b1: float = 0.9,
    b2: float = 0.999,
    weight_decay: float = 0.01,
    clip: float = 0.0,
    l2_sp: float = 0.0,
) -> optax.GradientTransformation:
    """Adam with decoupled weight decay.

    Args:
        learning_rate: step -> learning rate.
        b1: decay of the mean of the gradients, in [0, 1).
        b2: decay of the mean of the squared gradients, in [0, 1).
        weight_decay: decoupled decay of every parameter, times the learning rate.
        clip: largest norm of a worker's gradient; 0 does not clip.
        l2_sp: L2 penalty of the way from the first parameters, for fine-tuning.

    Returns:
        The optimizer of one worker.
    """
    for name, value in (("b1", b1), ("b2", b2)):
        check_fraction(name, value, "[0, 1)")
    optimizer = optax.adamw(learning_rate, b1=b1, b2=b2, weight_decay=weight_decay)
    optimizer = optax.chain(optax.clip_by_global_norm(clip), optimizer) if clip else optimizer
    return _held(optimizer, l2_sp)


def spfb(
    learning_rate: optax.Schedule, *, damping: float = 0.01, averaging: float | None = None
) -> optax.GradientTransformation:
    """SPFB, for log-linear models alone, as `mlp(widths=())`: steps by a bound of the curvature.

    Args:
        learning_rate: step -> learning rate; for small batches it must fall.
        damping: added to the curvature, above 0; also the L2 penalty of every parameter.
        averaging: share of a new batch in the curvature, in (0, 1]; None for the mean over all.

    Returns:
        The optimizer of one worker.
    """
    bounded = optimizers.spfb(learning_rate, damping=damping, averaging=averaging)
    return optax.chain(optax.add_decayed_weights(damping), bounded)


def lspfb(
    learning_rate: optax.Schedule,
    *,
    damping: float = 0.01,
    rank: int = 10,
    averaging: float | None = None,
) -> optax.GradientTransformation:
    """SPFB with a curvature of low rank and a diagonal, for more parameters.

    Args:
        learning_rate: step -> learning rate; for small batches it must fall.
        damping: added to the curvature, above 0; also the L2 penalty of every parameter.
        rank: of the curvature; at most the number of parameters.
        averaging: share of a new batch in the curvature, in (0, 1]; None for the mean over all.

    Returns:
        The optimizer of one worker.
    """
    bounded = optimizers.lspfb(learning_rate, damping=damping, rank=rank, averaging=averaging)
    return optax.chain(optax.add_decayed_weights(damping), bounded)


def plain(
    loss: Callable[..., Any], *, has_aux: bool = False
) -> Callable[..., tuple[Any, optax.Params]]:
    """The gradient at the parameters themselves.

    Args:
        loss: `loss(params, batch, key)`.
        has_aux: whether the loss returns a pair of itself and something else.
    """
    value_and_grad = jax.value_and_grad(loss, has_aux=has_aux)
    return lambda params, batch, *, key, **_: value_and_grad(params, batch, key)


def lpf_increasing(
    loss: Callable[..., Any],
    *,
    transition_steps: int,
    gamma: float = 5e-4,
    final_ratio: float = 15.0,
    num_samples: int = 8,
    scale: Scale = "std",
    has_aux: bool = False,
) -> flatness.Oracle:
    """LPF-SGD with noise that grows along a cosine: the paper's recipe where data are augmented.

    Args:
        loss: `loss(params, batch, key)`.
        transition_steps: steps until the noise is at its largest, usually those of the run.
        gamma: the size of the noise at the start.
        final_ratio: the last gamma over the first.
        num_samples: gradients averaged in a step, M; it divides the batch.
        scale: what the noise grows with, as in `jaxdist.flatness.deviation`: "std", "var",
            "std_norm" (the norm of a filter), "elementwise" (a parameter) or "isotropic".
        has_aux: whether the loss returns a pair of the loss and something else.
    """
    grows = flatness.cosine_increase_schedule(gamma, final_ratio, transition_steps)
    return flatness.lpf_value_and_grad(
        loss, gamma=grows, num_samples=num_samples, scale=scale, has_aux=has_aux
    )


def no_drop(
    steps_per_epoch: int, *, total_steps: int | None = None, axis: Axis | None = None
) -> optax.GradientTransformation:
    """Leaves the learning rate to the schedule.

    Args:
        steps_per_epoch: not used.
        total_steps: not used.
        axis: not used.
    """
    del steps_per_epoch, total_steps, axis
    return optax.identity()


def no_algorithm() -> None:
    """Nothing is federated: the workers learn by the rule."""


def no_attack(axis: Axis, period: int) -> optax.GradientTransformation:
    """All workers are good."""
    del axis, period
    return optax.identity()


def label_flip(axis: Axis, period: int, *, workers: int = 2) -> optax.GradientTransformation:
    """The last workers train with labels turned round, y as K - 1 - y; they send what comes of it.

    Args:
        axis: not used.
        period: not used.
        workers: how many are bad.
    """
    del axis, period
    check_integer("workers", workers, 0)
    return optax.identity()


def sgd_momentum(factory: Callable[..., Any], options: Mapping[str, Any]) -> float | None:
    """The momentum of plain or heavy-ball SGD, 0 for none; None for any other optimizer."""
    momentum = options.get("momentum")
    return momentum if factory is sgd and not (momentum and options["nesterov"]) else None


GRADIENTS: dict[str, Callable[..., Any]] = {
    "plain": plain,
    **flatness.ORACLES,
    "lpf_increasing": lpf_increasing,
}
ATTACKS: dict[str, Callable[..., optax.GradientTransformation]] = {
    "none": no_attack,
    "label_flip": label_flip,
    **attacks.ATTACKS,
}
DROPS: dict[str, Callable[..., optax.GradientTransformation]] = {
    "none": no_drop,
    "autodrop": optimizers.autodrop,
    "plateau": optimizers.plateau,
}
OPTIMIZERS: dict[str, Callable[..., optax.GradientTransformation]] = {
    "sgd": sgd,
    "adamw": adamw,
    "spfb": spfb,
    "lspfb": lspfb,
}
LOG_LINEAR = (spfb, lspfb)
"""Those that ask for the features of the batch."""
SCHEDULES: dict[str, Callable[..., optax.Schedule]] = {
    "constant": constant,
    "cosine": cosine,
    "drops": drops,
}
