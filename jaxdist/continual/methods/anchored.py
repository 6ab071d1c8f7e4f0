"""Methods that hold parameters where earlier tasks left them, each as far as it mattered."""

from collections.abc import Callable
from typing import Any, Literal

import jax
import jax.numpy as jnp
import optax

from jaxdist.checks import check_between, check_choice, check_positive
from jaxdist.continual.importance import fisher, output_sensitivity
from jaxdist.continual.methods.base import End, Learner, Method
from jaxdist.continual.path_integral import consolidate, synaptic_intelligence
from jaxdist.continual.penalties import add_penalty, memory_of, merge, quadratic, with_memory

Labels = Literal["all", "sample", "pred", "true"]


def l2(*, strength: float = 0.003) -> Method:
    """All parameters alike are held: gradient + strength sum_t (theta - theta_t).

    Args:
        strength: at least 0.

    Example:
        >>> import optax
        >>> from jaxdist import continual, data, models
        >>> stream = continual.split(data.digits(), tasks=2, scenario="domain")
        >>> model = models.mlp(stream.x.shape[2:], stream.outputs, widths=())
        >>> method = l2(strength=0.5)
        >>> result = continual.learn(model, stream, method, optax.sgd(0.1), steps=100)
        >>> bool(result.R[0, -1].min() > 0.65)  # final accuracy on both tasks; plain SGD fails this
        True
        >>> l2(strength=-1.0)
        Traceback (most recent call last):
        ValueError: strength=-1.0: allowed are numbers in [0, inf]
    """
    ones = lambda learner, end: jax.tree.map(jnp.ones_like, learner.params)
    return _anchored(ones, strength)._replace(importance=None)  # it reads no examples


def ewc(*, strength: float = 30.0, labels: Labels = "all") -> Method:
    """Elastic weight consolidation: gradient + strength sum_t F_t (theta - theta_t).

    F_t is the diagonal Fisher information of task t; one W and A hold the sum over all tasks.

    Args:
        strength: lambda, at least 0.
        labels: of the Fisher information, as of `fisher`.

    Example:
        >>> import optax
        >>> from jaxdist import continual, data, models
        >>> stream = continual.split(data.digits(), tasks=2, scenario="domain")
        >>> model = models.mlp(stream.x.shape[2:], stream.outputs, widths=())
        >>> method = ewc(strength=10.0)
        >>> result = continual.learn(model, stream, method, optax.sgd(0.1), steps=100)
        >>> bool(result.R[0, -1].min() > 0.65)  # final accuracy on both tasks; plain SGD fails this
        True
        >>> ewc(labels="some")
        Traceback (most recent call last):
        ValueError: labels='some': allowed are 'all', 'sample', 'pred', 'true'

    Reference: Kirkpatrick et al. 2017, with the sum over tasks of Huszar 2018, from memory.
    """
    return _anchored(_fisher(labels), strength)


def online_ewc(*, strength: float = 30.0, decay: float = 1.0, labels: Labels = "all") -> Method:
    """Online EWC: gradient + strength W (theta - A), A the last task's parameters.

    W <- decay W + F_t

    Args:
        strength: lambda, at least 0.
        decay: gamma, what is left of the weights at the end of a task, in [0, 1].
        labels: of the Fisher information, as of `fisher`.

    Example:
        >>> import optax
        >>> from jaxdist import continual, data, models
        >>> stream = continual.split(data.digits(), tasks=2, scenario="domain")
        >>> model = models.mlp(stream.x.shape[2:], stream.outputs, widths=())
        >>> method = online_ewc(strength=10.0)
        >>> result = continual.learn(model, stream, method, optax.sgd(0.1), steps=100)
        >>> bool(result.R[0, -1].min() > 0.65)  # final accuracy on both tasks; plain SGD fails this
        True
        >>> online_ewc(decay=2.0)
        Traceback (most recent call last):
        ValueError: decay=2.0: allowed are numbers in [0, 1]

    Reference: Schwarz et al. 2018, from memory.
    """
    check_between("decay", decay, 0, 1)
    return _anchored(_fisher(labels), strength, decay=decay, move=True)


def mas(*, strength: float = 0.03) -> Method:
    """Memory aware synapses: gradient + strength sum_t Omega_t (theta - theta_t).

    Omega_t = mean_x |d ||f(x)||^2 / d theta|, of the active outputs; no labels are used.

    Args:
        strength: at least 0.

    Example:
        >>> import optax
        >>> from jaxdist import continual, data, models
        >>> stream = continual.split(data.digits(), tasks=2, scenario="domain")
        >>> model = models.mlp(stream.x.shape[2:], stream.outputs, widths=())
        >>> method = mas(strength=0.1)
        >>> result = continual.learn(model, stream, method, optax.sgd(0.1), steps=100)
        >>> bool(result.R[0, -1].min() > 0.65)  # final accuracy on both tasks; plain SGD fails this
        True
        >>> mas(strength=-1.0)
        Traceback (most recent call last):
        ValueError: strength=-1.0: allowed are numbers in [0, inf]

    Reference: Aljundi et al. 2018, from memory.
    """

    def sensitivity(learner, end):
        network = end.network
        active = network.masks[network.now][None]
        predict = lambda params, x: jnp.where(active, network.logits(params, x), 0)
        return output_sensitivity(predict, learner.params, end.data)

    return _anchored(sensitivity, strength)


def si(*, strength: float = 6.0, damping: float = 0.1) -> Method:
    """Synaptic intelligence: gradient + strength W (theta - A), W from the path of each parameter.

    Args:
        strength: at least 0; twice the paper's c.
        damping: xi, above 0.

    Example:
        >>> import optax
        >>> from jaxdist import continual, data, models
        >>> stream = continual.split(data.digits(), tasks=2, scenario="domain")
        >>> model = models.mlp(stream.x.shape[2:], stream.outputs, widths=())
        >>> method = si(strength=1.0)
        >>> result = continual.learn(model, stream, method, optax.sgd(0.1), steps=100)
        >>> bool(result.R[0, -1].min() > 0.65)  # final accuracy on both tasks; plain SGD fails this
        True
        >>> si(damping=0.0)
        Traceback (most recent call last):
        ValueError: damping=0.0: allowed are finite numbers above 0

    Reference: Zenke, Poole, Ganguli 2017, from memory.
    """
    check_between("strength", strength, 0, jnp.inf)
    check_positive("damping", damping)

    def finish(learner, end):
        del end
        state = consolidate(learner.opt_state, learner.params, damping=damping)
        return learner._replace(opt_state=state)

    return Method(
        chain=lambda optimizer, stream: synaptic_intelligence(optimizer, strength=strength),
        finish=finish,
    )


def _anchored(weight: Callable[[Learner, End], Any], strength: float, **merging: Any) -> Method:
    """The quadratic penalty, to which each task adds its weights."""
    link = add_penalty(quadratic(), strength=strength)

    def finish(learner, end):
        old = memory_of(learner.opt_state)
        new = weight(learner, end) if end.importance is None else end.importance
        memory = merge(old, new, learner.params, **merging)
        return learner._replace(opt_state=with_memory(learner.opt_state, memory))

    chain = lambda optimizer, stream: optax.chain(link, optimizer)
    return Method(chain=chain, finish=finish, importance=weight)


def _fisher(labels: Labels) -> Callable[[Learner, End], Any]:
    check_choice("labels", labels, ("all", "sample", "pred", "true"))

    def weight(learner, end):
        predict = lambda params, x: end.network(params, x, end.network.now)
        key = end.key if labels == "sample" else None
        return fisher(predict, learner.params, end.data, labels=labels, key=key)

    return weight
