"""Elastic distillation: soft labels from a file, or from teachers that may join and leave.

`TEACHERS` is the table that the command line, the tests and the docs read:
`factory(dataset, **options) -> Dataset`, whose training batches carry soft labels.
"""

import dataclasses
from collections.abc import Callable

from jaxdist.checks import check_above, check_choice
from jaxdist.data import Dataset
from jaxdist.distillation.balance import balance
from jaxdist.distillation.coordinator import LEASE_SECONDS, Coordinator, ask
from jaxdist.distillation.finders import Coordinated, Finder, Listed
from jaxdist.distillation.labels import SoftLabels, read_labels, write_labels
from jaxdist.distillation.link import connect, read_secret, split
from jaxdist.distillation.messages import Message, MessageError
from jaxdist.distillation.reader import (
    WHEN_NONE,
    DistillReader,
    NoTeacherError,
    WhenNone,
    check_options,
)
from jaxdist.distillation.server import Server
from jaxdist.distillation.teacher import Serves, Teacher, input_scale, log_mean, make_label


def none(dataset: Dataset) -> Dataset:
    """No teacher: train on the data set's own labels."""
    return dataset


def file(dataset: Dataset, *, path: str) -> Dataset:
    """Soft labels from a file written by `jaxdist teacher --out`.

    Args:
        dataset: the data.
        path: the .npz file of the training set's soft labels, or a .npy file of logits.

    Raises:
        ValueError: as `read_labels`.
    """
    labelled = read_labels(path, dataset.train, num_classes=dataset.num_classes)
    return dataclasses.replace(dataset, train=labelled)


def service(
    dataset: Dataset,
    *,
    coordinator: str | None = None,
    teachers: tuple[str, ...] = (),
    top: int = 0,
    in_flight: int = 32,
    most: int = 4,
    when_none: WhenNone = "wait",
    patience: float = 60.0,
    lease: float = LEASE_SECONDS,
    secret: str | None = None,
    version: str | None = None,
) -> Dataset:
    """Soft labels requested from teacher servers while the student trains.

    Nobody is asked before the first batch is needed.

    Args:
        dataset: the data.
        coordinator: the address HOST:PORT of the coordinator that assigns teachers.
        teachers: addresses of the teachers, when there is no coordinator.
        top: request only this many of the most probable classes; 0 requests all.
        in_flight: maximum number of batches requested in advance.
        most: maximum number of teachers that each student process asks for.
        when_none: what to do when no teacher answers for `patience` seconds: wait raises an error,
            hard_labels trains without soft labels, last_cached reuses each example's latest soft
            labels.
        patience: seconds without any teacher's answer before `when_none` applies.
        lease: seconds that a teacher has to answer before the request is sent to another.
        secret: file with the secret shared by the coordinator, teachers and students.
        version: model version that the teachers must serve, as shown in the coordinator's status.
            None uses the first teacher's version.

    Raises:
        ValueError: if an option is out of range, or both or no way to find teachers are given.
    """
    where = f"coordinator={coordinator!r}, teachers={teachers}"
    if (coordinator is None) == (not teachers):
        raise ValueError(f"{where}: allowed is one of them, the address HOST:PORT or several")
    for address in teachers if coordinator is None else (coordinator,):
        split(address)
    check_options(top=top, num_classes=dataset.num_classes, in_flight=in_flight, most=most)
    check_choice("when_none", when_none, WHEN_NONE)
    check_above("patience", patience)
    check_above("lease", lease)
    shared = read_secret(secret)
    finder: Finder = Listed(teachers)
    if coordinator is not None:
        finder = Coordinated(coordinator, shared)
    reader = DistillReader(
        dataset.train,
        finder,
        num_classes=dataset.num_classes,
        input_shape=dataset.input_shape,
        top=top,
        in_flight=in_flight,
        most=most,
        when_none=when_none,
        patience=patience,
        lease=lease,
        secret=shared,
        version=version,
        say=lambda line: print(line, flush=True),
        scale=input_scale(dataset),
    )
    return dataclasses.replace(dataset, train=reader)


TEACHERS: dict[str, Callable[..., Dataset]] = {"none": none, "file": file, "service": service}
"""Where soft labels come from, by name: `factory(dataset, **options) -> Dataset`."""

__all__ = [
    "TEACHERS",
    "Coordinated",
    "Coordinator",
    "DistillReader",
    "Finder",
    "Listed",
    "Message",
    "MessageError",
    "NoTeacherError",
    "Server",
    "Serves",
    "SoftLabels",
    "Teacher",
    "ask",
    "balance",
    "connect",
    "file",
    "log_mean",
    "make_label",
    "none",
    "read_labels",
    "read_secret",
    "service",
    "write_labels",
]
