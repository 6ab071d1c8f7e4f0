"""A pool: a data set whose labels are there, but are shown only of what was asked for."""

import dataclasses
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from jaxdist.active.strategies import STRANGER, UNLABELLED
from jaxdist.checks import check_choice, check_integer, check_seed, reject
from jaxdist.data import Dataset, TreeSource


class Pool(NamedTuple):
    """Examples that may be labelled, and the test set by which a model of them is judged.

    Attributes:
        dataset: its training part is the pool.
        labels: the class of each example, `[N]` int32; `STRANGER` of one out of distribution,
            which costs as much as any other, and teaches nothing.
    """

    dataset: Dataset
    labels: np.ndarray


def pool_of(dataset: Dataset, classes: Sequence[int] | None = None) -> Pool:
    """The pool of a data set's training examples.

    Args:
        dataset: with one class an example.
        classes: those that are to be learned, which become 0, 1, ...; examples of all others are
            strangers in the pool, and are not in the test set. None for all.

    Raises:
        ValueError: if the examples have no classes, fewer than two are to be learned, or one of
            them is not there; if a label is invalid, such as `UNLABELLED`.

    Example:
        >>> from jaxdist import data
        >>> pool = pool_of(data.digits(), classes=(3, 8))
        >>> np.unique(pool.labels, return_counts=True)[1].tolist(), pool.dataset.num_classes
        ([1151, 147, 139], 2)
    """
    try:
        labels = dataset.train.labels
    except ValueError:
        raise ValueError("dataset.train has no labels: allowed is one class an example") from None
    check_labels("dataset.train", labels, None if classes is None else dataset.num_classes)
    if classes is None:
        return Pool(dataset, labels)
    there = tuple(np.unique(labels[labels != STRANGER]).tolist())
    for label in classes:
        check_choice("classes", label, there)
    if len({*classes}) < max(2, len(classes)):
        reject("classes", classes, "two different ones or more")
    check_labels("dataset.test", dataset.test.labels, dataset.num_classes)
    number = np.full(dataset.num_classes + 1, STRANGER, np.int32)  # the last is for STRANGER
    number[list(classes)] = np.arange(len(classes))
    train, test = number[labels], number[dataset.test.labels]
    x, _ = dataset.train[np.arange(len(train))]
    test_x, _ = dataset.test[rows := np.flatnonzero(test != STRANGER)]
    known = dataclasses.replace(
        dataset,
        train=TreeSource((x, train), train),
        test=TreeSource((test_x, test[rows]), test[rows]),
        num_classes=len(classes),
        class_names=tuple(dataset.class_names[i] for i in classes if dataset.class_names),
    )
    return Pool(known, train)


def check_labels(
    name: str, labels: np.ndarray, classes: int | None = None, *, strangers: bool = True
) -> None:
    """Raises a ValueError unless every label `[N]` is a class or, with `strangers`, `STRANGER`."""
    labels = np.asarray(labels)
    valid = (labels >= (STRANGER if strangers else 0)) & (labels < (classes or np.inf))
    if (wrong := np.flatnonzero(~valid | (labels != np.round(labels)))).size:
        label = labels.flat[wrong[0]]
        expected = "a class from 0" + (f" to {classes - 1}" if classes else "")
        advice = {
            UNLABELLED: ". active.run simulates labelling and needs every label in advance; for "
            "examples that are UNLABELLED, call active.choose",
            STRANGER: ". Only examples marked STRANGER in pool.labels may be out of distribution; "
            "pool_of(dataset, classes=...) removes them from the test set",
        }.get(label, "")
        raise ValueError(
            f"{name} has {wrong.size} invalid labels, first {label} for example {wrong[0]}: "
            f"expected {expected}{advice}"
        )


def first(pool: Pool, seed: int, size: int) -> np.ndarray:
    """What is labelled before anything is known: two examples of each class, then any of the pool.

    Args:
        pool: the pool.
        seed: decides which; every strategy begins with the same ones.
        size: how many.

    Returns:
        Their indices, `[size]` int32.

    Raises:
        ValueError: if there are not two of each class, or `size` is none that holds them.

    Example:
        >>> from jaxdist import data
        >>> pool = pool_of(data.digits())
        >>> np.bincount(pool.labels[first(pool, seed=0, size=20)]).tolist()
        [2, 2, 2, 2, 2, 2, 2, 2, 2, 2]
    """
    check_seed(seed)
    check_labels("pool.labels", pool.labels)
    classes, counts = np.unique(pool.labels[pool.labels != STRANGER], return_counts=True)
    if not len(classes) or counts.min() < 2:
        reject("pool.labels", pool.labels, "those with two examples or more of each class")
    check_integer("start", size, 2 * len(classes), note=", two of each class")
    check_integer("start", size, 1, len(pool.labels), ", the examples")
    order = np.random.default_rng(seed).permutation(len(pool.labels))
    of_each = [order[pool.labels[order] == label][:2] for label in classes]
    chosen = np.concatenate(of_each)
    rest = order[~np.isin(order, chosen)]
    return np.concatenate([chosen, rest])[:size].astype(np.int32)
