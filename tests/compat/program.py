"""Programs written for 0.1.0. `snapshot.py` runs them under that release and keeps the numbers.

Do not update them: the old names are what is being tested.
"""

import dataclasses
import tempfile
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
import optax

X = np.random.default_rng(0).normal(size=(4, 6)).astype(np.float32)


class RingState(NamedTuple):
    count: jax.Array
    metrics: dict[str, Any]


def own_rule() -> list[float]:
    """The rule of the notebook 02_write_your_own_rule."""
    from jaxdist import collectives
    from jaxdist.rules import base

    period, strength = 2, 0.7
    base.check_period("period", period)
    base.check_between("strength", strength, 0, 1)

    def sync(x, state, extra):
        me = np.arange(collectives.size("w"))
        left, right = (collectives.permute(x, "w", np.roll(me, shift)) for shift in (1, -1))
        target = jax.tree.map(lambda a, b: (a + b) / 2, left, right)
        state = state._replace(metrics={"apart": base.distance(x, target)})
        return base.pull(x, target, strength), state

    init = lambda params: RingState(base.counter(), {"apart": jnp.float32(0)})
    tx = optax.chain(optax.sgd(0.1), base.rule(init, (base.every(period), sync)))

    def steps(x):
        state = tx.init(x)
        for t in range(2):
            updates, state = tx.update(x - 1, state, x, step=t)
            x = collectives.when(lambda t: t == 1, t, jnp.negative, jnp.positive, x + updates)
        return x

    return _on_workers(steps)


def own_aggregate() -> list[float]:
    """An aggregate that combines one array, calls a built-in one, and takes a norm."""
    from jaxdist import robust
    from jaxdist.robust.base import aggregate

    def combine(rows, good, total):
        middle = robust.median().combine(rows, good, total)
        shares = good / total(jnp.square(rows - middle[None]).sum(1))
        return shares @ rows / shares.sum()

    return _on_workers(lambda x: aggregate(robust.Aggregate("own", combine), x, "w")[0])


def compressed_means() -> list[float]:
    """Two compressed means without a reference, as a rule of one's own would take them."""
    from jaxdist.compression.exchange import Means

    from jaxdist import trees

    means = Means("w", "top_k(fraction=0.5)", reference=False)

    def twice(x):
        first, *_, memory = means.mean(x, means.init(x), step=0)
        return trees.on_flat(jnp.cumsum, means.mean(x + first, memory, step=1)[0])

    return _on_workers(twice)


def runs() -> list[float]:
    """A `Run` of a model and a loss in compiled rounds, and an asynchronous copy of it."""
    from jaxdist import Workers, data, models, rules, training

    workers, dataset = Workers.create(2, devices=jax.devices()[:1]), data.digits()
    model = models.Model(
        init=lambda key: (jnp.zeros((64, 10)), {}),
        apply=lambda w, state, x, train, key=None: (x.reshape(len(x), -1) @ w, state),
    )
    squared = lambda logits, y: jnp.square(logits - jax.nn.one_hot(y, 10)).mean()
    first = training.Run(
        workers=workers,
        model=model,
        dataset=dataset,
        tx=rules.compose(optax.sgd(0.1), "local_sgd", workers.axis, period=2),
        rule="local_sgd",
        shards=[np.arange(0, 100), np.arange(100, 200)],
        batch_size=8,
        steps=4,
        loss=squared,
        augment=lambda x, key: x[:, ::-1],
        round_steps=2,
    )
    second = dataclasses.replace(
        first,
        test_loss=lambda logits, y: 3 * squared(logits, y),
        augment=None,
        round_steps=1,
        trigger=2,
        grants=np.array([[3, 1], [1, 3]]),
    )
    numbers = []
    for run in (first, second):
        with tempfile.TemporaryDirectory() as folder:
            numbers.append(training.train(run, folder, progress=False)["test_loss"])
    return numbers


def _on_workers(function) -> list[float]:
    return jax.jit(jax.vmap(function, axis_name="w"))(X)[0].tolist()


PROGRAMS = {each.__name__: each for each in (own_rule, own_aggregate, compressed_means, runs)}
