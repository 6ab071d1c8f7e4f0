"""Streams of tasks: a data set cut into parts that are learned one after the other."""

import dataclasses
import math
from collections.abc import Callable
from typing import Any, Literal

import numpy as np

from jaxdist.checks import check_choice, check_integer, check_seed, reject
from jaxdist.continual.stream import Stream, examples_of, make_stream
from jaxdist.data import Dataset, normalize
from jaxdist.data.pixels import pixel_range

Scenario = Literal["task", "class", "domain"]


def split(
    dataset: Dataset,
    seed: int = 0,
    *,
    tasks: int = 5,
    scenario: Scenario = "task",
    order: Literal["index", "random"] = "index",
    classes: tuple[int, ...] | None = None,
) -> Stream:
    """Each task has some of the classes: class k is of task k // (C / tasks).

    | scenario | classes are | active outputs, of task j after task i |
    |---|---|---|
    | "task" | all apart | those of task j |
    | "class" | all apart | those of the tasks up to i |
    | "domain" | the same in each task, 0 to C / tasks - 1 | all |

    Args:
        dataset: of classes.
        seed: decides the random order.
        tasks: T, from 2.
        scenario: what a learner knows of the task, and what it is asked.
        order: of the classes, "index" or "random".
        classes: those that are kept, in this order; None for all.

    Returns:
        The stream.

    Raises:
        ValueError: if the tasks do not divide the classes, a class has no test examples, or an
            argument is none of those allowed.

    Example:
        >>> from jaxdist.data import digits
        >>> stream = split(digits(), tasks=5, scenario="class")
        >>> stream.tasks, stream.outputs, stream.sizes.tolist()
        (5, 10, [288, 288, 290, 288, 283])
        >>> stream.masks[1, 4].astype(int).tolist()  # of the last digits, nothing is known yet
        [1, 1, 1, 1, 0, 0, 0, 0, 0, 0]

    Reference: van de Ven and Tolias, Three scenarios for continual learning, 2019, from memory.
    """
    check_integer("tasks", tasks, 2)
    check_choice("scenario", scenario, ("task", "class", "domain"))
    check_choice("order", order, ("index", "random"))
    check_seed(seed)
    parts = examples_of(dataset)
    kept = np.array(range(dataset.num_classes) if classes is None else classes, np.int64)
    if len({*kept.tolist()}) < len(kept) or not np.isin(kept, parts[0][1]).all():
        reject("classes", classes, "classes of the data set, each given once")
    if len(kept) % tasks:
        reject("tasks", tasks, f"numbers that divide the {len(kept)} classes")
    if (missing := np.setdiff1d(kept, parts[1][1])).size:
        raise ValueError(f"classes {missing.tolist()} have no test examples: allowed are others")
    if order == "random":
        kept = np.random.default_rng(seed).permutation(kept)
    each = len(kept) // tasks
    owner = np.arange(len(kept)) // each

    def of(x, y, task):
        here = kept[owner == task]
        rows = np.flatnonzero(np.isin(y, here))
        labels = (y[rows, None] == here[None]).argmax(1)
        return x[rows], labels + (0 if scenario == "domain" else task * each)

    if scenario == "domain":
        masks = np.ones((tasks, tasks, each), bool)
    else:
        after, of_task = np.indices((tasks, tasks))[..., None]
        masks = owner[None, None] == of_task if scenario == "task" else owner[None, None] <= after
    return make_stream(dataset, parts, of, masks | np.zeros((tasks, tasks, 1), bool))


