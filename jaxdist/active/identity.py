"""What identifies the data, the model and the optimizer of an active-learning run."""

import functools
from typing import Any

import jax
import numpy as np

from jaxdist.active.learner import Learner
from jaxdist.continual import fingerprints
from jaxdist.tasks import Task

_EXAMPLES = 4
"""Examples that the model is probed with."""
_BLOCKS = 64
"""Numbers that are kept of the optimizer's steps."""


def describe(learner: Learner, train: Any, test: Any, known: np.ndarray) -> fingerprints.Identity:
    """The identity of a run, for `fingerprints.differences`.

    Args:
        learner: the task and the optimizer.
        train: all examples of the pool.
        test: all test examples.
        known: which examples of the pool are in distribution, `[N]` bool.
    """
    shapes, _ = jax.eval_shape(learner.task.init, jax.random.key(0))
    rng = np.random.RandomState(0)
    params, gradient = (fingerprints.drawn(shapes, rng) for _ in range(2))
    rows = np.resize(np.flatnonzero(known), _EXAMPLES)
    batch = jax.tree.map(lambda x: np.asarray(x)[rows], train)
    model = fingerprints.probed(_probe, learner.task, params, batch)
    if model["half"]["test metric"]:  # rounding may change a prediction, and so an accuracy
        del model["probes"]["test metric"]
    optimizer = fingerprints.of_optimizer(learner.tx, params, gradient, learner.steps)
    starts = np.arange(0, learner.steps, -(-learner.steps // _BLOCKS))
    for name, lengths in optimizer["probes"].items():
        optimizer["probes"][name] = np.add.reduceat(np.asarray(lengths, float), starts)
    size = {"arguments": {"parameters": sum(x.size for x in jax.tree.leaves(params))}}
    return fingerprints.combined(size, fingerprints.of_data((train, test)), model, optimizer)


@functools.partial(jax.jit, static_argnums=0)
def _probe(task: Task, params: Any, batch: Any) -> dict[str, jax.Array]:
    key = jax.random.key(0)
    initial, state = task.init(key)
    augmented = batch if task.augment is None else task.augment(batch, key)
    found = {
        "model in training": task.loss(params, state, augmented, key)[0],
        "test metric": task.measure(params, state, batch),
    }
    if task.predict is not None:
        found["model"] = task.predict(params, state, batch)
    sampled = {name: fingerprints.sampled(x) for name, x in found.items()}
    return sampled | fingerprints.initialisation(initial)
