"""The learning rate of a run: its value at each step, and its jump when the length changes."""

import dataclasses
import functools
import math
from collections.abc import Callable, Mapping
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
import optax

from jaxdist.training.run import Run

BLOCK = 1024
"""Steps whose learning rates are computed at once, so that logging rarely waits for a device."""


@dataclasses.dataclass(frozen=True)
class Stretched:
    """A schedule that is stretched over the length of a run.

    Attributes:
        make: the schedule for a given number of steps.
        steps: the number of steps that this one is made for.
    """

    make: Callable[[int], optax.Schedule]
    steps: int

    def __call__(self, step: Any) -> Any:
        """The learning rate at a step."""
        return self.make(self.steps)(step)


def on_host(schedule: optax.Schedule) -> Callable[[int], float]:
    """The schedule as a function of Python numbers.

    Example:
        >>> rate = on_host(optax.linear_schedule(1.0, 0.0, 2048))
        >>> rate(0), rate(1536)
        (1.0, 0.25)
    """

    @functools.lru_cache(maxsize=1)
    def block(number: int) -> np.ndarray:
        steps = np.arange(number * BLOCK, (number + 1) * BLOCK).astype(np.int32)
        return np.asarray(jax.vmap(schedule)(jnp.asarray(steps)), np.float64)

    return lambda step: float(f"{block(step // BLOCK)[step % BLOCK]:.7g}")


def jump(run: Run, start: int, note: Mapping[str, Any]) -> str | None:
    """A warning if resuming with another length moves the learning rate, else None.

    Args:
        run: the run that resumes.
        start: the steps that are done.
        note: the note of the checkpoint at that step.
    """
    if run.schedule is None or start == run.steps:
        return None
    steps, before = note["log"].get("steps"), note["log"].get("learning_rate")
    if steps is None:
        steps, before = _of_old_checkpoint(run, start, note["config"])
    if steps == run.steps or before is None:
        return None
    rate = on_host(run.schedule)
    if math.isclose(before, rate(start - 1), rel_tol=1e-5):
        return None
    now = rate(start)
    digits = next((n for n in range(3, 7) if f"{before:.{n}g}" != f"{now:.{n}g}"), 7)
    change = f"from {before:.{digits}g} to {now:.{digits}g}"
    return (
        f"the learning rate jumps {change} at step {start}: the "
        f"schedule was made for {steps} steps and now spans {run.steps}. The result will differ "
        f"from a run of {run.steps} steps; for that run, use a new workdir"
    )


def _of_old_checkpoint(run: Run, start: int, saved: Mapping[str, Any]) -> tuple[int, float | None]:
    """The length and last learning rate of a run of jaxdist 0.1.0 or 0.2.0, which noted neither."""
    length = lambda config: (config.get("steps"), config.get("epochs"))
    if not isinstance(run.schedule, Stretched) or length(saved) == length(run.description):
        return run.steps, None
    steps = saved.get("steps") or max(1, round(saved["epochs"] * run.way.steps_per_epoch(run)))
    return steps, on_host(run.schedule.make(steps))(start - 1)
