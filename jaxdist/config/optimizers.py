"""The local optimizers, schedules, drops and gradients that a run can name."""

from collections.abc import Callable, Mapping
from typing import Any, Literal

import jax
import jax.numpy as jnp
import optax

from jaxdist import attacks, continual, flatness, optimizers
from jaxdist.checks import check_choice, check_fraction, check_integer, check_least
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
    """A constant learning rate.

    Args:
        learning_rate: the rate after the warm-up.
        steps: length of the run in steps.
        warmup: fraction of the run over which the learning rate rises linearly from 0.

    Returns:
        step -> learning rate.
    """
    flat = optax.constant_schedule(learning_rate)
    return _warmed_up(flat, learning_rate, steps, warmup)


def cosine(
    learning_rate: float, steps: int, *, warmup: float = 0.0, final: float = 0.0
) -> optax.Schedule:
    """Cosine decay from the learning rate to `final` times the learning rate.

    Args:
        learning_rate: the rate after the warm-up.
        steps: length of the run in steps.
        warmup: fraction of the run over which the learning rate rises linearly from 0.
        final: final learning rate, as a fraction of the peak learning rate.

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
    """Step decay: multiplies the learning rate by `factor` at given points of the run.

    Args:
        learning_rate: the rate after the warm-up.
        steps: length of the run in steps.
        warmup: fraction of the run over which the learning rate rises linearly from 0.
        at: when the learning rate drops, as fractions of the run in increasing order.
        factor: factor applied to the learning rate at each drop.

    Returns:
        step -> learning rate.
    """
    if list(at) != sorted(set(at)) or not all(warmup < point < 1 for point in at):
        raise ValueError(f"at={at}: allowed are increasing fractions between the warm-up and 1")
    rise = round(warmup * steps)
    falls = {round(point * steps) - rise: factor for point in at}
    decay = optax.piecewise_constant_schedule(learning_rate, falls)
    return _warmed_up(decay, learning_rate, steps, warmup)


def warmup_stable_decay(
    learning_rate: float,
    steps: int,
    *,
    warmup: float = 0.1,
    decay: float = 0.1,
    final: float = 0.1,
) -> optax.Schedule:
    """A linear rise, a constant learning rate, then a linear fall at the end of the run.

    The defaults are MaxText's.

    Args:
        learning_rate: the rate between the warm-up and the decay.
        steps: length of the run in steps.
        warmup: fraction of the run over which the learning rate rises linearly from 0.
        decay: fraction of the run, at its end, over which the learning rate falls linearly.
        final: final learning rate, as a fraction of the peak learning rate.

    Returns:
        step -> learning rate.
    """
    check_fraction("warmup", warmup, "[0, 1)")
    check_fraction("decay", decay, "[0, 1]")
    check_fraction("final", final, "[0, 1]")
    if warmup + decay > 1:
        raise ValueError(f"warmup={warmup} and decay={decay} overlap: their sum must be at most 1")
    rest = steps - round(warmup * steps)
    fall = min(round(decay * steps), rest)
    after = optax.constant_schedule(learning_rate)
    if fall:
        after = optax.linear_schedule(learning_rate, final * learning_rate, fall, rest - fall)
    return _warmed_up(after, learning_rate, steps, warmup)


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


def _clipped(optimizer: optax.GradientTransformation, clip: float) -> optax.GradientTransformation:
    """The optimizer, with its gradient clipped to the norm `clip` unless that is 0."""
    check_least("clip", clip)
    return optax.chain(optax.clip_by_global_norm(clip), optimizer) if clip else optimizer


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
        momentum: momentum coefficient, in [0, 1); 0 is plain SGD.
        nesterov: use Nesterov momentum instead of heavy-ball momentum.
        weight_decay: L2 penalty, added to the gradient of every parameter.
        l2_sp: L2-SP penalty on the distance from the initial parameters, for fine-tuning.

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
    decay: Literal["all", "matrices"] = "all",
    clip: float = 0.0,
    l2_sp: float = 0.0,
) -> optax.GradientTransformation:
    """Adam with decoupled weight decay.

    Args:
        learning_rate: step -> learning rate.
        b1: decay rate of the first moment estimate, in [0, 1).
        b2: decay rate of the second moment estimate, in [0, 1).
        weight_decay: decoupled weight decay, multiplied by the learning rate.
        decay: which parameters decay: "all", or "matrices" (kernels and embeddings), which spares
            norms and biases.
        clip: clip each worker's gradient to this norm; 0 disables clipping.
        l2_sp: L2-SP penalty on the distance from the initial parameters, for fine-tuning.

    Returns:
        The optimizer of one worker.
    """
    for name, value in (("b1", b1), ("b2", b2)):
        check_fraction(name, value, "[0, 1)")
    check_choice("decay", decay, ("all", "matrices"))
    mask = optimizers.matrices if decay == "matrices" else None
    optimizer = optax.adamw(learning_rate, b1=b1, b2=b2, weight_decay=weight_decay, mask=mask)
    return _held(_clipped(optimizer, clip), l2_sp)


def muon(
    learning_rate: optax.Schedule,
    *,
    momentum: float = 0.95,
    iterations: int = 5,
    rms: float = 0.2,
    b1: float = 0.9,
    b2: float = 0.95,
    weight_decay: float = 0.01,
    clip: float = 0.0,
    l2_sp: float = 0.0,
) -> optax.GradientTransformation:
    """Muon for hidden matrices and Adam for embeddings, head, norms and biases, at AdamW's rates.

    Args:
        learning_rate: step -> learning rate.
        momentum: Muon's Nesterov momentum coefficient, in [0, 1).
        iterations: Newton-Schulz iterations that orthogonalise the momentum.
        rms: approximate root mean square of Muon's update, before the learning rate.
        b1: decay rate of Adam's first moment estimate, in [0, 1).
        b2: decay rate of Adam's second moment estimate, in [0, 1).
        weight_decay: decoupled weight decay of kernels and embeddings, multiplied by the learning
            rate.
        clip: clip each worker's gradient to this norm; 0 disables clipping.
        l2_sp: L2-SP penalty on the distance from the initial parameters, for fine-tuning.

    Returns:
        The optimizer of one worker.
    """
    optimizer = optimizers.muon(
        learning_rate,
        momentum=momentum,
        iterations=iterations,
        rms=rms,
        b1=b1,
        b2=b2,
        weight_decay=weight_decay,
    )
    return _held(_clipped(optimizer, clip), l2_sp)


def spfb(
    learning_rate: optax.Schedule, *, damping: float = 0.01, averaging: float | None = None
) -> optax.GradientTransformation:
    """SPFB: steps by a bound on the curvature. Only for log-linear models, as `mlp(widths=())`.

    Args:
        learning_rate: step -> learning rate; for small batches it must fall.
        damping: damping added to the curvature, above 0; also the L2 penalty on every parameter.
        averaging: weight of each new batch in the curvature's moving average, in (0, 1]; None
            averages all batches equally.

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
    """SPFB with a low-rank plus diagonal curvature estimate, for models with more parameters.

    Args:
        learning_rate: step -> learning rate; for small batches it must fall.
        damping: damping added to the curvature, above 0; also the L2 penalty on every parameter.
        rank: rank of the curvature estimate, at most the number of parameters.
        averaging: weight of each new batch in the curvature's moving average, in (0, 1]; None
            averages all batches equally.

    Returns:
        The optimizer of one worker.
    """
    bounded = optimizers.lspfb(learning_rate, damping=damping, rank=rank, averaging=averaging)
    return optax.chain(optax.add_decayed_weights(damping), bounded)