def permuted(
    dataset: Dataset, seed: int = 0, *, tasks: int = 5, first_identity: bool = False
) -> Stream:
    """Each task has all examples, with the pixels in an order of its own; all outputs are active.

    Args:
        dataset: of images, or a table, whose columns are standardised and then permuted.
        seed: decides the orders; that of task t is the same for any number of tasks.
        tasks: T, from 2.
        first_identity: whether the first task has the images as they are.

    Returns:
        The stream, of the scenario "domain".

    Raises:
        ValueError: if there are fewer than two tasks, or the data are neither images nor a table.

    Example:
        >>> from jaxdist.data import digits
        >>> stream = permuted(digits(), tasks=3)
        >>> stream.x.shape, int(stream.x[0, 0].sum() - stream.x[2, 0].sum())
        ((3, 1437, 8, 8, 1), 0)

    Reference: Goodfellow et al. 2013, from memory.
    """
    check_integer("tasks", tasks, 2)
    check_seed(seed)

    def change(x, task):
        if first_identity and not task:
            return x
        rng = np.random.default_rng(np.random.SeedSequence(seed, spawn_key=(task,)))
        order = rng.permutation(math.prod(x.shape[1:3]))
        return x.reshape(len(x), len(order), -1)[:, order].reshape(x.shape)

    if len(dataset.input_shape) != 1:
        return _changed(dataset, tasks, change)
    standard = lambda x: np.asarray(normalize(x, dataset.mean, dataset.std, dataset.scale))
    parts = [(standard(x), y) for x, y in examples_of(dataset)]
    masks = np.ones((tasks, tasks, dataset.num_classes), bool)
    stream = make_stream(dataset, parts, lambda x, y, task: (change(x, task), y), masks)
    return dataclasses.replace(stream, mean=(), std=())


def rotated(dataset: Dataset, seed: int = 0, *, tasks: int = 4) -> Stream:
    """Each task has all examples, turned by a further 360 / tasks degrees.

    Args:
        dataset: of square images.
        seed: without effect: nothing is random.
        tasks: 2 or 4.

    Returns:
        The stream, of the scenario "domain".

    Raises:
        ValueError: for another number of tasks, or data that are no square images.

    Example:
        >>> from jaxdist.data import digits
        >>> stream = rotated(digits(), tasks=2)
        >>> bool((stream.x[1, 0] == stream.x[0, 0, ::-1, ::-1]).all())
        True
    """
    del seed
    check_choice("tasks", tasks, (2, 4))
    if len({*dataset.input_shape[:2]}) != 1:
        raise ValueError(f"inputs of shape {dataset.input_shape}: allowed are square images")
    return _changed(dataset, tasks, lambda x, task: np.rot90(x, task * 4 // tasks, (1, 2)))


def tinted(dataset: Dataset, seed: int = 0, *, tasks: int = 5) -> Stream:
    """Each task has all examples, on a background of its own colour; all outputs are active.

    Args:
        dataset: of images with one channel, bright on dark, in any range.
        seed: decides the colours; that of task t is the same for any number of tasks.
        tasks: T, from 2.

    Returns:
        The stream, of the scenario "domain", with three channels.

    Raises:
        ValueError: if there are fewer than two tasks, or the images have another channel.

    Example:
        >>> from jaxdist.data import digits
        >>> tinted(digits(), tasks=2).x[:, 0, 0, 0].tolist()  # the corner of a digit
        [[240, 80, 184], [172, 61, 155]]
    """
    check_integer("tasks", tasks, 2)
    check_seed(seed)
    if dataset.input_shape[2:] != (1,):
        raise ValueError(f"inputs of shape {dataset.input_shape}: allowed are images (H, W, 1)")

    black, white = pixel_range(dataset)
    dtype = np.uint8 if (black, white) == (0, 255) else np.float32

    def change(x, task):
        color = np.random.default_rng(np.random.SeedSequence(seed, spawn_key=(task,))).random(3)
        return (x + (white - x.astype(float)) * color).astype(dtype)

    stream = _changed(dataset, tasks, change)
    return dataclasses.replace(stream, mean=3 * stream.mean, std=3 * stream.std)


STREAMS: dict[str, Callable[..., Stream]] = {
    "split": split,
    "permuted": permuted,
    "rotated": rotated,
    "tinted": tinted,
}
"""Streams by name: `factory(dataset, seed, **options) -> Stream`."""


def _changed(dataset: Dataset, tasks: int, change: Callable[[np.ndarray, int], Any]) -> Stream:
    """Every task has all examples, changed in its own way."""
    if len(dataset.input_shape) != 3:
        raise ValueError(f"inputs of shape {dataset.input_shape}: allowed are images (H, W, C)")
    masks = np.ones((tasks, tasks, dataset.num_classes), bool)
    of = lambda x, y, task: (change(x, task), y)
    return make_stream(dataset, examples_of(dataset), of, masks)
