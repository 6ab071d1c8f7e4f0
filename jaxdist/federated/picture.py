"""Pictures of partitions: how many examples of each class each client has, and how many in all."""

import os
from collections.abc import Mapping, Sequence
from typing import Any, Literal

import numpy as np

from jaxdist import checks, pictures
from jaxdist.federated.partition import clients_of

_MOST, _RANGES = 100, 10  # rows of classes; more of them, and numbers, are drawn in ranges


def classes_of(labels: np.ndarray) -> tuple[list[str], np.ndarray]:
    """The classes of a column by name, and which of them each example has.

    Args:
        labels: a value of each example, `[n]`. Integers and text are classes, if they are 100 at
            most; of more, and of real numbers, ten ranges are.

    Returns:
        The names of the C classes, in order, and for each example the place of its own, `[n]`.

    Example:
        >>> names, classes = classes_of(np.array([7, 3, 7]))
        >>> names, classes.tolist()
        (['3', '7'], [1, 0, 1])
    """
    values, rows = np.unique(labels, return_inverse=True)
    if values.dtype.kind != "f" and len(values) <= _MOST:
        return [str(value) for value in values], rows
    ranges = np.array_split(values, min(_RANGES, len(values)))
    shown = lambda value: f"{value:.3g}" if values.dtype.kind == "f" else str(value)
    cuts = np.cumsum([*map(len, ranges)])
    names = [f"{shown(part[0])} to {shown(part[-1])}" for part in ranges]
    return names, np.searchsorted(cuts, rows, "right")


def class_counts(partition: Sequence[np.ndarray], labels: np.ndarray) -> np.ndarray:
    """How many examples of each class each client has, `[N, C]` int64.

    Args:
        partition: N index arrays.
        labels: the class of each example of the training set, `[n]`: integers or text, of which
            each that occurs is a column, in order.

    Raises:
        ValueError: if the partition is none of so many examples.

    Example:
        >>> labels = np.array([0, 0, 1, 1, 1])
        >>> class_counts([np.array([0, 2]), np.array([1, 3, 4])], labels).tolist()
        [[1, 1], [1, 2]]
    """
    values, classes = np.unique(labels, return_inverse=True)
    return _counts(partition, classes, len(values))


def heterogeneity(counts: np.ndarray) -> float:
    """How far the clients' classes are from those of all clients together, from 0 to 1.

    mean_i 1/2 sum_c |n_ic / n_i - n_c / n|, the mean total variation distance: 0 where all clients
    have the classes in the same proportions.

    Args:
        counts: examples by client and class, `[N, C]`, as of `class_counts`; none is all 0.

    Example:
        >>> heterogeneity(np.array([[5, 0], [0, 5]])), heterogeneity(np.array([[5, 5], [1, 1]]))
        (0.5, 0.0)
    """
    own = counts / counts.sum(1, keepdims=True)
    whole = counts.sum(0) / counts.sum()
    return float(np.abs(own - whole).sum(1).mean() / 2)


def plot(
    partitions: Sequence[np.ndarray] | Mapping[str, Sequence[np.ndarray]],
    labels: np.ndarray,
    path: str | os.PathLike[str] | None = None,
    *,
    width: Literal["column", "page"] = "column",
) -> Any:
    """Draws the classes by client, and above them how many examples each client has.

    Colours are shares of a client's examples; white is a class that it does not have.

    Args:
        partitions: index arrays, or several such by name: one below the other in a column, two in a
            row on a page.
        labels: the class of each example, `[n]`: integers or text; what else, as `classes_of`.
        path: where to save the picture, if given: as PNG and as PDF, whatever its ending.
        width: that of a column or a page of a paper.

    Returns:
        A matplotlib `Figure`, which notebooks show.

    Raises:
        ValueError: if there is nothing to draw, or a partition is none of so many examples.

    Example:
        >>> from jaxdist import data, federated
        >>> source = data.digits().train
        >>> figure = plot(federated.divide("shards", source, 30, seed=0), source.labels)
        >>> [axes.get_ylabel() for axes in figure.axes]
        ['examples', 'class', "share of the client's examples"]
    """
    checks.check_choice("width", width, tuple(pictures.WIDTHS))
    named = dict(partitions) if isinstance(partitions, Mapping) else {"": partitions}
    if not named or not all(map(len, named.values())):
        raise ValueError("partitions is empty: allowed are one or more, of clients from 1")
    names, rows = classes_of(labels)
    columns = min(len(named), 1 if width == "column" else 2)
    lines = -(-len(named) // columns)
    height = lines * (1.3 + min(1.6, 0.09 * len(names)))
    where = None if path is None else checks.local_path("path", path)
    if where is not None:
        where.parent.mkdir(parents=True, exist_ok=True)
    with pictures.figure(where, pictures.WIDTHS[width], height, ("png", "pdf")) as figure:
        grid = figure.add_gridspec(2 * lines, columns, height_ratios=[1, 2.5] * lines)
        for i, (name, partition) in enumerate(named.items()):
            line, column = divmod(i, columns)
            above = figure.add_subplot(grid[2 * line, column])
            below = figure.add_subplot(grid[2 * line + 1, column], sharex=above)
            above.set_title(name, parse_math=False)
            counts = _counts(partition, rows, len(names))
            image = _draw(above, below, counts, names)
        figure.colorbar(image, ax=figure.axes, label="share of the client's examples", aspect=40)
    return figure


def _counts(partition: Sequence[np.ndarray], classes: np.ndarray, num: int) -> np.ndarray:
    client = clients_of(partition, len(classes))
    has = client >= 0
    cells = np.bincount(client[has] * num + classes[has], minlength=len(partition) * num)
    return cells.reshape(len(partition), num)


def _draw(above: Any, below: Any, counts: np.ndarray, names: list[str]) -> Any:
    sizes = counts.sum(1)
    edges, rows = np.arange(len(sizes) + 1) - 0.5, np.arange(len(names) + 1) - 0.5
    above.stairs(sizes, edges, fill=True, color=pictures.COLORS[0])
    above.set(ylabel="examples", ylim=(0, 1.1 * sizes.max()))
    above.tick_params(bottom=False, labelbottom=False)
    above.grid(visible=False, axis="x")
    share = np.ma.masked_equal(counts / np.maximum(sizes, 1)[:, None], 0)
    colors: dict[str, Any] = {"cmap": "viridis_r", "vmin": 0, "vmax": 1, "rasterized": True}
    image = below.pcolormesh(edges, rows, share.T, **colors)
    below.set(xlabel="client", ylabel="class", xlim=edges[[0, -1]])
    below.grid(visible=False)
    below.xaxis.get_major_locator().set_params(integer=True)
    step = -(-len(names) // 12)
    below.set_yticks(range(0, len(names), step), names[::step], parse_math=False)
    below.invert_yaxis()
    return image
