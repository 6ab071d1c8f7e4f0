"""Old import paths: an import hook that answers with stand-ins for the modules of the table."""

import importlib
import importlib.util
import re
import runpy
import sys
import traceback
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType
from typing import Any

from jaxdist._compat import configs, names, table, warn


class StandIn(ModuleType):
    """A module whose attributes are read from and written to the module that replaced it.

    Deleting an attribute undoes the last assignment through the stand-in, which is how `mock.patch`
    and pytest's `monkeypatch` restore an attribute that they do not find in `__dict__`.
    """

    _new: ModuleType
    _overwritten: dict[str, list[Any]]

    def __getattr__(self, name: str) -> Any:
        old = names.inside(self.__name__, table.NAMES | table.ADAPTED)
        if name == "__all__":
            public = [each for each in vars(self._new) if not each.startswith("_")]
            return [*{*getattr(self._new, name, public), *old}]
        if name in old or name.startswith("__") or not hasattr(self._new, name):
            return names.moved(self.__name__, name)
        return getattr(self._new, name)

    def __setattr__(self, name: str, value: Any) -> None:
        submodule = value is sys.modules.get(f"{self.__name__}.{name}", self)
        if submodule or name.startswith("__"):
            vars(self)[name] = value
            return
        if hasattr(self._new, name):
            self._overwritten.setdefault(name, []).append(getattr(self._new, name))
        setattr(self._new, name, value)

    def __delattr__(self, name: str) -> None:
        if name in vars(self):
            del vars(self)[name]
        elif self._overwritten.get(name):
            setattr(self._new, name, self._overwritten[name].pop())
        else:
            delattr(self._new, name)

    def __dir__(self) -> list[str]:
        return sorted({*dir(self._new), *self.__all__})


def stand_in(module: ModuleType, new: str) -> None:
    """Turns a module into a stand-in for the module `new`."""
    vars(module).update(_new=importlib.import_module(new), _overwritten={})
    module.__class__ = StandIn


def replacement(old: str) -> str | None:
    """The module that replaced an old one, or None."""
    package, _, name = old.rpartition(".")
    if old in table.MODULES or package != table.CONFIG_PACKAGE:
        return table.MODULES.get(old)
    new = f"{table.MODULES[package]}.{name}"
    return new if importlib.util.find_spec(new) else None


def install(package: str) -> None:
    """Makes the old modules of a top-level package importable, and runnable by `python -m`."""
    if not any(isinstance(each, _Hook) and each.package == package for each in sys.meta_path):
        # First, because a leftover __pycache__ would otherwise count as a namespace package.
        sys.meta_path.insert(0, _Hook(package))


def run(old: str) -> None:
    """Runs the replacement of an old script as `__main__`."""
    warn.replaced(f"python -m {old}", f"python -m {table.MODULES[old]}")
    runpy.run_module(table.MODULES[old], run_name="__main__", alter_sys=True)


def advice(error: BaseException) -> str | None:
    """What to import instead, if the error is about `experiments`, which only a checkout has."""
    if not isinstance(error, ModuleNotFoundError) or error.name != "experiments":
        return None
    lines = "\n".join(frame.line or "" for frame in traceback.extract_tb(error.__traceback__))
    path = re.search(r"\b(?:from|import) +(experiments[\w.]*)(?: +import +\(?(\w+))?", lines)
    for old in (f"{path[1]}.{path[2]}", path[1]) if path else ():
        if new := _new_path(old):
            return f"{old} exists only in a checkout of jaxdist; use {new}"
    return "the package experiments exists only in a checkout of jaxdist; run from its root"


def _new_path(old: str) -> str | None:
    if name := _old_config(old):
        return table.CONFIGS[name].flags()
    command = f"jaxdist.cli.{old.removeprefix('experiments.')}"
    forwarded = command.count(".") == 2 and importlib.util.find_spec(command) is not None
    return table.NAMES.get(old) or replacement(old) or (command if forwarded else None)


def _old_config(module: str) -> str | None:
    package, _, name = module.rpartition(".")
    return name if package == table.CONFIG_PACKAGE and name in table.CONFIGS else None


class _Hook:
    """Finds and loads the old modules of one top-level package."""

    def __init__(self, package: str):
        self.package = package

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        if not name.startswith(f"{self.package}.") or not (_old_config(name) or replacement(name)):
            return None
        loader: Any = self
        spec = ModuleSpec(name, loader)
        if name == table.CONFIG_PACKAGE:  # where files of the user's own may still be
            spec.submodule_search_locations = [str(configs.FOLDER)]
        return spec

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        if name := _old_config(module.__name__):
            vars(module)["config"] = names.resolve("jaxdist.recipes.load")(name)
        elif new := replacement(module.__name__):
            warn.replaced(module.__name__, new)
            stand_in(module, new)

    def get_code(self, name: str) -> CodeType:
        return compile(f"import {__name__}; {__name__}.run({name!r})", f"<{name}>", "exec")
