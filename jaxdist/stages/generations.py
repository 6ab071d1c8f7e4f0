"""Born-again networks: each generation is distilled from the one before."""

import dataclasses
from collections.abc import Mapping
from typing import Any, ClassVar

import jax
import jax.numpy as jnp

from jaxdist.checks import check_integer
from jaxdist.tasks import Task
from jaxdist.training import Run, Stage, Stages


def generations(*, count: int = 3) -> Stages:
    """Self-distillation: each stage trains a new model on the labels and the last model's outputs.

    The first generation learns from the labels alone. The task `distillation` sets the temperature
    and the weight of the labels. The teacher runs in evaluation mode inside the step, on the
    augmented batch. Every generation starts from the run's initial weights, which is our choice
    and keeps a pretrained start; the paper draws new ones.

    Args:
        count: number of generations, at least 2.

    Reference: Furlanello et al. 2018 (arXiv 1805.04770), from memory.
    """
    check_integer("generations: count", count, 2)
    return _Generations(count)


@dataclasses.dataclass(frozen=True)
class _Generations(Stages):
    requires: ClassVar[Mapping[str, str]] = {"task": "distillation"}

    generations: int

    @property
    def count(self) -> int:
        return self.generations

    @property
    def restarts(self) -> bool:
        return True

    def memory(self, run: Run, model: tuple[Any, Any]) -> Any:
        return tuple(model)

    def task(self, run: Run, task: Task, stage: jax.Array, memory: Any) -> Task:
        def loss(params: Any, state: Any, batch: Any, key: jax.Array) -> Any:
            assert task.predict is not None
            teacher, statistics = memory
            log_probs = jax.nn.log_softmax(task.predict(teacher, statistics, batch))
            soft = {"log_probs": log_probs, "known": jnp.full(len(log_probs), stage > 0)}
            return task.loss(params, state, (*batch, soft), key)

        return task._replace(loss=loss)

    def boundary(self, stage: Stage) -> Any:
        return stage.model
