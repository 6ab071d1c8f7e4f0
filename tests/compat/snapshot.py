"""Records the public surface of a release: `python tests/compat/snapshot.py VERSION COMMIT`.

The commit is unpacked and inspected in a process of its own. `releases/VERSION.json` gets one line
for each item that no earlier snapshot has in the same form, so record releases in order. The tests
describe today's code with the same functions.
"""

import contextlib
import dataclasses
import importlib
import inspect
import io
import json
import os
import re
import runpy
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any
from unittest import mock

HERE = Path(__file__).resolve().parent
RELEASES = HERE / "releases"
FOR_CONFIG_FILES = ("config", "components", "pace", "configs", "configs.recipes")
"""The modules of `experiments` that a user's config file imports."""
FOR_OWN_PARTS = ("rules.base", "robust.base", "compression.base", "training.multihost")
"""Modules of `jaxdist` that no package exports, and that the documents tell users to import."""
BASE = "digits_mgrawa"
"""The config whose flags are recorded. Those of the others are the keys of their values."""


def signature(function: Any) -> str | None:
    """The arguments as in a `def`, with `?` for a default that is no plain constant."""
    try:
        parameters = inspect.signature(function).parameters.values()
    except (TypeError, ValueError):
        return None
    words: list[str] = []
    for each in parameters:
        if each.kind is each.KEYWORD_ONLY and not any(word[0] == "*" for word in words):
            words.append("*")
        stars = {each.VAR_POSITIONAL: "*", each.VAR_KEYWORD: "**"}.get(each.kind, "")
        plain = isinstance(each.default, int | float | str | None)
        default = "" if each.default is each.empty else f"={each.default!r}" if plain else "=?"
        words.append(stars + each.name + default.replace(" ", "_"))
    return " ".join(words)


def flags(module: str) -> list[str]:
    """The flags in the help of `python -m MODULE`, and `--flag=choice` for each choice."""
    config = {"experiments.train": ["--config", BASE], "experiments.sweep": ["--configs", BASE]}
    with (
        mock.patch.object(sys, "argv", [module, *config.get(module, []), "--help"]),
        mock.patch.dict(os.environ, COLUMNS="100"),
        contextlib.redirect_stdout(io.StringIO()) as text,
        contextlib.suppress(SystemExit),
    ):
        runpy.run_module(module, run_name="__main__")
    found = set()
    for line in re.findall(r"(?m)^(?:│ |  )(-\S+(?: \S+)*)", text.getvalue()):
        for flag, choices in re.findall(r"(?:^|, )(--\w[\w.-]*)(?: \{([\w,.]+)\}(?!\|))?", line):
            found |= {flag, *(f"{flag}={choice}" for choice in choices.split(",") if choice)}
    return sorted(found)


