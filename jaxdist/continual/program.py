"""The compiled functions that learn a stream, the same for all of its tasks."""

import hashlib
import inspect
import math
import os
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
import optax
from jax import lax

from jaxdist.checks import check_choice, check_integer, reject
from jaxdist.continual.methods import METHODS, Learner, Method
from jaxdist.continual.single import Single, Trained
from jaxdist.continual.stream import Stream, has_pixels
from jaxdist.names import make_one, parse

if TYPE_CHECKING:  # penalties do without Flax
    from jaxdist.models import Model


class Program(NamedTuple):
    """The functions of a method on a stream; `seeds` are S keys, the learners one tree `[S, ...]`.

    Attributes:
        begin: `begin(seeds) -> (learners, start)`, start the accuracies on all tasks `[S, T]`, NaN
            where the right outputs are not active.
        train: `train(seeds, learners, task, start=0, stop=E) -> (learners, Trained)`, the parts of
            a task from `start` to before `stop`. One after the other they are, bit for bit, the
            same as at once.
        finish: `finish(seeds, learners, task) -> learners`, between two tasks.
        compile_seconds: what it took to trace and compile them.
        digest: of the compiled code and the stream; where it and the keys are the same, so is what
            is learned.
    """

    begin: Callable[[jax.Array], tuple[Learner, jax.Array]]
    train: Callable[..., tuple[Learner, Trained]]
    finish: Callable[[jax.Array, Learner, int], Learner]
    compile_seconds: float
    digest: str


def make_program(
    model: "Model",
    stream: Stream,
    method: str | Method,
    optimizer: optax.GradientTransformation,
    *,
    steps: int,
    batch_size: int = 32,
    seeds: int = 1,
    evaluations: int = 1,
    over: Literal["vmap", "map"] = "vmap",
    strengths: Sequence[float] | None = None,
) -> Program:
    """Compiles what `learn` does, for those who go on from learners that they have kept.

    Args:
        model: as of `learn`, like all others but one.
        stream: the tasks.
        method: the method.
        optimizer: of each task.
        steps: in each task.
        batch_size: examples in a step.
        seeds: S, how many learners there are.
        evaluations: E, in each task.
        over: how seeds are trained.
        strengths: of the method, for each learner.

    Raises:
        ValueError: as `learn`.
    """
    make = _maker(method, strengths, seeds)
    strength = () if strengths is None else np.array(strengths, np.float32)
    stream = make(strength if strengths is None else strengths[0]).stream(stream)
    _check(model, stream, steps, batch_size, seeds, evaluations)
    check_choice("over", over, ("vmap", "map"))
    per_epoch = int(np.min(stream.sizes)) // batch_size
    pixels = has_pixels(stream)

    def learning(strength):
        made = make(strength)
        tx = optax.with_extra_args_support(made.chain(optimizer, stream))
        return Single(model, made, tx, steps, batch_size, evaluations, per_epoch, pixels)

    def one_by_one(fn, keys, learners, *shared):
        of_one = lambda own: fn(learning(own[0]), *own[1:], *shared)
        return lax.map(of_one, (strength, keys, learners))

    def begin(keys, stream):
        return jax.vmap(lambda s, key: learning(s).begin(key, stream))(strength, keys)

    def train(keys, learners, *shared):
        if over == "map":
            return one_by_one(Single.train, keys, learners, *shared)
        of_one = lambda s, key, learner: learning(s).train(key, learner, *shared)
        return jax.vmap(of_one)(strength, keys, learners)

    def finish(*given):  # by itself a Fisher information takes a fifth
        return one_by_one(Single.finish, *given)

    def number(task):
        check_integer("task", task, 0, stream.tasks - 1, ", the last")
        return jnp.int32(task)

    def parts(start, stop):
        check_integer("stop", stop, 1, evaluations, ", the parts")
        check_integer("start", start, 0, stop - 1, ", before stop")
        return jnp.int32(start), jnp.int32(stop)

    began = time.perf_counter()
    digest = hashlib.sha256()
    for leaf in jax.tree.leaves(stream):
        digest.update(np.asarray(leaf).tobytes())

    def compiled(fn, *given):
        lowered = jax.jit(fn).lower(*given)
        digest.update(lowered.as_text().encode())
        return lowered.compile()

    stream, task = jax.device_put(stream), jnp.int32(0)
    keys = jax.eval_shape(jax.vmap(jax.random.key), jnp.arange(seeds))
    begin_ = compiled(begin, keys, stream)
    learners, _ = begin_.out_info
    _check_room(learners)
    train_ = compiled(train, keys, learners, task, stream, task, task)
    finish_ = compiled(finish, keys, learners, task, stream)
    return Program(
        lambda keys: begin_(keys, stream),
        lambda keys, learners, task, start=0, stop=evaluations: train_(
            keys, learners, number(task), stream, *parts(start, stop)
        ),
        lambda keys, learners, task: finish_(keys, learners, number(task), stream),
        time.perf_counter() - began,
        digest.hexdigest(),
    )


