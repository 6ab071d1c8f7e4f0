"""What each release offered is still there: modules, names, arguments, flags and config values."""

import dataclasses
import importlib
import importlib.util
import inspect
import pkgutil
import re
import shlex
import sys
from collections.abc import Mapping

import pytest

import experiments  # noqa: F401, which makes its old modules importable
from jaxdist import recipes
from jaxdist._compat import table
from jaxdist.cli import train
from tests.compat import snapshot

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning")
each_release = pytest.mark.parametrize("version", snapshot.versions())

REWRITTEN = {"jaxdist.training.beside", "jaxdist.training.counted", "jaxdist.training.rounds"}
"""Inner modules of 0.1.0 that exported nothing, and whose functions became `training.ways`."""


def items(version, kind):
    split = ((*key.split(" ", 1), value) for key, value in snapshot.read(version).items())
    found = {name: value for each, name, value in split if each == kind}
    assert found
    return found


def broken_calls(before, now):
    """How a call with the arguments `before` could fail or change with the arguments `now`."""
    parse = lambda text: {word.partition("=")[0]: word.partition("=")[2] for word in text.split()}
    positional = lambda text: {name: i for i, name in enumerate(parse(text.partition("*")[0]))}
    old, new = parse(before), parse(now)
    any_keyword = any(name.startswith("**") for name in new)
    for name, default in old.items():
        if name.startswith("*"):
            if name != "*" and not any(n != "*" and n.count("*") == name.count("*") for n in new):
                yield f"{name} is gone"
        elif name not in new:
            if not any_keyword:
                yield f"{name} is gone"
        elif name in positional(before) and positional(now).get(name) != positional(before)[name]:
            yield f"{name} moved"
        if default and new.get(name, default) not in (default, "None", "?"):  # or chosen later
            yield f"the default of {name} changed"
    for name, default in new.items():
        if name not in old and not default and not name.startswith("*"):
            yield f"{name} is required"


@pytest.mark.parametrize(
    ("now", "broken"),
    [
        ("a b=1 new=2 * c=3 d=4", []),
        ("a b=1", ["c is gone"]),
        ("a new=2 b=1 * c=3", ["b moved"]),
        ("a * b=1 c=3", ["b moved"]),
        ("a b=2 * c=3", ["the default of b changed"]),
        ("a b=1 * c=3 d", ["d is required"]),
    ],
)
def test_the_comparison_of_arguments(now, broken):
    assert list(broken_calls("a b=1 * c=3", now)) == broken


@each_release
def test_modules_can_be_found(version):
    packages = items(version, "modules")
    modules = [f"{package}.{name}" for package, names in packages.items() for name in names.split()]
    gone = {name for name in modules if importlib.util.find_spec(name) is None}
    assert gone <= REWRITTEN


@each_release
def test_names_take_their_old_arguments(version):
    broken = {}
    for path, before in items(version, "name").items():
        module, name, *member = path.split(":", 2)
        x = getattr(importlib.import_module(module), name)
        if member and isinstance(x, Mapping):
            x = x[member[0]]
        elif member:
            fields = [f.name for f in dataclasses.fields(x)] if dataclasses.is_dataclass(x) else []
            x = None if member[0] in fields else getattr(x, member[0])
        if before is not None and (why := [*broken_calls(before, snapshot.signature(x))]):
            broken[path] = why
    assert not broken


@pytest.mark.filterwarnings("ignore:.* found in sys.modules:RuntimeWarning")
@each_release
def test_commands_take_their_old_flags(version):
    gone = {
        command: missing
        for command, flags in items(version, "flags").items()
        if (missing := {*flags.split()} - {*snapshot.flags(command)})
    }
    assert not gone


def changed(before, config):
    now = snapshot.values(config.plain())
    return {key: now.get(key, "gone") for key in before if now.get(key, "gone") != before[key]}


@each_release
def test_configs_have_their_old_values(version):
    found = snapshot.configs(version)
    assert len(found) > 50
    assert {n: c for n, old in found.items() if (c := changed(old, recipes.load(n)))} == {}


