"""A finished run's re-estimated BatchNorm statistics, stored so that loading needs no data."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from jaxdist import storage
from jaxdist.training import portable


def write(path: Path, statistics: Mapping[str, Any], step: int) -> None:
    """Writes the statistics of the "mean" and, if there is one, of the "center"."""
    portable.write(path, portable.portable(({}, dict(statistics)), step=str(step)), force=True)


def read(path: Path, step: int) -> dict[str, Any]:
    """The stored arrays by name, if they belong to this step; else none."""
    if not storage.is_file(path):
        return {}
    stored = portable.read(path)
    return stored.leaves if stored.about.get("step") == str(step) else {}


def of_model(stored: Mapping[str, Any], name: str, like: Any) -> Any:
    """The statistics of the "mean" or the "center" from `read`, as a tree like `like`."""
    return portable.replaced(({}, {name: like}), stored).state[name]
