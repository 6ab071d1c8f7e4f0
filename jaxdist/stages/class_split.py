"""A data set's classes, divided into the tasks of continual learning."""

import dataclasses
from typing import Literal

import jax
import jax.numpy as jnp
import numpy as np

from jaxdist.data import Dataset


@dataclasses.dataclass(frozen=True)
class ClassSplit:
    """Consecutive classes in tasks of nearly equal size; earlier tasks get the spare classes.

    Attributes:
        tasks: T.
        scenario: "task" if an example's task is known, "class" if all classes so far compete.
        order: every class once, by name or index; None for the data set's order.

    Example:
        >>> from jaxdist.data import digits
        >>> ClassSplit(3, "class").owners(digits()).tolist()
        [0, 0, 0, 0, 1, 1, 1, 2, 2, 2]
    """

    tasks: int
    scenario: Literal["task", "class"]
    order: tuple[str, ...] | None = None

    def owners(self, dataset: Dataset) -> np.ndarray:
        """The task of each class, `[K]`.

        Raises:
            ValueError: if there are too few classes, or `order` does not list each class once.
        """
        count, least = dataset.num_classes, 2 if self.scenario == "task" else 1
        if self.tasks * least > count:
            raise ValueError(
                f"tasks={self.tasks}: the {count} classes are enough for at most {count // least} "
                f"tasks in the scenario {self.scenario!r}"
            )
        owners = np.zeros(count, np.int32)
        for task, classes in enumerate(np.array_split(self._ordered(dataset), self.tasks)):
            owners[classes] = task
        return owners

    def masks(self, dataset: Dataset, stage: jax.Array | int) -> jax.Array:
        """The active outputs for an example of each task during a stage, bool `[T, K]`."""
        owners, tasks = jnp.asarray(self.owners(dataset))[None], jnp.arange(self.tasks)[:, None]
        if self.scenario == "task":
            return owners == tasks
        return jnp.broadcast_to(owners <= stage, (self.tasks, dataset.num_classes))

    def check(self, dataset: Dataset, labels: np.ndarray, part: str) -> None:
        """Raises a ValueError for a label that is no class, or a task without any of `labels`."""
        owners, names = self.owners(dataset), np.array(_names(dataset))
        if (wrong := labels[(labels < 0) | (labels >= len(owners))]).size:
            raise ValueError(
                f"a {part} example has the label {wrong[0]}: expected classes from 0 to "
                f"{len(owners) - 1}"
            )
        for task in np.setdiff1d(np.arange(self.tasks), owners[labels]):
            classes = ", ".join(names[owners == task])
            raise ValueError(f"task {task} (classes {classes}) has no {part} examples")

    def _ordered(self, dataset: Dataset) -> np.ndarray:
        names = _names(dataset)
        if self.order is None:
            return np.arange(len(names))
        index = {str(i): i for i in range(len(names))} | {name: i for i, name in enumerate(names)}
        if unknown := [name for name in map(str, self.order) if name not in index]:
            raise ValueError(f"order: {unknown[0]!r} is not among the classes {', '.join(names)}")
        ordered = np.array([index[str(name)] for name in self.order], np.int64)
        for name, times in zip(names, np.bincount(ordered, minlength=len(names)), strict=True):
            if times != 1:
                raise ValueError(f"order lists the class {name!r} {times} times: expected once")
        return ordered


def _names(dataset: Dataset) -> list[str]:
    return [*dataset.class_names] or [str(i) for i in range(dataset.num_classes)]
