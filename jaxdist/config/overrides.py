"""Changes a configuration from Python, as flags do on the command line."""

import dataclasses
import os
from collections.abc import Mapping
from typing import Any

import numpy as np

from jaxdist.config.components import SLOTS, Component, read_component
from jaxdist.config.config import Config
from jaxdist.config.options import fits, shown
from jaxdist.names import lookup


def override(config: Config, /, **changes: Any) -> Config:
    """Returns a copy of a configuration with some values replaced.

    Args:
        config: the configuration.
        **changes: new values by field name. A component takes another factory, as a `Component`
            or as text (`shards="dirichlet(alpha=0.1)"`). A component or a group such as `clock`
            also takes a dict of its options (`optimizer={"momentum": 0.0}`), and a dotted name
            sets one option, after any change of factory (`**{"rule.period": 4}`).

    Raises:
        ValueError: for an unknown name, with the nearest known one, for a value of the wrong
            type, and for an option that is given twice.

    Example:
        >>> from jaxdist.config import component
        >>> config = Config(data=component("data", "digits"), model=component("model", "mlp"))
        >>> changed = override(config, steps=20, rule="diloco(period=8)", mesh={"fsdp": 2})
        >>> changed.steps, changed.rule.period, changed.mesh.fsdp
        (20, 8, 2)
    """
    whole, options = grouped(changes)
    for name in whole.keys() & SLOTS.keys():
        whole[name] = _component(name, whole[name])
    for name, given in options.items():
        lookup(_fields(config), name, "config key")
        group = whole.get(name, getattr(config, name))
        if not dataclasses.is_dataclass(group):
            raise ValueError(f"{name}={given!r}: {name} has no options; give it a single value")
        whole[name] = _replace(group, given, f"{name}.")
    return _replace(config, whole, "")


def grouped(changes: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, dict[str, Any]]]:
    """Splits overrides into whole fields, and the options of each component or group."""
    whole: dict[str, Any] = {}
    options: dict[str, dict[str, Any]] = {}
    for key, value in changes.items():
        name, dot, option = key.partition(".")
        if not dot and not isinstance(value, Mapping):
            whole[name] = value
            continue
        given = {option: value} if dot else value
        if twice := options.setdefault(name, {}).keys() & given.keys():
            raise ValueError(f"{name}.{min(twice)} is given twice; give it once")
        options[name].update(given)
    return whole, options


def _component(slot: str, value: Any) -> Component:
    if isinstance(value, str):
        return read_component(f"{slot}={value}")[1]
    if not isinstance(value, Component):
        raise ValueError(
            f"{slot}={value!r}: expected a factory's name, a Component or a dict of options; "
            f"add a factory of your own with jaxdist.config.register"
        )
    if SLOTS[slot].get(value.factory) != value.make:
        raise ValueError(f"{slot}={value!r}: {value.factory!r} is not a {slot} factory")
    return value


def _fields(group: Any) -> dict[str, Any]:
    return {field.name: field.type for field in dataclasses.fields(group)}


def _replace(group: Any, changes: Mapping[str, Any], prefix: str) -> Any:
    """`dataclasses.replace`, after checking names and types."""
    checked = {}
    for name, value in changes.items():
        kind = lookup(_fields(group), name, f"option of {prefix[:-1]}:" if prefix else "config key")
        if isinstance(value, os.PathLike):
            value = os.fspath(value)
        elif isinstance(value, np.generic):
            value = value.item()
        if not fits(value, kind):
            raise ValueError(f"{prefix}{name}={value!r}: expected {shown(kind)}")
        checked[name] = tuple(value) if isinstance(value, list) else value
    return dataclasses.replace(group, **checked)
