"""DCO: direction-constrained optimization, and its form with a memory of fixed size."""

from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import optax

from jaxdist.checks import check_above, check_between, check_integer
from jaxdist.continual.compress import compress, compressed
from jaxdist.continual.directions import (
    check_search,
    cone_centre,
    directions,
    fit_directions,
    new_units,
    remember,
)
from jaxdist.continual.methods.base import End, Learner, Method
from jaxdist.continual.penalties import Penalty, add_penalty, memory_of, with_memory
from jaxdist.trees import wide

WINDOW = 16
"""Steps whose mean is an end of the way that training took."""


def dco(
    *,
    strength: float = 10.0,
    clip_norm: float = 1.0,
    units: int = 250,
    rounds: int = 200,
    gradients: int = 32,
    prox_epochs: int = 5,
    distance: float = 0.2,
) -> Method:
    """DCO: keeps out of the directions in which earlier tasks' losses are steep.

    gradient + clip(strength grad sum_t ||E_t(theta) - E_t(theta_t)||^2)

    After a task it trains for `prox_epochs` more; theta_t lies `distance` from the mean of their
    first parameters on the way to that of the last. Then `fit_directions` learns E_t. So it sees
    more passes than other methods, and rounds * gradients more gradients.

    Args:
        strength: lambda, at least 0.
        clip_norm: the most that the penalty adds, a norm.
        units: K, of each task.
        rounds: steps of Adam for E_t.
        gradients: in each round, an even number.
        prox_epochs: from 1.
        distance: above 0.

    Example:
        >>> import optax
        >>> from jaxdist import continual, data, models
        >>> stream = continual.split(data.digits(), tasks=2, scenario="domain")
        >>> model = models.mlp(stream.x.shape[2:], stream.outputs, widths=())
        >>> method = dco(units=64, rounds=100, gradients=8)
        >>> result = continual.learn(model, stream, method, optax.sgd(0.1), steps=100)
        >>> bool(result.R[0, -1].min() > 0.65)  # final accuracy on both tasks; plain SGD fails this
        True
        >>> dco(distance=0.0)
        Traceback (most recent call last):
        ValueError: distance=0.0: allowed are finite numbers above 0

    Reference: arXiv 2011.12581, read in the authors' code.
    """
    search = _Search(units, rounds, gradients, prox_epochs, distance)

    def finish(learner, end):
        learner, centre, found = search.run(learner, end, units, 1e-2)
        memory = remember(memory_of(learner.opt_state), end.network.now, *found, centre)
        return learner._replace(opt_state=with_memory(learner.opt_state, memory))

    penalty = lambda tasks: directions(tasks=tasks, units=units)
    return _method(search, penalty, strength, clip_norm)._replace(finish=finish)


def dco_comp(
    *,
    strength: float = 10.0,
    clip_norm: float = 1.0,
    common: int = 250,
    units: int = 250,
    rounds: int = 200,
    gradients: int = 32,
    prox_epochs: int = 5,
    distance: float = 0.2,
) -> Method:
    """DCO-COMP: the directions of all tasks in 2 C units, however many tasks there are.

    As `dco`, with units / t of them searched after task t, and Adam's rate 1 % lower in each round.
    Then C common units and C / t for each task are fitted to all directions so far, see
    `compress.compress`. One model a task is kept besides, to which the new units are applied.

    Args:
        strength: lambda, at least 0.
        clip_norm: the most that the penalty adds, a norm.
        common: C, from the number of tasks on.
        units: of the first task, from the number of tasks on.
        rounds: steps of Adam for the directions of a task.
        gradients: in each round, an even number.
        prox_epochs: from 1.
        distance: above 0.

    Example:
        >>> import optax
        >>> from jaxdist import continual, data, models
        >>> stream = continual.split(data.digits(), tasks=2, scenario="domain")
        >>> model = models.mlp(stream.x.shape[2:], stream.outputs, widths=())
        >>> method = dco_comp(common=64, units=64, rounds=100, gradients=8)
        >>> result = continual.learn(model, stream, method, optax.sgd(0.1), steps=100)
        >>> bool(result.R[0, -1].min() > 0.65)  # final accuracy on both tasks; plain SGD fails this
        True
        >>> dco_comp(gradients=3)
        Traceback (most recent call last):
        ValueError: gradients=3: allowed are even numbers

    Reference: arXiv 2011.12581, as its text has it; the released code keeps more.
    """
    search = _Search(units, rounds, gradients, prox_epochs, distance)
    rate = optax.exponential_decay(1e-2, 1, 0.99)

    def init(params, stream):
        check_integer("units", units, stream.tasks - 1, note=", the tasks to be remembered")
        room = lambda p: jnp.zeros((stream.tasks - 1, *p.shape), p.dtype)
        return jax.tree.map(room, wide(params))

    def finish(learner, end):
        now = end.network.now
        learner, centre, found = search.run(learner, end, units // (now + 1), rate)
        centres = jax.tree.map(lambda old, new: old.at[now].set(new), learner.memory, centre)
        old, key = memory_of(learner.opt_state), jax.random.fold_in(end.key, 1)
        memory = compress(old, found, centres, now, key=key)
        return Learner(learner.params, with_memory(learner.opt_state, memory), centres)

    penalty = lambda tasks: compressed(tasks=tasks, common=common)
    return _method(search, penalty, strength, clip_norm)._replace(init=init, finish=finish)


class _Search(NamedTuple):
    """How a task's directions are found when it has ended."""

    units: int
    rounds: int
    gradients: int
    prox_epochs: int
    distance: float

    def check(self) -> None:
        """Raises a ValueError for what is not allowed."""
        check_integer("units", self.units, 1)
        check_search(self.rounds, self.gradients)
        check_integer("prox_epochs", self.prox_epochs, 1)
        check_above("distance", self.distance)

    def run(
        self, learner: Learner, end: End, active: Any, learning_rate: optax.ScalarOrSchedule
    ) -> tuple[Learner, Any, tuple[Any, Any]]:
        """The learner after it, theta_t, and u and v, of which only the first `active` are used."""
        steps = self.prox_epochs * end.steps_per_epoch
        window, number = max(1, min(WINDOW, steps // 2)), jnp.arange(steps)
        ends = jnp.stack([number < window, number >= steps - window], 1) / window
        keys = jax.random.split(end.key, 3)
        learner, means = end.train(learner, ends, keys[0])
        first, last = (jax.tree.map(lambda x, i=i: x[i], means) for i in (0, 1))
        centre = cone_centre(first, last, self.distance)
        used = (jnp.arange(self.units) < active)[:, None]
        start = jax.tree.map(lambda x: x * used, new_units(keys[1], self.units, centre))
        options = {"rounds": self.rounds, "gradients": self.gradients}
        u, v, params, _ = fit_directions(
            end.gradient, centre, centre, start, key=keys[2], learning_rate=learning_rate, **options
        )
        back = lambda new, old: new.astype(old.dtype)
        params = jax.tree.map(back, params, learner.params)
        return learner._replace(params=params), centre, (u, v)


def _method(search: _Search, penalty: Any, strength: float, clip_norm: float) -> Method:
    """The chain, with `penalty(tasks)` for all tasks but the last."""
    search.check()
    check_between("strength", strength, 0, jnp.inf)
    check_between("clip_norm", clip_norm, 0, jnp.inf)

    def chain(optimizer, stream):
        made: Penalty = penalty(stream.tasks - 1)
        return optax.chain(add_penalty(made, strength=strength, clip_norm=clip_norm), optimizer)

    return Method(chain=chain)
