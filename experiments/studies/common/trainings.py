"""Whole trainings as programs, which runs of all rates and seeds share."""

import dataclasses
from collections.abc import Callable
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
import optax
from jax import lax

from jaxdist import collectives, rules
from jaxdist.config import Config
from jaxdist.config.optimizers import by_step
from jaxdist.tasks import Task
from jaxdist.training import Run
from jaxdist.training.step import worker_step
from jaxdist.training.ways import EveryStep
from jaxdist.trees import vary


class Learned(NamedTuple):
    """What the workers have at P points of a training, as arrays `[W, P, ...]`.

    Attributes:
        models: parameters and other variables.
        metrics: what the rule reports of its last sync.
    """

    models: Any
    metrics: dict[str, jax.Array]


Learn = Callable[..., Learned]
"""`learn(run, rate, change=None)`; `change` makes other batches of the examples `[W, steps, B]`."""


def make_learn(run: Run, config: Config, points: int = 10) -> Learn:
    """Compiles the training of a configuration.

    Args:
        run: what is made of it; its task and its workers are those of all runs.
        config: the configuration.
        points: P, equal parts of a training, at whose ends the models are kept.

    Returns:
        The training, for a run of any seed and any learning rate.

    Raises:
        ValueError: for a run that does not advance step by step, or whose workers send lies.
    """
    if not isinstance(run.way, EveryStep) or config.attack.factory not in ("none", "label_flip"):
        raise ValueError(
            f"way={run.way}, attack={config.attack.factory!r}: allowed are EveryStep() and 'none' "
            f"or 'label_flip'; experiments.sweep trains all others"
        )
    axis, steps = run.workers.axis, run.steps // points * points
    per_epoch = run.sampler.steps_per_epoch

    def one_worker(shared, rows):
        rate, key, examples = shared
        rates = by_step(config.schedule(rate, steps))
        drop = config.drop(per_epoch, total_steps=steps, axis=axis)
        optimizer = optax.chain(config.optimizer(1.0), rates, drop)
        tx = rules.compose(optimizer, run.rule, axis, **config.rule.options())
        step, me = worker_step(dataclasses.replace(run, tx=tx)), collectives.index(axis)

        def take(rows):
            return jax.tree.map(lambda x: x[rows], examples)

        def advance(carry, rows):
            t, own = carry
            batch, *probe = map(take, rows)
            own, _ = step(t, key, me, own, batch, *probe or [None])
            return (t + 1, own), None

        def part(carry, rows):
            carry, _ = lax.scan(advance, carry, rows)
            return carry, Learned(carry[1][:2], rules.metrics(carry[1][2]))

        first, key = jax.random.split(key)
        params, state = run.task.init(first)
        own = vary((params, state, tx.init(params), jnp.int32(0)), rows)
        _, learned = lax.scan(part, (jnp.int32(0), own), rows)
        return (), learned

    program = run.workers.spmd(one_worker)

    def learn(run: Run, rate: float, change: Callable | None = None) -> Learned:
        num, period = run.workers.num, run.probe_period
        drawn = lambda of, at: np.array([[of.indices(w, t) for t in at] for w in range(num)])
        batches = drawn(run.sampler, range(steps))
        rows = [change(batches) if change else batches]
        if period is not None:  # each step has the probe of the next sync, which looks at it
            syncs = range(period - 1, steps + period, period)
            rows.append(drawn(run.probe_sampler, syncs).repeat(period, 1)[:, :steps])
        rows = np.stack(rows, 2)
        examples = run.dataset.train[np.arange(len(run.dataset.train))]
        shared = jnp.float32(rate), jax.random.key(run.seed), examples
        return program(shared, rows.reshape(num, points, -1, *rows.shape[2:]))[1]

    return learn


def make_judge(task: Task) -> Callable[[Any, Any], tuple[jax.Array, jax.Array]]:
    """Compiles the test.

    Returns:
        `judge(models, examples)`: the accuracy of the workers' mean at each point, `[P]`, and
        that of each worker, `[W, P]`.
    """

    @jax.jit
    def judge(models, examples):
        accuracy = lambda model: task.measure(*model, examples)["accuracy"].mean()
        means = jax.tree.map(lambda x: x.mean(0), models)
        return lax.map(accuracy, means), lax.map(lambda own: lax.map(accuracy, own), models)

    return judge
