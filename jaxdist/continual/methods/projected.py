"""Methods that keep the gradient from going against those of earlier tasks."""

import jax
import jax.numpy as jnp
import optax

from jaxdist.checks import check_integer
from jaxdist.continual import projection
from jaxdist.continual.buffers import draw
from jaxdist.continual.methods.base import Method
from jaxdist.continual.methods.replayed import keep, reservoir


def agem(*, capacity: int = 500, memory_batch: int = 64) -> Method:
    """A-GEM: the gradient does not go against that on random examples of earlier tasks.

    The link is `projection.agem`; r is the gradient of the mean loss of those examples, of a draw
    from a reservoir, that are of earlier tasks.

    Args:
        capacity: examples in the buffer, from 1.
        memory_batch: examples drawn in each step, from 1.

    Example:
        >>> import optax
        >>> from jaxdist import continual, data, models
        >>> stream = continual.split(data.digits(), tasks=2, scenario="class")
        >>> model = models.mlp(stream.x.shape[2:], stream.outputs, widths=())
        >>> method = agem(capacity=500)
        >>> result = continual.learn(model, stream, method, optax.sgd(0.1), steps=100)
        >>> bool(result.R[0, -1].min() > 0.5)  # final accuracy on both tasks; plain SGD fails this
        True
        >>> agem(memory_batch=0)
        Traceback (most recent call last):
        ValueError: memory_batch=0: allowed are integers from 1

    Reference: Chaudhry et al. 2019, from memory.
    """
    earlier = lambda network, old: (old.task < network.now)[None]
    lost = _losses(memory_batch, earlier)

    def extra(network, params, memory, batch, key):
        del batch
        of = lambda params: lost(network, params, memory, key)[0]
        return {"ref_grad": jax.grad(of)(params)}

    return _projected(projection.agem(), capacity, extra)


def gem(*, capacity: int = 500, memory_batch: int = 64, margin: float = 0.0) -> Method:
    """GEM: the gradient does not go against that of any earlier task.

    The link is `projection.gem`; row t of M is the gradient of the mean loss of those examples, of
    a draw from a reservoir, that are of the earlier task t.

    Args:
        capacity: examples in the buffer, from 1.
        memory_batch: examples drawn in each step, from 1.
        margin: at least 0.

    Example:
        >>> import optax
        >>> from jaxdist import continual, data, models
        >>> stream = continual.split(data.digits(), tasks=2, scenario="class")
        >>> model = models.mlp(stream.x.shape[2:], stream.outputs, widths=())
        >>> method = gem(capacity=500)
        >>> result = continual.learn(model, stream, method, optax.sgd(0.1), steps=100)
        >>> bool(result.R[0, -1].min() > 0.5)  # final accuracy on both tasks; plain SGD fails this
        True
        >>> gem(margin=-1.0)
        Traceback (most recent call last):
        ValueError: margin=-1.0: allowed are numbers in [0, inf]

    Reference: Lopez-Paz and Ranzato 2017, from memory; they use the whole memory in each step.
    """

    def of_each(network, old):
        tasks = jnp.arange(len(network.masks))[:, None]
        return (old.task[None] == tasks) & (tasks < network.now)

    lost = _losses(memory_batch, of_each)

    def extra(network, params, memory, batch, key):
        del batch
        return {"ref_grads": jax.jacrev(lambda params: lost(network, params, memory, key))(params)}

    return _projected(projection.gem(margin=margin), capacity, extra)


def _losses(memory_batch, groups):
    """The mean loss of each group of a draw, `[m]`; `groups(network, old)` are `[m, B]` bool."""
    check_integer("memory_batch", memory_batch, 1)

    def lost(network, params, memory, key):
        key, own = jax.random.split(key)
        old = draw(memory, memory_batch, key)
        logits = network(params, old.x, old.task, own)
        losses = optax.softmax_cross_entropy_with_integer_labels(logits, old.y)
        group = groups(network, old).astype(losses.dtype)
        return (group * losses[None]).sum(1) / jnp.maximum(group.sum(1), 1)

    return lost


def _projected(link, capacity, extra) -> Method:
    check_integer("capacity", capacity, 1)
    return Method(
        init=lambda params, stream: reservoir(capacity, stream),
        chain=lambda optimizer, stream: optax.chain(link, optimizer),
        extra=extra,
        observe=keep,
    )
