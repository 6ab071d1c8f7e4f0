"""Training on a stream of tasks, with all seeds at once."""

import time
import warnings
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
import optax

from jaxdist.checks import check_seed, local_path
from jaxdist.continual import divergence
from jaxdist.continual.fingerprints import differences
from jaxdist.continual.identity import describe, had_noisy_targets, is_complete
from jaxdist.continual.methods import Learner, Method
from jaxdist.continual.program import Program, make_program
from jaxdist.continual.saved import Progress, Stored, as_tree, load, of_another_run, write
from jaxdist.continual.stream import Stream

if TYPE_CHECKING:  # penalties do without Flax
    from jaxdist.models import Model

_DRIFT = 0.02
"""How far rounding may move the losses of a repeated task, relative to their mean."""


class Result(NamedTuple):
    """What `learn` gives, of S seeds, T tasks and E evaluations a task.

    Attributes:
        curve: `[S, T, E, T]`; `curve[s, i, e, j]` is the accuracy on task j while i is learned,
            before the method's `finish`. NaN where the model's outputs are not finite.
        start: the accuracies before, `[S, T]`; NaN where the right outputs were not active.
        losses: `[S, T, steps]`.
        seconds: that each task took, `[T]`, without compiling.
        compile_seconds: what compiling took.
        stiffness: of the penalty in each task, `[S, T]`: see `penalties.stiffness`.
        learners: all that there is at the end, `[S, ...]`.
    """

    curve: np.ndarray
    start: np.ndarray
    losses: np.ndarray
    seconds: np.ndarray
    compile_seconds: float
    stiffness: np.ndarray
    learners: Learner

    @property
    def R(self) -> np.ndarray:  # noqa: N802, as the literature writes it
        """The accuracy on task j after the steps of task i, `[S, T, T]`, as `metrics` take it."""
        return self.curve[:, :, -1]


def learn(
    model: "Model",
    stream: Stream,
    method: str | Method,
    optimizer: optax.GradientTransformation,
    *,
    steps: int,
    batch_size: int = 32,
    seeds: Sequence[int] = (0,),
    evaluations: int = 1,
    over: Literal["vmap", "map"] = "vmap",
    strengths: Sequence[float] | None = None,
    file: str | Path | None = None,
    check_file: bool = True,
) -> Result:
    """Learns the tasks of a stream one after the other.

    Every task begins with a fresh optimizer, whose penalty keeps its memory. Epochs are random
    orders of the task's examples; the last ones, which fill no batch, are left out.

    If the parameters of a seed become NaN or infinite, `learn` warns, and the seed's accuracies are
    NaN from there on. The other seeds continue. `file` keeps each seed's last finite parameters.

    Args:
        model: with `stream.outputs` outputs.
        stream: the tasks.
        method: one of `METHODS`, as "ewc(strength=10.0)", or a `Method`.
        optimizer: any.
        steps: in each task.
        batch_size: examples in a step.
        seeds: each decides the initial parameters and the batches, not the stream.
        evaluations: in each task, evenly spaced; they divide the steps.
        over: how seeds are trained: "vmap" for all in each step, "map" for one after the other,
            which is faster for convolutions on CPU.
        strengths: of the method, for each seed: several are tried in one program.
        file: after each evaluation all is written here; if it is there, training goes on from it,
            and ends bit for bit as without the interruption. It stays when all is learned.
            Another version of JAX or jaxdist resumes from it too, with that version's rounding.
        check_file: whether a file of another stream, model, method, optimizer or other arguments is
            refused. False checks only the shapes of its arrays, for when other versions or devices
            round so differently that the run's own file is refused.

    Returns:
        The accuracies, and what is left of the learners.

    Raises:
        ValueError: if an argument is none of those allowed, a task has fewer examples than a batch,
            the model has other outputs, or keeps more than parameters, as with BatchNorm; if the
            file is of something else.

    Example:
        >>> from jaxdist import continual, data, models
        >>> stream = continual.split(data.digits(), tasks=2)
        >>> model = models.mlp(stream.x.shape[2:], stream.outputs, widths=())
        >>> result = learn(model, stream, "ewc(strength=10.0)", optax.sgd(0.1), steps=100)
        >>> (result.R[0] > 0.8).tolist()  # accuracy after each task (rows) on each task (columns)
        [[True, False], [True, True]]
        >>> learn(model, stream, "ewc(strength=10.0)", optax.sgd(0.1), steps=0)
        Traceback (most recent call last):
        ValueError: steps=0: allowed are integers from 1
    """
    for seed in seeds:
        check_seed(seed)
    program = make_program(
        model,
        stream,
        method,
        optimizer,
        steps=steps,
        batch_size=batch_size,
        seeds=len(seeds),
        evaluations=evaluations,
        over=over,
        strengths=strengths,
    )
    keys = jnp.stack([jax.random.key(seed) for seed in seeds])
    path = None if file is None else local_path("file", file)
    digest = f"{program.digest} {list(seeds)}"
    now, identity = _began(program, keys, steps, evaluations), None
    if path is not None:
        sizes = {"steps": steps, "batch_size": batch_size, "evaluations": evaluations}
        each = {"seeds": list(seeds), "strengths": None if strengths is None else list(strengths)}
        identity = describe(model, stream, method, optimizer, **sizes, **each)
    kept, diverged = now.learners, np.zeros(len(seeds), bool)
    if path is not None and path.exists():
        stored = load(path)
        if stored.digest == digest or not check_file:
            now = as_tree(path, stored, now)
        else:
            now = _checked(path, stored, identity, program, keys, now)
        kept = as_tree(path, stored, now).learners
        diverged[list(stored.diverged)] = True
    unsaved = False
    while True:
        diverged |= divergence.not_finite(now.learners.params)
        now = now._replace(learners=divergence.voided(now.learners, diverged))
        if diverged.all():
            break
        if path is not None and unsaved:
            kept = divergence.replaced(diverged, kept, now.learners)
            rows = np.flatnonzero(diverged).tolist()
            write(path, now._replace(learners=kept), digest, identity, rows)
        if now.done == stream.tasks * evaluations:
            break
        now, unsaved = _advanced(program, keys, now, whole_task=path is None), True
    divergence.warn(now, diverged, seeds, path)
    if (worst := np.nan_to_num(now.stiffness).max()) > 1:
        warnings.warn(
            f"in one step the penalty moves parameters by up to {worst:.3g} times their distance "
            f"from its anchor (learning rate * strength * weight); above 2 (1 + momentum) that is "
            f"unstable: lower the strength or the learning rate",
            stacklevel=2,
        )
    losses = now.losses.reshape(len(seeds), stream.tasks, steps)
    timed = now.seconds, program.compile_seconds
    curve = divergence.accuracies(now, diverged)
    return Result(curve, now.start, losses, *timed, now.stiffness, now.learners)


