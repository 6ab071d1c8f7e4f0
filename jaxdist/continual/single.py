"""What happens to one learner: the functions that `program` compiles for all of them."""

import math
from typing import TYPE_CHECKING, NamedTuple

import jax
import jax.numpy as jnp
import optax
from jax import lax

from jaxdist.continual.methods import Batch, End, Learner, Method, Network
from jaxdist.continual.methods.base import plain_loss
from jaxdist.continual.penalties import restart, stiffness
from jaxdist.data import normalize
from jaxdist.trees import choose, wide

if TYPE_CHECKING:  # penalties do without Flax
    from jaxdist.models import Model


class Trained(NamedTuple):
    """What became of a learner in one task, or of S of them; NaN in parts that were not trained.

    Attributes:
        accuracy: on each task's test part, after each of E equal parts of the steps, `[E, T]`.
        losses: of each step, `[E, steps / E]`.
        stiffness: of the penalty, as of `penalties.stiffness`.
    """

    accuracy: jax.Array
    losses: jax.Array
    stiffness: jax.Array


class Single(NamedTuple):
    """A method with a model, and how it is trained; the functions are of one seed's key."""

    model: "Model"
    method: Method
    tx: optax.GradientTransformationExtraArgs
    steps: int
    batch_size: int
    evaluations: int
    per_epoch: int  # steps, of the smallest task
    pixels: bool | None = None  # see `stream.has_pixels`; None if it is unknown

    def begin(self, key, stream):
        params, _ = self.model.init(key)
        memory = self.method.init(params, stream)
        network = self.network(stream, 0)
        known = jax.vmap(lambda mask, y: mask[y[0]])(stream.masks[0], stream.test_y)
        start = jnp.where(known, _accuracy(network, params, stream), jnp.nan)
        return Learner(params, self.tx.init(params), memory), start

    def train(self, key, learner, task, stream, start, stop):
        network, (key, _) = self.network(stream, task), _keys(key, task)
        fresh = restart(self.tx, learner.opt_state, learner.params)
        learner = learner._replace(opt_state=choose(start == 0, fresh, learner.opt_state))
        step = self.stepping(network, stream, self.steps, key)
        each = self.steps // self.evaluations

        def part(number, carry):
            learner, (accuracy, losses) = carry
            learner, lost = lax.scan(step, learner, number * each + jnp.arange(each))
            known = _accuracy(network, learner.params, stream)
            return learner, (accuracy.at[number].set(known), losses.at[number].set(lost))

        unknown = tuple(jnp.full((self.evaluations, n), jnp.nan) for n in (stream.tasks, each))
        stiff = stiffness(self.tx, learner.opt_state)
        learner, (accuracy, losses) = lax.fori_loop(start, stop, part, (learner, unknown))
        return learner, Trained(accuracy, losses, stiff)

    def finish(self, key, learner, task, stream):
        network, (_, key) = self.network(stream, task), _keys(key, task)
        data = stream.x[task], stream.y[task], stream.sizes[task]

        def train(learner, weights, key):
            step = self.stepping(network, stream, len(weights), key)

            def one(carry, now):
                (learner, means), (number, weight) = carry, now
                learner, _ = step(learner, number)
                add = lambda m, p: m + jnp.tensordot(weight, p.astype(m.dtype), 0)
                return (learner, jax.tree.map(add, means, learner.params)), None

            zeros = lambda p: jnp.zeros((weights.shape[1], *p.shape), p.dtype)
            start = learner, jax.tree.map(zeros, wide(learner.params))
            return lax.scan(one, start, (jnp.arange(len(weights)), weights))[0]

        def gradient(params, key):
            rows = jax.random.randint(key, (self.batch_size,), 0, data[2])
            batch = Batch(data[0][rows], data[1][rows], jnp.full(self.batch_size, task))
            return jax.grad(lambda p: plain_loss(network, p, None, batch, key))(params)

        end = End(network, data, key, self.per_epoch, train, gradient)
        return self.method.finish(learner, end)

    def stepping(self, network, stream, steps, key):
        """`step(learner, number) -> (learner, loss)`, for so many steps on the network's task."""
        orders, key = jax.random.split(key)
        draw = self.batches(orders, network.now, stream, math.ceil(steps / self.per_epoch))

        def step(learner, number):
            batch, (params, state, memory) = draw(number), learner
            now = memory, batch, jax.random.fold_in(key, number)
            of = lambda params: self.method.objective(network, params, *now)
            loss, grads = jax.value_and_grad(of)(params)
            extra = self.method.extra(network, params, *now)
            updates, state = self.tx.update(grads, state, params, value=loss, grad=grads, **extra)
            memory = self.method.observe(network, params, *now)
            return Learner(optax.apply_updates(params, updates), state, memory), loss

        return step

    def network(self, stream, task):
        normalisation = {"mean": stream.mean, "std": stream.std, "scale": stream.scale}

        def logits(params, x, key=None):
            x = normalize(x, **normalisation)
            return self.model.apply(params, {}, x, key is not None, key)[0]

        def layers(params, key):
            if self.model.chain is None:
                raise ValueError("the model has no `chain`: allowed here are those with layers")
            return [*self.model.chain(params, {}, key).values()]

        def below(params, x, key):
            h = normalize(x, **normalisation)
            if key is None and self.model.features is not None:
                return self.model.features(params, {}, h)
            for layer in layers(params, key)[:-1]:
                h = layer(h)
            return h

        last = lambda params, h, key: layers(params, key)[-1](h)
        inputs = None if self.pixels is None else normalisation | {"pixels": self.pixels}
        return Network(logits, stream.masks[task], jnp.int32(task), below, last, inputs)

    def batches(self, key, task, stream, epochs):
        """`draw(step) -> Batch`: the examples in a new order in each epoch, sorted here once."""
        examples = Batch(stream.x[task], stream.y[task], stream.task[task])
        size, rows = stream.sizes[task], examples.y.shape[0]
        lots = jax.random.uniform(key, (epochs, rows))
        orders = jnp.where(jnp.arange(rows)[None] < size, lots, 2).argsort(-1)  # padding is last
        each = size // self.batch_size

        def draw(step):
            at = step // each, step % each * self.batch_size
            chosen = lax.dynamic_slice(orders, at, (1, self.batch_size))[0]
            return jax.tree.map(lambda values: values[chosen], examples)

        return draw


def _keys(key, task):
    """Of a task's steps, and of its end."""
    return jax.random.split(jax.random.fold_in(key, task))


def _accuracy(network, params, stream):
    """On the test part of each task, `[T]`; NaN where a logit is NaN or +inf."""

    def one(part):
        x, y, size, task = part
        logits, real = network(params, x, task), jnp.arange(len(y)) < size
        broken = (jnp.isnan(logits) | jnp.isposinf(logits)).any(-1)
        accuracy = ((logits.argmax(-1) == y) & real).sum() / size
        return jnp.where((broken & real).any(), jnp.nan, accuracy)

    tests = stream.test_x, stream.test_y, stream.test_sizes, jnp.arange(len(stream.test_y))
    return lax.map(one, tests)
