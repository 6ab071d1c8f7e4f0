"""Programs that runs made of the same parts share, which each would trace and compile anew."""

import dataclasses
import functools
from collections.abc import Callable, Hashable
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np

from jaxdist import federated
from jaxdist.config import Config, building
from jaxdist.data import ArraySource, Dataset
from jaxdist.training import advance, log, loop
from jaxdist.training.run import Run

OF_EVALUATIONS = ("eval_models", "eval_examples", "validation")
NOT_IN_STEPS = (
    *("seed", "steps", "eval_every", "log_every", "checkpoint_every", "revive_every"),
    *("dataset", "shards", "way", "rule", "until", "start", "virtual_seconds", "batch_norm"),
    *("read_ahead", "read_processes", "tensorboard", "wandb", "elastic", "description"),
    *("resumed", "checkpoint_seconds", "schedule", "unwrapped"),
    *OF_EVALUATIONS,
)
"""What no step looks at. Fields that are not here, as those to come, are parts of a program."""
NOT_IN_EVALUATIONS = tuple(
    {*NOT_IN_STEPS} - {"seed", "dataset", "shards", "batch_norm", *OF_EVALUATIONS}
)
NOT_IN_TRAFFIC = tuple({*NOT_IN_STEPS} - {"way"})
NOT_IN_BEGINNINGS = tuple({*NOT_IN_STEPS} - {"seed", "way", "start"})
NOT_IN_PARTS = (
    *("seed", "shards", "epochs", "eval_every", "log_every", "checkpoint_every", "revive_every"),
    *("until", "read_ahead", "read_processes", "batch_norm", "tensorboard", "wandb"),
    *("checkpoint_seconds", *OF_EVALUATIONS),
)
"""What of a configuration its task and transformation do not know, but for numbers of the run."""


def _key(value: Any) -> Hashable:
    """Equal only for what is the same object, or equal arrays, or equal and immutable."""
    if isinstance(value, list):
        return tuple(map(_key, value))
    if isinstance(value, np.ndarray):
        return value.shape, value.dtype.str, value.tobytes()
    if isinstance(value, federated.Rounds):  # whose examples and clock are in no program
        return value.algorithm, value.solver, value.cohort.size, len(value.parts), not value.store
    if isinstance(value, Dataset | ArraySource):
        return type(value), *map(_key, vars(value).values())
    try:
        hash(value)
    except TypeError:
        return "the same", id(value)
    return value


def _once(make: Callable, apart: tuple[str, ...]) -> Callable:
    made: dict[Hashable, Any] = {}

    @functools.wraps(make)
    def shared(run: Run, *args, **options):
        fields = [field.name for field in dataclasses.fields(run) if field.name not in apart]
        fields += ["way"] * bool(run.way.stage_steps)  # a staged way supplies the step's task
        parts = tuple(_key(getattr(run, name)) for name in fields)
        values = jax.config.values.items()  # the attributes are those of this context
        of_jax = tuple(getattr(jax.config, name, value) for name, value in sorted(values))
        key = parts, (*map(_key, args),), (*options.items(),), of_jax
        if key not in made:
            made[key] = make(run, *args, **options), run  # kept, as ids are of what is there
        return made[key][0]

    return shared


def _fresh(create: Callable) -> Callable:
    """Of a state that is computed once each run gets a copy, whose memory it may reuse."""
    once = _once(create, NOT_IN_BEGINNINGS)

    @functools.wraps(create)
    def copied(run: Run):
        if run.start is not None:  # files may have changed
            return create(run)
        return jax.tree.map(jnp.copy, once(run))

    return copied


def _of_way(program: Callable) -> Callable:
    """A round's program is a method of its way."""
    once = _once(lambda run, way: program(way, run), NOT_IN_STEPS)
    return functools.wraps(program)(lambda way, run: once(run, way))


def _of_same_parts(build: Callable) -> Callable:
    """Runs of equal configurations have one task and one transformation, so also their programs."""
    made: dict[Hashable, Run] = {}

    @functools.wraps(build)
    def shared(config: Config, *args):
        run, timeline = build(config, *args)
        fields = [field.name for field in dataclasses.fields(config)]
        parts = [getattr(config, name) for name in fields if name not in NOT_IN_PARTS]
        numbers = run.workers, run.steps, run.sampler.steps_per_epoch, run.virtual_seconds
        first = made.setdefault(tuple(map(_key, (*parts, *numbers))), run)
        return dataclasses.replace(run, task=first.task, tx=first.tx), timeline

    return shared


def _only_if_asked(longest_interval: Callable) -> Callable:
    """Runs do not save by the clock by default here, so that no test depends on its speed."""
    return functools.wraps(longest_interval)(lambda run: run.checkpoint_seconds or 0.0)


PATCHES = (
    (loop, "longest_interval", _only_if_asked(loop.longest_interval)),
    (building, "_paced", _of_same_parts(building._paced)),
    (federated.Rounds, "program", _of_way(federated.Rounds.program)),
    (advance, "make_step", _once(advance.make_step, NOT_IN_STEPS)),
    (loop, "make_evaluate", _once(loop.make_evaluate, NOT_IN_EVALUATIONS)),
    (loop, "create", _fresh(loop.create)),
    (loop, "traffic_of", _once(loop.traffic_of, NOT_IN_TRAFFIC)),
    (log, "traffic_of", _once(log.traffic_of, NOT_IN_TRAFFIC)),
)
