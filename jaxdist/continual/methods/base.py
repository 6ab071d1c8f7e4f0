"""What a method of continual learning is: pure functions of one learner."""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import optax

from jaxdist.continual.stream import Stream
from jaxdist.losses import cross_entropy

Params = optax.Params
INACTIVE = -1e9
"""The logit of an output that is not active: its probability and its gradient are 0."""


class Batch(NamedTuple):
    """Examples of the task that is trained.

    Attributes:
        x: inputs `[B, ...]`.
        y: classes `[B]`.
        task: of which task each is, `[B]`: one for all, unless tasks are trained jointly.
    """

    x: jax.Array
    y: jax.Array
    task: jax.Array


class Learner(NamedTuple):
    """All that there is of one seed between two steps.

    Attributes:
        params: of the model.
        opt_state: of the optimizer; penalties keep their memory in it.
        memory: whatever else the method keeps, as examples.
    """

    params: Params
    opt_state: optax.OptState
    memory: Any


class Network(NamedTuple):
    """The model while a task is trained: `network(params, x, task, key) -> logits [B, K]`.

    Outputs that are not active for an example of its task have the logit -1e9. Without a key the
    model is in evaluation mode.

    Attributes:
        logits: `logits(params, x, key=None)`, with all outputs.
        masks: for an example of each task, its active outputs `[T, K]`.
        now: the task that is trained.
        below: `below(params, x, key)`, what the model's last layer takes; key None for evaluation.
        last: `last(params, h, key) -> logits`, of that layer.
        inputs: the range of the inputs, as the options `pixels`, `scale`, `mean` and `std` of
            `generative.autoencoder`; None if it is unknown.
    """

    logits: Callable[..., jax.Array]
    masks: jax.Array
    now: jax.Array
    below: Callable[..., jax.Array] | None = None
    last: Callable[..., jax.Array] | None = None
    inputs: Mapping[str, Any] | None = None

    def __call__(
        self, params: Params, x: jax.Array, task: jax.Array, key: jax.Array | None = None
    ) -> jax.Array:
        """The logits of examples of these tasks, `[B]` or one for all."""
        active = self.masks[jnp.broadcast_to(task, len(x))]
        return jnp.where(active, self.logits(params, x, key), INACTIVE)


class End(NamedTuple):
    """What there is at the end of a task, besides the learner.

    Attributes:
        network: the model.
        data: the task's training examples (x, y, size), as `importance.fisher` takes them.
        key: of what is random.
        steps_per_epoch: of the smallest task.
        train: `train(learner, weights, key) -> (learner, means)`, N further steps with the same
            optimizer; weights are `[N, m]`, and the means, `[m, ...]`, are the sums over the steps
            of the parameters after each, times its weights.
        gradient: `gradient(params, key)`, that of the loss on a random batch.
        importance: `Method.importance` of the whole task, if the caller has computed it already.
    """

    network: Network
    data: tuple[jax.Array, jax.Array, jax.Array]
    key: jax.Array
    steps_per_epoch: int
    train: Callable[[Learner, jax.Array, jax.Array], tuple[Learner, Params]]
    gradient: Callable[[Params, jax.Array], Params]
    importance: Params | None = None


def plain_loss(
    network: Network, params: Params, memory: Any, batch: Batch, key: jax.Array
) -> jax.Array:
    """The mean cross-entropy of the batch."""
    del memory
    return cross_entropy(network(params, batch.x, batch.task, key), batch.y)


class Method(NamedTuple):
    """A method of continual learning; the defaults are plain training, task after task.

    The three functions of a step get the parameters before it, and the same key.

    Attributes:
        init: `init(params, stream) -> memory`, of shapes that never change.
        stream: `stream(stream) -> stream`, what is trained on instead.
        chain: `chain(optimizer, stream) -> transformation`.
        objective: `objective(network, params, memory, batch, key) -> scalar`.
        extra: `extra(network, params, memory, batch, key) -> dict`, arguments of `tx.update`.
        observe: `observe(network, params, memory, batch, key) -> memory`, at each step.
        finish: `finish(learner, end) -> learner`, after each task that another one follows.
        importance: `importance(learner, end)`, the mean over `end.data` that `finish` needs, so
            that a staged run can compute it batch by batch; None if it needs none.
    """

    init: Callable[[Params, Stream], Any] = lambda params, stream: ()
    stream: Callable[[Stream], Stream] = lambda stream: stream
    chain: Callable[[optax.GradientTransformation, Stream], optax.GradientTransformation] = (
        lambda optimizer, stream: optimizer
    )
    objective: Callable[..., jax.Array] = plain_loss
    extra: Callable[..., dict[str, Any]] = lambda network, params, memory, batch, key: {}
    observe: Callable[..., Any] = lambda network, params, memory, batch, key: memory
    finish: Callable[[Learner, End], Learner] = lambda learner, end: learner
    importance: Callable[[Learner, End], Params] | None = None