def _began(program: Program, keys: jax.Array, steps: int, parts: int) -> Progress:
    """Learners that have learned nothing."""
    learners, start = program.begin(keys)
    seeds, tasks = start.shape
    unknown = lambda *shape: np.full((seeds, tasks, *shape), np.nan, np.float32)
    measured = unknown(parts, tasks), unknown(parts, steps // parts), unknown()
    return Progress(np.array(0), learners, np.asarray(start), *measured, np.zeros(tasks))


def _advanced(program: Program, keys: jax.Array, now: Progress, *, whole_task: bool) -> Progress:
    """Trains the next part of a task, or all the rest of it."""
    _, tasks, evaluations, _ = now.curve.shape
    task, start = divmod(int(now.done), evaluations)
    stop = evaluations if whole_task else start + 1
    began = time.perf_counter()
    learners, trained = program.train(keys, now.learners, task, start, stop)
    if stop == evaluations and task < tasks - 1:
        learners = program.finish(keys, learners, task)
    jax.block_until_ready((learners, trained))
    now.seconds[task] += time.perf_counter() - began
    now.curve[:, task, start:stop] = trained.accuracy[:, start:stop]
    now.losses[:, task, start:stop] = trained.losses[:, start:stop]
    now.stiffness[:, task] = trained.stiffness
    return now._replace(done=now.done + stop - start, learners=learners)


def _checked(
    path: Path, stored: Stored, identity: Any, program: Program, keys: jax.Array, fresh: Progress
) -> Progress:
    """The progress in a file that another program wrote, if it is of the same run.

    A file of 0.2.0 has no identity, and an identity cannot describe a `Method` object. Then
    training is repeated into the second task, where methods begin to act, and compared.

    Raises:
        ValueError: if the file is of another run.
    """
    override = "; if only the versions or the devices differ, pass check_file=False"
    if stored.identity is not None and (found := differences(stored.identity, identity)):
        by_value = any(" there, " in each for each in found)
        raise of_another_run(path, "; ".join(found), "" if by_value else override)
    saved = as_tree(path, stored, fresh)
    if is_complete(stored.identity) and is_complete(identity):
        return saved
    again, evaluations = fresh, fresh.curve.shape[2]
    while again.done < min(saved.done, evaluations + 1):
        task, part = divmod(int(again.done), evaluations)
        again = _advanced(program, keys, again, whole_task=False)
        old, new = (each.losses[:, task, part] for each in (saved, again))
        begins_alike = again.done > 1 or _near(old[:, :3], new[:, :3], 1e-3)
        as_stiff = _near(saved.stiffness[:, task], again.stiffness[:, task], _DRIFT)
        if not (begins_alike and _near(old, new, _DRIFT) and as_stiff):
            alike = _near(saved.losses[:, 0, 0, 0], again.losses[:, 0, 0, 0], 1e-3)
            if stored.identity is None and had_noisy_targets(identity) and alike:
                warnings.warn(
                    f"{path} is resumed, but only its first step could be verified: jaxdist 0.2.0 "
                    f"computed the targets of derpp, dgr and lgr with dropout",
                    stacklevel=3,
                )
                return saved
            raise of_another_run(path, f"repeating task {task} gives other results", override)
    return again if again.done == saved.done else saved


def _near(old: np.ndarray, new: np.ndarray, tolerance: float) -> bool:
    """Whether the mean absolute difference is within a fraction of the mean absolute value."""
    old, new = (np.where(np.isfinite(x), x, 0) for x in (old, new))
    return bool(np.abs(old - new).mean() <= tolerance * np.abs(old).mean())
