"""Chooses examples of a streamed pool with the mean model of a run."""

import dataclasses
import logging
from typing import Any

import jax
import numpy as np

from jaxdist.active import outputs
from jaxdist.active.strategies import Strategy, View, choose
from jaxdist.data import Source
from jaxdist.tasks import Task
from jaxdist.training import Stage
from jaxdist.trees import wide

log = logging.getLogger(__name__)

_FUNCTIONS = {"probs": "predict", "features": "features"}
"""The fields of a `View` that one pass over the pool gives, and the task's function for each."""


def check(strategy: Strategy, task: Task | None = None) -> None:
    """Raises a ValueError unless one pass with the task gives all that the strategy needs."""
    for need in strategy.needs:
        if need not in _FUNCTIONS:
            raise ValueError(
                f"the strategy {strategy.name} needs {need!r}, which only active.run and "
                f"active.choose support. Use one that needs only probabilities or features, such "
                f"as badge, margin, entropy, core_set or random"
            )
        if task is not None and getattr(task, _FUNCTIONS[need]) is None:
            raise ValueError(
                f"the strategy {strategy.name} needs {need!r}, but this model or task has no "
                f"`{_FUNCTIONS[need]}`; use another strategy"
            )


def outputs_of(stage: Stage, strategy: Strategy, source: Source) -> dict[str, np.ndarray]:
    """The probabilities `[N, C]` and what else a strategy needs, in batches on all workers."""
    return stage.map(_Outputs(tuple(sorted({"probs", *strategy.needs}))), source)


def select(strategy: Strategy, view: View, k: int) -> np.ndarray:
    """As `choose`, but it passes over examples whose outputs are not finite, with a warning.

    Raises:
        ValueError: if fewer than k allowed examples are left.
    """
    if (broken := outputs.not_finite(view, strategy.needs) & view.allowed).any():
        log.warning(
            "the model's outputs are not finite for %d examples, which are not selected",
            broken.sum(),
        )
    return choose(strategy, view._replace(allowed=view.allowed & ~broken), k)


@dataclasses.dataclass(frozen=True)
class _Outputs:
    """The function for `Stage.map`; equal needs share one compiled program."""

    needs: tuple[str, ...]

    def __call__(self, task: Task, params: Any, state: Any, batch: Any) -> dict[str, jax.Array]:
        found = {}
        for need in self.needs:
            x = wide(getattr(task, _FUNCTIONS[need])(params, state, batch))
            found[need] = jax.nn.softmax(x) if need == "probs" else x.reshape(len(x), -1)
        return found