def plain(
    loss: Callable[..., Any], *, has_aux: bool = False
) -> Callable[..., tuple[Any, optax.Params]]:
    """The ordinary gradient at the current parameters.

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
    """LPF-SGD with noise increasing on a cosine schedule: the paper's recipe for augmented data.

    Args:
        loss: `loss(params, batch, key)`.
        transition_steps: steps until the noise reaches its maximum, usually the length of the run.
        gamma: initial magnitude of the parameter noise.
        final_ratio: ratio of the final `gamma` to the initial one.
        num_samples: number of noise samples per step, M; it must divide the batch size.
        scale: how the noise scales with the parameters (see `jaxdist.flatness.deviation`): "std",
            "var", "std_norm" (by filter norm), "elementwise" (by parameter) or "isotropic".
        has_aux: whether the loss returns a pair of the loss and something else.
    """
    grows = flatness.cosine_increase_schedule(gamma, final_ratio, transition_steps)
    return flatness.lpf_value_and_grad(
        loss, gamma=grows, num_samples=num_samples, scale=scale, has_aux=has_aux
    )


def no_drop(
    steps_per_epoch: int, *, total_steps: int | None = None, axis: Axis | None = None
) -> optax.GradientTransformation:
    """No automatic learning rate drops; only the schedule applies.

    Args:
        steps_per_epoch: not used.
        total_steps: not used.
        axis: not used.
    """
    del steps_per_epoch, total_steps, axis
    return optax.identity()


def no_algorithm() -> None:
    """No federated learning: the workers train with the rule."""


def no_attack(axis: Axis, period: int) -> optax.GradientTransformation:
    """No attack: all workers are honest."""
    del axis, period
    return optax.identity()


def label_flip(axis: Axis, period: int, *, workers: int = 2) -> optax.GradientTransformation:
    """Label flipping: Byzantine workers train on label K - 1 - y instead of y, and sync as usual.

    Args:
        axis: not used.
        period: not used.
        workers: number of Byzantine workers; they have the highest indices.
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
    "muon": muon,
    "spfb": spfb,
    "lspfb": lspfb,
}
LOG_LINEAR = (spfb, lspfb)
"""Those that ask for the features of the batch."""
SCHEDULES: dict[str, Callable[..., optax.Schedule]] = {
    "constant": constant,
    "cosine": cosine,
    "drops": drops,
    "warmup_stable_decay": warmup_stable_decay,
}