def test_the_old_config_names_are_those_that_are_gone():
    gone = snapshot.configs("0.1.0").keys() - recipes.available().keys()
    assert gone == table.CONFIGS.keys()
    assert len(gone) == 88


def test_the_rule_that_a_warning_names_gives_the_old_options():
    released = snapshot.configs("0.1.0")
    for name, recipe in table.CONFIGS.items():
        differing = changed(released[name], recipes.load(recipe.config, recipe.rule))
        assert differing.keys() <= ({"model.factory", "model.heads"} if recipe.parts else set())


def test_the_flags_that_a_warning_names_give_the_old_values(monkeypatch, tmp_path):
    """One name of each kind goes through `jaxdist train`, up to where the run would be built.

    The flags of the others differ only in the rule, which `recipes.load` applies for both.
    """

    class BuiltError(BaseException):
        pass

    def build(config, **_):
        raise BuiltError(config)

    monkeypatch.setattr("jaxdist.config.build", build)
    released = snapshot.configs("0.1.0")
    kinds = {recipe._replace(rule=""): name for name, recipe in table.CONFIGS.items()}
    for name in kinds.values():
        with pytest.warns(DeprecationWarning, match=f"config '{name}' is deprecated") as warned:
            of_name = recipes.load(name)
        flags = shlex.split(str(warned[0].message).partition("; use ")[2])
        with pytest.raises(BuiltError) as built:
            train.main([*flags, "--workdir", str(tmp_path)])
        assert built.value.args == (of_name,)
        assert changed(released[name], of_name) == {}, name


def test_old_configs_do_without_what_their_recipes_gained():
    """No key of 0.1.0 shows these, because it had neither random crops nor other tasks."""
    assert recipes.load("imagenet").data.random_crop == 0.08
    assert recipes.load("imagenet_mgrawa").data.random_crop is None
    assert recipes.load("transformer").task.factory == "language_model"
    assert recipes.load("transformer_lasgd").task.factory == "classification"


@pytest.mark.parametrize("old", table.MODULES)
def test_an_old_module_warns_and_gives_the_new_objects(old, monkeypatch):
    monkeypatch.delitem(sys.modules, old, raising=False)
    with pytest.warns(DeprecationWarning, match="is deprecated") as warned:
        module = importlib.import_module(old)
    assert str(warned[-1].message) == f"{old} is deprecated; use {table.MODULES[old]}"
    new = importlib.import_module(table.MODULES[old])
    own = [name for name, x in vars(new).items() if inspect.isfunction(x) and name[0] != "_"]
    own = [name for name in own if f"{old}.{name}" not in table.NAMES]
    assert all(getattr(module, name) is getattr(new, name) for name in own)


def test_a_moved_name_warns_and_is_the_new_object():
    for old, new in table.NAMES.items():
        module, _, name = old.rpartition(".")
        with pytest.warns(DeprecationWarning, match=re.escape(f"{old} is deprecated; use {new}")):
            found = getattr(importlib.import_module(module), name)
        assert found is pkgutil.resolve_name(":".join(new.rsplit(".", 1)))


def test_the_upgrade_guide_gives_the_flags_of_the_warnings():
    guide = (snapshot.HERE.parents[1] / "docs" / "upgrading.md").read_text()
    gossip = re.findall(r"`(\w+)`", re.search(r"(?s)The gossip rules are (.*?)\.\n", guide)[1])
    rows = re.findall(r"(?m)^\| `(\w+)`(?:, (\w+) rules)? \| `(--config .*)` \|$", guide)
    for name, recipe in table.CONFIGS.items():
        kinds = ("", "gossip" if recipe.rule in gossip else "other")
        filled = [[cell.replace("RULE", recipe.rule) for cell in row] for row in rows]
        assert [new for old, kind, new in filled if old == name and kind in kinds] == [
            recipe.flags()
        ]
