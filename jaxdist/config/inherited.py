"""Settings that a resumed run inherits from its folder, because earlier releases differed."""

import dataclasses
from collections.abc import Mapping
from typing import Any

from jaxdist.config.components import EARLIER_READING, component, read_plain
from jaxdist.config.config import Config, completed
from jaxdist.models.transformer import SIZES
from jaxdist.training.migration import pinned

_SIZE = ("width", "depth", "heads")


def inherited(config: Config, saved: Mapping[str, Any]) -> Config:
    """The configuration with which a saved run is resumed; `config` itself if nothing is inherited.

    A component is inherited only if it differs from the given one in nothing but what 0.1.0 did by
    default. Any other difference remains, so that the folder is refused as another run's.

    Args:
        config: the configuration that the command describes today.
        saved: the description in the run's folder.
    """
    saved, given = completed(saved), config.plain()
    as_before = pinned(given)
    slots = [
        slot
        for slot in ("rule", "model")
        if as_before[slot] != given[slot] and _sized(as_before[slot]) == _sized(saved.get(slot))
    ]
    was_classification = saved.get("task") == component("task", "classification").plain()
    if "model" in slots and was_classification and config.task.factory == "language_model":
        slots.append("task")  # 0.1.0 trained Transformers on the same loss, but reported accuracy
    components: dict[str, Any] = {slot: read_plain(slot, saved[slot]) for slot in slots}
    data, reading = saved.get("data"), EARLIER_READING.get(config.data.factory, {})
    if isinstance(data, Mapping) and data.get("factory") == config.data.factory:
        kept = {name: old for name, old in reading.items() if data.get(name) == old}
        if (as_read := dataclasses.replace(config.data, **kept)) != config.data:
            components["data"] = as_read
    return dataclasses.replace(config, **components) if components else config


def _sized(part: Any) -> Any:
    """A Transformer's options with its sizes spelled out, as 0.1.0 recorded them."""
    if not isinstance(part, dict) or part.get("size") not in [*SIZES]:
        return part
    defaults = zip(_SIZE, SIZES[part["size"]], strict=True)
    return part | {name: part.get(name) or default for name, default in defaults}
