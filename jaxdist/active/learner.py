"""A model that is trained anew in each round, for all seeds at once, and what it says of a pool."""

import dataclasses
import functools
from collections.abc import Callable, Mapping
from typing import Any

import jax
import numpy as np
import optax
from jax import lax

from jaxdist.active.perturb import output_deviations
from jaxdist.checks import check_integer, reject
from jaxdist.names import lookup
from jaxdist.tasks import Task
from jaxdist.trees import wide

CHUNK = 512
"""Examples that a model looks at at a time."""

Examples = Any
Models = tuple[Any, Any]
"""Parameters and other variables, `[S, Q, ...]` of Q checkpoints, the last one the newest."""


@dataclasses.dataclass(frozen=True)
class Learner:
    """How a model is trained: always from the start, so that no round leaves a trace in the next.

    Attributes:
        task: what is learned.
        tx: the optimizer.
        steps: of each training.
        batch_size: examples in a step, drawn with replacement of those that are labelled.
        checkpoints: Q, how many models of a training are kept, for a committee: those at the ends
            of the last Q of Q + 1 equal parts. 1 keeps the last.

    Raises:
        ValueError: if a number is below 1, or the steps are no multiple of Q + 1 for Q > 1.
    """

    task: Task
    tx: optax.GradientTransformation
    steps: int = 500
    batch_size: int = 32
    checkpoints: int = 1

    def __post_init__(self):
        if self.task.split is not None:
            raise ValueError(
                "active learning trains every parameter, but the task has frozen ones (Task.split)"
            )
        check_integer("steps", self.steps, 1)
        check_integer("batch_size", self.batch_size, 1)
        check_integer("checkpoints", self.checkpoints, 1)
        if self.steps % self.parts:
            given = f"with checkpoints={self.checkpoints}"
            reject("steps", self.steps, f"multiples of {self.parts} {given}")

    @property
    def parts(self) -> int:
        """Equal parts of a training, at whose ends a model may be kept."""
        return self.checkpoints + (self.checkpoints > 1)


@functools.lru_cache(maxsize=4)
def make_fit(learner: Learner, *, losses: bool = False) -> Callable[..., Any]:
    """Compiles the training, once for all rounds.

    Returns:
        `fit(examples, keys [S], indices [S, capacity], counts [S]) -> models`: seed s learns from
        the first `counts[s]` of its indices into the pool's examples. With `losses` it returns
        `(models, losses [S, steps])`.
    """
    task, tx = learner.task, learner.tx

    def fit(examples, key, indices, count):
        first, rest = jax.random.split(key)
        params, state = task.init(first)

        def step(carry, key):
            params, state, moments = carry
            drawn, augmented, noise = jax.random.split(key, 3)
            rows = indices[jax.random.randint(drawn, (learner.batch_size,), 0, count)]
            batch = jax.tree.map(lambda x: x[rows], examples)
            if task.augment is not None:
                batch = task.augment(batch, augmented)
            differentiated = jax.value_and_grad(task.loss, has_aux=True)
            (loss, (state, _)), grads = differentiated(params, state, batch, noise)
            updates, moments = tx.update(grads, moments, params)
            return (optax.apply_updates(params, updates), state, moments), loss

        def part(carry, keys):
            carry, lost = lax.scan(step, carry, keys)
            return carry, (carry[:2], lost)

        start = params, state, tx.init(params)
        keys = jax.random.split(rest, learner.steps).reshape(learner.parts, -1)
        _, (models, lost) = lax.scan(part, start, keys)
        models = jax.tree.map(lambda x: x[-learner.checkpoints :], models)
        return (models, lost.reshape(-1)) if losses else models

    return jax.jit(jax.vmap(fit, in_axes=(None, 0, 0, 0)))