def values(plain: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    """The values of `Config.plain()` by the name of their flag."""
    flat = {}
    for key, value in plain.items():
        flat |= (
            values(value, f"{prefix}{key}.") if isinstance(value, dict) else {prefix + key: value}
        )
    return flat


def read(version: str) -> dict[str, Any]:
    """The items of a snapshot, by "KIND NAME"."""
    return json.loads((RELEASES / f"{version}.json").read_text())


def configs(version: str) -> dict[str, dict[str, Any]]:
    """The values of each config. Each is stored as what it changes in and drops from the last."""
    found, own = {}, {}
    for key, item in read(version).items():
        if key.startswith("config "):
            changed, dropped = item
            own = {name: value for name, value in own.items() if name not in dropped.split()}
            found[key.removeprefix("config ")] = own = own | changed
    return found


def versions() -> list[str]:
    """The releases that have a snapshot, oldest first."""
    return sorted((file.stem for file in RELEASES.glob("*.json")), key=_numbers)


def _numbers(version: str) -> list[int]:
    return [int(part) for part in version.split(".")]


def _is_ours(x: Any) -> bool:
    return str(getattr(x, "__module__", "")).partition(".")[0] in ("jaxdist", "experiments")


def _names(path: str) -> Iterator[tuple[str, str | None]]:
    """The exports of a module, or else what it defines, and the members of its classes."""
    module = importlib.import_module(path)
    defined = [name for name, x in vars(module).items() if getattr(x, "__module__", "") == path]
    for name in getattr(module, "__all__", [name for name in defined if name[0] != "_"]):
        x = getattr(module, name)
        if inspect.ismodule(x):
            yield from _names(x.__name__)
        yield f"{path}:{name}", signature(x) if _is_ours(x) else None
        if isinstance(x, Mapping):
            yield from ((f"{path}:{name}:{key}", None) for key in x if isinstance(key, str))
        elif inspect.isclass(x) and _is_ours(x):
            fields = [f.name for f in dataclasses.fields(x)] if dataclasses.is_dataclass(x) else []
            for member in {*vars(x), *fields} - {*getattr(x, "_fields", ())}:
                if member[0] != "_":
                    method = (
                        inspect.isroutine(y := getattr(x, member, None)) and member not in fields
                    )
                    yield f"{path}:{name}:{member}", signature(y) if method else None


def _surface(root: Path) -> Iterator[tuple[str, Any]]:
    """Every item of the release that is unpacked in `root`."""
    files = [file for top in ("jaxdist", "experiments") for file in (root / top).rglob("*.py")]
    dotted = lambda file: ".".join(file.relative_to(root).with_suffix("").parts)
    modules = {dotted(file).removesuffix(".__init__"): file for file in sorted(files)}
    for package in sorted({name.rpartition(".")[0] for name in modules} - {""}):
        inside = [name for name in modules if name.rpartition(".")[0] == package]
        yield f"modules {package}", " ".join(name.rpartition(".")[2] for name in inside)
    public = [name for name in modules if re.fullmatch(r"jaxdist(\.[a-z]\w*)?", name)]
    public += [f"jaxdist.{name}" for name in FOR_OWN_PARTS]
    public += [f"experiments.{name}" for name in FOR_CONFIG_FILES]
    for module in public:
        if module in modules:
            yield from ((f"name {name}", arguments) for name, arguments in _names(module))
    for name, file in modules.items():
        command = re.fullmatch(r"experiments\.(\w+|launch\.__main__|studies\.\w+\.run)", name)
        if command and '"__main__"' in file.read_text():
            name = name.removesuffix(".__main__")
            yield f"flags {name}", " ".join(flags(name))
    moved = "jaxdist.recipes" in modules
    recipes, before = (
        importlib.import_module("jaxdist.recipes" if moved else "experiments.configs"),
        {},
    )
    for name in sorted(recipes.available()):
        own = values(recipes.load(name).plain())
        changed = {key: value for key, value in own.items() if before.get(key, ...) != value}
        yield f"config {name}", [changed, " ".join(key for key in before if key not in own)]
        before = own
    if "experiments.config" in modules:  # 0.1.0
        for name, program in runpy.run_path(str(HERE / "program.py"))["PROGRAMS"].items():
            yield f"program {name}", program()


def _record(version: str) -> None:
    """Writes the snapshot of the release in the working directory."""
    root = Path.cwd()
    sys.path[0] = str(root)
    assert Path(importlib.import_module("jaxdist").__file__).is_relative_to(root)
    earlier = [read(each) for each in versions() if _numbers(each) < _numbers(version)]
    lines = [
        f"{json.dumps(key)}: {json.dumps(value)}"
        for key, value in sorted(dict(_surface(root)).items())
        if key.startswith("config ") or all(known.get(key, ...) != value for known in earlier)
    ]
    (RELEASES / f"{version}.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")


def main(version: str, commit: str | None = None) -> None:
    """Unpacks the commit and records it. Without one, records the working directory."""
    if commit is None:
        return _record(version)
    archive = subprocess.run(["git", "archive", commit], capture_output=True, check=True).stdout
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["tar", "x"], input=archive, cwd=folder, check=True)
        command, env = [sys.executable, HERE / "snapshot.py", version], {"JAX_PLATFORMS": "cpu"}
        subprocess.run(command, cwd=folder, env=os.environ | env, check=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
