"""Which changes of its configuration a run may be resumed with."""

import re
from collections.abc import Mapping, Sequence
from typing import Any

from jaxdist.training.run import Run

MAY_CHANGE = (
    *("steps", "epochs", "eval_every", "log_every", "checkpoint_every", "tensorboard"),
    *("wandb", "local", "mesh.fsdp", "mesh.tensor", "until", "read_ahead", "read_processes"),
    *("checkpoint_seconds", "federated.store", "federated.delta", "eval_models", "eval_examples"),
    *(f"teacher.{name}" for name in ("coordinator", "teachers", "secret", "patience", "lease")),
    *("teacher.in_flight", "teacher.most"),
)
"""Keys that may change when a run goes on: its length, what it writes, how it is laid out, where
teachers are and how they are asked; and where the files of the user's own parts are, the keys that
end in `.import`."""

LOCATION = re.compile(r"data\.(\w+_)?(path|dir|train|test)|teacher\.path")
"""Keys that say where data is. `record.check_free` compares the data's fingerprint instead."""

OF_ELASTIC = ("workers", "base_workers", "rescale")
"""Keys that may change besides in an elastic run."""

OF_STAGES = ("steps", "epochs")
"""Keys that may not change in a staged run, because they place its boundaries."""


def check_same(saved: Mapping[str, Any], run: Run, where: str) -> None:
    """Checks that a run may go on where one of the configuration `saved` stopped.

    Raises:
        ValueError: if they differ in more than `MAY_CHANGE`, `LOCATION` and, for an elastic run,
            `OF_ELASTIC`; it names the keys and both values.
    """
    old, new = run.completed(saved), run.description
    fixed = OF_STAGES if run.way.stage_steps else ()
    free = [key for key in MAY_CHANGE if key not in fixed]
    if found := differences(old, new, (*free, *moved(old, new), *OF_ELASTIC * run.elastic)):
        several = "workers" in old and old["workers"] != new.get("workers")
        hint = ", or base_workers for another number of workers" * (several and not run.elastic)
        if run.task.split is not None and old.get("start") != new.get("start"):
            hint += ". If the frozen base has moved, keep --start as it was and add --base"
        raise ValueError(
            f"{where} is of another configuration ({'; '.join(found)}). Nothing was changed; "
            f"use another workdir, or the configuration that it was made with{hint}"
        )


def moved(there: Mapping[str, Any], here: Mapping[str, Any]) -> list[str]:
    """The `LOCATION` keys in which two configurations give different paths."""
    old, new = _flat(there), _flat(here)
    is_path = lambda key: all(isinstance(each.get(key), str | None) for each in (old, new))
    differ = [key for key in sorted(old | new) if old.get(key) != new.get(key)]
    return [key for key in differ if LOCATION.fullmatch(key) and is_path(key)]


def differences(
    there: Mapping[str, Any], here: Mapping[str, Any], may_change: Sequence[str] = ()
) -> list[str]:
    """The keys in which two configurations differ, each with both values."""
    old, new = _flat(there), _flat(here)
    return [
        f"{key}: {_shown(old, key)} there, {_shown(new, key)} here"
        for key in sorted(old | new)
        if not _may_change(key, old, new, may_change)
        and old.get(key) != new.get(key)  # what is None is as if it were not there
    ]


def _may_change(key: str, old: Mapping, new: Mapping, keys: Sequence[str]) -> bool:
    if key == "federated.store" and (old.get(key) is None) != (new.get(key) is None):
        return False  # states are in the checkpoint, or in the file
    return key in keys or key.endswith(".import")


def _shown(flat: Mapping[str, Any], key: str) -> str:
    return repr(flat[key]) if key in flat else "absent"


def _flat(config: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    flat: dict[str, Any] = {}
    for key, value in config.items():
        if isinstance(value, Mapping):
            flat |= _flat(value, f"{prefix}{key}.")
        else:
            flat[f"{prefix}{key}"] = list(value) if isinstance(value, tuple) else value
    return flat