@functools.lru_cache(maxsize=4)
def make_judge(task: Task) -> Callable[[Examples, Models], dict[str, list[float]]]:
    """Compiles the test: `judge(examples, models) -> {name: [S]}`, what the task reports."""

    def sums(examples, models):
        params, state = _last(models)
        each = _whole(examples, lambda batch: task.measure(params, state, batch))
        return jax.tree.map(lambda x: x.sum(0), wide(each))

    compiled = jax.jit(jax.vmap(sums, in_axes=(None, 0)))

    def judge(examples, models):
        count = len(jax.tree.leaves(examples)[0])
        found = compiled(examples, models)
        means = {name: np.asarray(x, float) / count for name, x in found.items()}
        of_seeds = [dict(zip(means, row, strict=True)) for row in zip(*means.values(), strict=True)]
        reports = [task.report(each, count) for each in of_seeds]
        return {name: [report[name] for report in reports] for name in reports[0]}

    return judge


def make_look(
    task: Task, needs: Mapping[str, Mapping[str, Any]]
) -> Callable[[Examples, Models, jax.Array], dict[str, jax.Array]]:
    """Compiles what a strategy needs of the models.

    Args:
        task: what they have learned.
        needs: as of `Strategy`; "probs", "features", "committee", "deviations" and "rankings" are
            known.

    Returns:
        `look(examples, models, keys [S]) -> {name: [S, ...]}`, see `View`.

    Raises:
        ValueError: if the task cannot give one of them.
    """
    looks = {}
    for name, options in needs.items():
        field, make = lookup(_LOOKS, name, "need")
        if (of := getattr(task, field)) is None:
            raise ValueError(f"task.{field}=None: allowed is what gives a strategy its {name}")
        looks[name] = functools.partial(make, of, **options)

    def look(examples, models, key):
        over = functools.partial(_whole, examples)
        return {name: of(over, models, key) for name, of in looks.items()}

    return jax.jit(jax.vmap(look, in_axes=(None, 0, 0)))


def _last(models: Models) -> Models:
    return jax.tree.map(lambda x: x[-1], models)


def _whole(examples: Examples, of: Callable[[Examples], Any]) -> Any:
    """`of(batch) -> [B, ...]` for all examples, some at a time."""
    count = len(jax.tree.leaves(examples)[0])
    if count <= CHUNK:
        return of(examples)
    rows = np.resize(np.arange(count, dtype=np.int32), (-(-count // CHUNK), CHUNK))
    parts = lax.map(lambda some: of(jax.tree.map(lambda x: x[some], examples)), rows)
    return jax.tree.map(lambda x: x.reshape(-1, *x.shape[2:])[:count], parts)


def _probs(predict, over, models, key):
    params, state = _last(models)
    return jax.nn.softmax(wide(over(lambda batch: predict(params, state, batch))))


def _features(features, over, models, key):
    params, state = _last(models)
    found = over(lambda batch: features(params, state, batch))
    return found.reshape(len(found), -1)


def _committee(sample, over, models, key, *, num):
    params, state = _last(models)
    if jax.tree.leaves(state):
        raise ValueError(
            "the model has a state: allowed are models without for a committee; BatchNorm in "
            "training mode would judge an example by the others of its batch"
        )
    member = lambda key: over(lambda batch: sample(params, state, batch, key))
    return jax.nn.softmax(wide(lax.map(member, jax.random.split(key, num))))


def _deviations(predict, over, models, key, **options):
    params, state = _last(models)
    probs = lambda params: jax.nn.softmax(over(lambda batch: predict(params, state, batch)))
    return output_deviations(probs, params, key, **options)


def _rankings(predict, over, models, key):
    return lax.map(lambda model: over(lambda batch: predict(*model, batch)), models)


_LOOKS: dict[str, tuple[str, Callable[..., jax.Array]]] = {
    "probs": ("predict", _probs),
    "features": ("features", _features),
    "committee": ("sample", _committee),
    "deviations": ("predict", _deviations),
    "rankings": ("predict", _rankings),
}
"""What a strategy may need, by the function of a `Task` that it is made with."""
