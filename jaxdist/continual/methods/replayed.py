"""Methods that train on examples of earlier tasks as well."""

from typing import Any, NamedTuple

import jax
import jax.numpy as jnp

from jaxdist.checks import check_integer, check_least
from jaxdist.continual.buffers import Buffer, add, draw, empty
from jaxdist.continual.methods.base import Batch, Method, plain_loss
from jaxdist.continual.stream import Stream


class Answered(NamedTuple):
    """Examples, and the logits that the model had for them when they came, `[B, K]`."""

    examples: Batch
    logits: jax.Array


def er(*, capacity: int = 500, memory_batch: int = 32) -> Method:
    """Experience replay: the mean of the losses on the batch and on examples from a buffer.

    l = 1/2 (l(B) + l(M)),  M drawn from a reservoir of all that came

    Args:
        capacity: examples in the buffer, from 1.
        memory_batch: examples drawn in each step, from 1.

    Example:
        >>> import optax
        >>> from jaxdist import continual, data, models
        >>> stream = continual.split(data.digits(), tasks=2, scenario="class")
        >>> model = models.mlp(stream.x.shape[2:], stream.outputs, widths=())
        >>> method = er(capacity=500)
        >>> result = continual.learn(model, stream, method, optax.sgd(0.1), steps=100)
        >>> bool(result.R[0, -1].min() > 0.5)  # final accuracy on both tasks; plain SGD fails this
        True
        >>> er(capacity=0)
        Traceback (most recent call last):
        ValueError: capacity=0: allowed are integers from 1

    Reference: Chaudhry et al. 2019 (tiny episodic memories), from memory.
    """
    _check(capacity, memory_batch)

    def objective(network, params, memory, batch, key):
        old = draw(memory, memory_batch, _apart(key, 0))
        share = jnp.where(memory.seen > 0, 0.5, 0)
        here = plain_loss(network, params, None, batch, key)
        return (1 - share) * here + share * plain_loss(network, params, None, old, _apart(key, 1))

    return Method(
        init=lambda params, stream: reservoir(capacity, stream), objective=objective, observe=keep
    )


def derpp(
    *, capacity: int = 500, memory_batch: int = 32, alpha: float = 0.5, beta: float = 0.5
) -> Method:
    """Dark experience replay ++: what is remembered is learned, and answered as it was.

    l = l(B) + alpha mean (z(M) - z_then)^2 + beta l(M'),  M and M' drawn from a reservoir

    The squares are of active outputs, their mean over all K. z_then is taken in evaluation mode,
    so that no dropout noise is stored as a target; that choice is ours.

    Args:
        capacity: examples in the buffer, from 1.
        memory_batch: examples in each of the two draws, from 1.
        alpha: of the logits, at least 0.
        beta: of the labels, at least 0.

    Example:
        >>> import optax
        >>> from jaxdist import continual, data, models
        >>> stream = continual.split(data.digits(), tasks=2, scenario="class")
        >>> model = models.mlp(stream.x.shape[2:], stream.outputs, widths=())
        >>> method = derpp(capacity=500)
        >>> result = continual.learn(model, stream, method, optax.sgd(0.1), steps=100)
        >>> bool(result.R[0, -1].min() > 0.5)  # final accuracy on both tasks; plain SGD fails this
        True
        >>> derpp(alpha=-1.0)
        Traceback (most recent call last):
        ValueError: alpha=-1.0: allowed are finite numbers from 0

    Reference: Buzzega et al. 2020, from memory.
    """
    _check(capacity, memory_batch)
    check_least("alpha", alpha)
    check_least("beta", beta)

    def init(params, stream):
        del params
        example = _example(stream)
        outputs: Any = jax.ShapeDtypeStruct((stream.outputs,), jnp.float32)
        return empty(capacity, Answered(example, outputs))

    def objective(network, params, memory, batch, key):
        old, then = draw(memory, memory_batch, _apart(key, 0))
        others, _ = draw(memory, memory_batch, _apart(key, 1))
        now = network.logits(params, old.x, _apart(key, 2))
        apart = jnp.where(network.masks[old.task], jnp.square(now - then), 0).mean()
        again = plain_loss(network, params, None, others, _apart(key, 3))
        kept = jnp.where(memory.seen > 0, alpha * apart + beta * again, 0)
        return plain_loss(network, params, None, batch, key) + kept

    def observe(network, params, memory, batch, key):
        logits = network.logits(params, batch.x)
        return add(memory, Answered(batch, logits), _apart(key, 4))

    return Method(init=init, objective=objective, observe=observe)


def reservoir(capacity: int, stream: Stream) -> Buffer:
    """An empty buffer for examples of a stream."""
    return empty(capacity, _example(stream))


def keep(network, params, memory, batch, key) -> Buffer:
    """Takes the batch into the buffer."""
    del network, params
    return add(memory, batch, _apart(key, 4))


def _example(stream: Stream) -> Batch:
    """The description of one example."""
    of: Any = lambda values: jax.ShapeDtypeStruct(values.shape[2:], values.dtype)
    return Batch(of(stream.x), of(stream.y), of(stream.task))


def _apart(key: jax.Array, number: int) -> jax.Array:
    return jax.random.fold_in(key, number)


def _check(capacity: int, memory_batch: int) -> None:
    check_integer("capacity", capacity, 1)
    check_integer("memory_batch", memory_batch, 1)
