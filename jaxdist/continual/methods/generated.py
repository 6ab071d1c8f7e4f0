"""Methods that train on what a generator has learned of earlier tasks, and keep no examples."""

from collections.abc import Callable
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import optax
from jax import lax

from jaxdist.checks import check_integer
from jaxdist.continual.generative import Generator, autoencoder
from jaxdist.continual.methods.base import INACTIVE, Method
from jaxdist.losses import cross_entropy
from jaxdist.trees import choose

BATCH = 64
"""Examples in each step of a generator."""


class Scholar(NamedTuple):
    """What is left of the earlier tasks.

    Attributes:
        generator: the parameters of what generates their examples.
        params: of the model that says what they are.
        active: its outputs for each of these tasks `[T, K]`, none for tasks to come.
    """

    generator: Any
    params: Any
    active: jax.Array


class _Level(NamedTuple):
    """Where in the network examples are generated.

    Attributes:
        generator: `generator(x, inputs) -> Generator`, for x `[n, ...]` and `Network.inputs`.
        inside: `inside(network, params, x, key) -> h`, what is generated.
        outside: `outside(network, params, h, key) -> logits`.
    """

    generator: Callable[..., Generator]
    inside: Callable[..., jax.Array]
    outside: Callable[..., jax.Array]


def dgr(*, memory_batch: int = 32, latent: int = 20, steps: int = 1000) -> Method:
    """Deep generative replay: a generator draws inputs, and the last task's model labels them.

    l = 1/t l(B) + (1 - 1/t) l(x~, y~),  x~ drawn,  y~ = argmax z'(x~),  in the t-th task

    When a task has ended, a new generator, a variational autoencoder, learns from its examples and
    from what the last one draws, weighted alike. Where tasks have outputs of their own, x~ has a
    label of each earlier one, and l(x~, y~) is the mean.

    Args:
        memory_batch: inputs drawn in each step, from 1.
        latent: of the generator, from 1.
        steps: of Adam for each generator, with 64 examples each, from 1.

    Example:
        >>> import optax
        >>> from jaxdist import continual, data, models
        >>> stream = continual.split(data.digits(), tasks=2, scenario="class")
        >>> model = models.mlp(stream.x.shape[2:], stream.outputs, widths=())
        >>> method = dgr(steps=100)
        >>> result = continual.learn(model, stream, method, optax.sgd(0.1), steps=100)
        >>> bool(result.R[0, -1].min() > 0.5)  # final accuracy on both tasks; plain SGD fails this
        True
        >>> dgr(steps=0)
        Traceback (most recent call last):
        ValueError: steps=0: allowed are integers from 1

    Reference: Shin et al. 2017 (arXiv 1705.08690), from memory; the weights as read in the code of
        latent generative replay's authors.
    """

    def inside(network, params, x, key):
        del network, params, key
        return x

    def outside(network, params, h, key):
        return network.logits(params, h, key)

    def generator(x, inputs):
        return autoencoder(x.shape[1:], latent=latent, **inputs or {"pixels": x.dtype == jnp.uint8})

    return _replay(_Level(generator, inside, outside), memory_batch, latent, steps)


