"""Old names in modules that still exist: attributes, methods and keyword arguments."""

import functools
import importlib
import inspect
import sys
from collections.abc import Callable, Mapping
from typing import Any

from jaxdist._compat import adapters, table, warn


def keep(module: str) -> None:
    """Gives a module the old names that the table has for it. It calls this in its last line."""
    namespace = vars(sys.modules[module])
    if inside(module, table.NAMES | table.ADAPTED):
        namespace["__getattr__"] = functools.partial(moved, module)
    for name, methods in inside(module, table.METHODS).items():
        for old, new in methods.items():
            setattr(namespace[name], old, _method(namespace[name], old, new))
    for name, keywords in inside(module, table.KEYWORDS).items():
        namespace[name] = _with_keywords(namespace[name], keywords)


def inside(module: str, rows: Mapping[str, Any]) -> dict[str, Any]:
    """The rows of a table that belong to a module, by the last part of their name."""
    split = ((*path.rpartition("."), row) for path, row in rows.items())
    return {name: row for parent, _, name, row in split if parent == module}


def moved(module: str, name: str) -> Any:
    """What an old name stands for, with a warning.

    Raises:
        AttributeError: if the table has no such name.
    """
    old = f"{module}.{name}"
    if old in table.ADAPTED:
        warn.replaced(old, table.ADAPTED[old])
        return adapters.ADAPTERS[name]()
    if old not in table.NAMES:
        raise AttributeError(f"module {module!r} has no attribute {name!r}")
    warn.replaced(old, table.NAMES[old])
    return resolve(table.NAMES[old])


def resolve(path: str) -> Any:
    """The attribute of a module, given as "module.attribute"."""
    module, _, name = path.rpartition(".")
    return getattr(importlib.import_module(module), name)


def _method(kind: type, old: str, new: str) -> Callable[..., Any]:
    @functools.wraps(getattr(kind, new))
    def method(self: Any, *args: Any, **options: Any) -> Any:
        warn.replaced(f"{kind.__name__}.{old}", f"{kind.__name__}.{new}")
        return getattr(self, new)(*args, **options)

    method.__doc__ = f"Deprecated name of `{new}`."
    return method


def _with_keywords(function: Callable[..., Any], keywords: Mapping[str, str]) -> Any:
    name = function.__name__

    @functools.wraps(function)
    def call(*args: Any, **options: Any) -> Any:
        for old in keywords.keys() & options.keys():
            new = keywords[old]
            if new in options:
                raise TypeError(f"{name}() got both {new} and its old name {old}")
            warn.replaced(f"{name}({old}=)", f"{name}({new}=)")
            options[new] = options.pop(old)
        return function(*args, **options)

    signature = inspect.signature(function)
    parameters = [
        each.replace(default=None) if each.name in keywords.values() else each
        for each in signature.parameters.values()
    ]
    parameters.append(inspect.Parameter("deprecated", inspect.Parameter.VAR_KEYWORD))
    vars(call)["__signature__"] = signature.replace(parameters=parameters)
    return call