def _maker(
    method: str | Method, strengths: Sequence[float] | None, seeds: int
) -> Callable[[Any], Method]:
    """`make(strength) -> Method`, whose strength may be traced; () for the method as it is."""
    made = make_one(METHODS, method, Method, "method")
    if made is None:
        reject("method", method, f"a Method, or one of {', '.join(METHODS)}")
    if strengths is None:
        return lambda _: made
    if len(strengths) != seeds:
        reject("strengths", strengths, f"one for each of the {seeds} seeds")
    if not isinstance(method, str):
        raise ValueError("strengths with a method that is made: allowed is the name of one")
    ((name, options),) = parse(METHODS, method, "method")
    if "strength" not in inspect.signature(METHODS[name]).parameters:
        reject("strengths", strengths, f"none with {name}, which has no strength")
    make = lambda strength: METHODS[name](**options | {"strength": strength})
    for strength in strengths:
        make(strength)  # refuses what is not allowed, which a traced one cannot
    return make


def _check_room(learners: Learner) -> None:
    """Raises a ValueError if what the learners keep is more than the device's memory."""
    needed = sum(math.prod(x.shape) * x.dtype.itemsize for x in jax.tree.leaves(learners))
    stats = jax.devices()[0].memory_stats()  # None on CPU
    pages = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    there = stats["bytes_limit"] if stats else pages
    if needed > there:
        raise ValueError(
            f"the learners keep {needed / 1e9:.1f} GB: allowed here are {there / 1e9:.1f} GB; "
            f"the method's units or capacity, the model and the number of seeds decide"
        )


def _check(model: "Model", stream: Stream, steps: Any, batch: Any, seeds: Any, parts: Any) -> None:
    check_integer("steps", steps, 1)
    check_integer("batch_size", batch, 1, int(np.min(stream.sizes)), ", a task's examples")
    check_integer("seeds", seeds, 1, note=", how many there are")
    check_integer("evaluations", parts, 1)
    if steps % parts:
        reject("evaluations", parts, f"numbers that divide the {steps} steps")
    params, state = jax.eval_shape(model.init, jax.random.key(0))
    if jax.tree.leaves(state):
        raise ValueError(
            "the model has a state besides its parameters: allowed are models without, as "
            "BatchNorm would mix the tasks' statistics"
        )
    x = jax.ShapeDtypeStruct((1, *stream.x.shape[2:]), jnp.float32)
    y, _ = jax.eval_shape(lambda params, x: model.apply(params, {}, x, False), params, x)
    if y.shape != (1, stream.outputs):
        raise ValueError(f"the model has outputs {y.shape[1:]}: allowed are {stream.outputs}")
    for name, sizes in (("y", stream.sizes), ("test_y", stream.test_sizes)):
        for task, (labels, size) in enumerate(zip(getattr(stream, name), sizes, strict=True)):
            labels = np.asarray(labels)[:size]
            if (wrong := labels[(labels < 0) | (labels >= stream.outputs)]).size:
                raise ValueError(
                    f"stream.{name} has the label {wrong[0]} in task {task}: expected classes from "
                    f"0 to {stream.outputs - 1}. Remove unlabelled examples from the data set"
                )