def lgr(
    *, features: int = 100, memory_batch: int = 32, latent: int = 20, steps: int = 1000
) -> Method:
    """Latent generative replay: as `dgr`, with what the last layer takes in place of inputs.

    l = 1/t l(B) + (1 - 1/t) l(h~, y~),  h~ drawn,  y~ = argmax W' h~

    The layers below the last one learn in the first task alone; optimizers with weight decay still
    shrink them.

    Args:
        features: numbers that the last layer takes for an example.
        memory_batch: features drawn in each step, from 1.
        latent: of the generator, from 1.
        steps: of Adam for each generator, with 64 examples each, from 1.

    Example:
        >>> import optax
        >>> from jaxdist import continual, data, models
        >>> stream = continual.split(data.digits(), tasks=2, scenario="class")
        >>> model = models.mlp(stream.x.shape[2:], stream.outputs, widths=(16,))
        >>> method = lgr(features=16, steps=100)
        >>> result = continual.learn(model, stream, method, optax.sgd(0.1), steps=100)
        >>> bool(result.R[0, -1].min() > 0.5)  # final accuracy on both tasks; plain SGD fails this
        True
        >>> lgr(features=0)
        Traceback (most recent call last):
        ValueError: features=0: allowed are integers from 1

    Reference: latent generative replay, FG 2023, read in the authors' code; there the lower layers
        come from another data set, so that they learn in the first task is ours.
    """
    check_integer("features", features, 1)

    def inside(network, params, x, key):
        below = choose(network.now == 0, params, lax.stop_gradient(params))
        h = network.below(below, x, key)
        if h.shape[1:] != (features,):
            raise ValueError(f"features={features}: allowed is {list(h.shape[1:])}, the model's")
        return h

    def outside(network, params, h, key):
        return network.last(params, h, key)

    def generator(x, inputs):
        del x, inputs
        return autoencoder((features,), latent=latent, pixels=False)

    return _replay(_Level(generator, inside, outside), memory_batch, latent, steps)


def _replay(level: _Level, memory_batch: int, latent: int, steps: int) -> Method:
    check_integer("memory_batch", memory_batch, 1)
    check_integer("latent", latent, 1)
    check_integer("steps", steps, 1)

    def init(params, stream):
        made = jax.eval_shape(level.generator(stream.x[0], None).init, jax.random.key(0))
        empty = jax.tree.map(lambda leaf: jnp.zeros(leaf.shape, leaf.dtype), made)
        return Scholar(empty, params, jnp.zeros(stream.masks.shape[1:], bool))

    def objective(network, params, memory, batch, key):
        keys = jax.random.split(key, 4)
        logits = lambda params, h, key: level.outside(network, params, h, key)
        z = logits(params, level.inside(network, params, batch.x, keys[0]), keys[1])
        here = cross_entropy(jnp.where(network.masks[batch.task], z, INACTIVE), batch.y)
        h = level.generator(batch.x, network.inputs).draw(memory.generator, memory_batch, keys[2])
        new, old = logits(params, h, keys[3]), logits(memory.params, h, None)

        def of_task(known, active):
            labels = jnp.where(known[None], old, INACTIVE).argmax(-1)
            return cross_entropy(jnp.where(active[None], new, INACTIVE), labels)

        earlier = jnp.arange(len(network.masks)) < network.now
        losses = jax.vmap(of_task)(memory.active, network.masks)
        there = jnp.where(earlier, losses, 0).sum() / jnp.maximum(network.now, 1)
        return (here + network.now * there) / (network.now + 1)

    def finish(learner, end):
        (x, _, size), network, memory = end.data, end.network, learner.memory
        generator, adam = level.generator(x, network.inputs), optax.adam(1e-3)

        def loss(new, key):
            keys = jax.random.split(key, 5)
            rows = jax.random.randint(keys[0], (BATCH,), 0, size)
            h = level.inside(network, learner.params, x[rows], None)
            again = generator.draw(memory.generator, BATCH, keys[2])
            here, there = (generator.loss(new, *of) for of in ((h, keys[3]), (again, keys[4])))
            return (here + network.now * there) / (network.now + 1)

        def step(carry, key):
            new, state = carry
            updates, state = adam.update(jax.grad(loss)(new, key), state)
            return (optax.apply_updates(new, updates), state), None

        first, key = jax.random.split(end.key)
        start = generator.init(first)
        (new, _), _ = lax.scan(step, (start, adam.init(start)), jax.random.split(key, steps))
        ended = jnp.arange(len(network.masks))[:, None] <= network.now
        return learner._replace(memory=Scholar(new, learner.params, network.masks & ended))

    return Method(init=init, objective=objective, finish=finish)
