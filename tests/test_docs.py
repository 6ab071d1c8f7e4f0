"""The docs: nothing public is left out, links lead somewhere, code runs, commands are read."""

import argparse
import ast
import doctest
import importlib
import importlib.util
import inspect
import itertools
import re
import shlex
import sys
from pathlib import Path

import pytest

import jaxdist
from jaxdist import rules
from jaxdist.active import STRATEGIES
from jaxdist.cli.sweep import _jobs
from jaxdist.config import SLOTS
from jaxdist.continual import METHODS
from jaxdist.federated import ALGORITHMS
from jaxdist.reporting.panels import read_labels

ROOT = Path(__file__).parents[1]
PAGES = sorted((ROOT / "docs").rglob("*.md"))
DOCUMENTS = [ROOT / "README.md", ROOT / "CONTRIBUTING.md", *PAGES]
FENCED = re.compile(r"^( *)```(\w*)\n(.*?)^\1```", re.MULTILINE | re.DOTALL)
NAV = re.findall(r"^ +- (?:[^:\n]+: )?(\S+\.md)$", (ROOT / "mkdocs.yml").read_text(), re.MULTILINE)
PARTS = {  # a row of RULES holds its factory
    slot: {name: getattr(factory, "factory", factory) for name, factory in known.items()}
    for slot, known in SLOTS.items()
}


def text_of(name):
    return (ROOT / name).read_text()


@pytest.fixture(scope="module")
def reference():
    spec = importlib.util.spec_from_file_location("reference", ROOT / ".ci" / "reference.py")
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


# what there is


def resolve(path):
    module, _, name = path.rpartition(".")
    return getattr(importlib.import_module(module), name)


def test_every_public_name_has_an_entry_in_the_reference(reference):
    text = "".join(reference.pages().values())
    described = re.findall(r"^::: (\S+)$", text, re.MULTILINE)
    assert len(described) == len({*described}) > 250
    shown = [resolve(path) for path in described]
    rooms = [f"jaxdist.{room}" for room in reference.rooms()]
    modules = ["jaxdist", *rooms, "jaxdist.rules.base", "jaxdist.training.ways"]
    missing = []
    while modules:
        module = importlib.import_module(modules.pop())
        for name in {*reference.public(module)} - {"__version__"}:
            x, path = getattr(module, name), f"{module.__name__}.{name}"
            if inspect.ismodule(x):
                modules += [] if x.__name__ in rooms else [x.__name__]
            elif path not in described and not any(x is each for each in shown):
                missing.append(path)
    factories = {f"{slot}={n}": f for slot, known in PARTS.items() for n, f in known.items()}
    assert [n for n, f in factories.items() if not any(f is each for each in shown)] == []
    assert missing == []
    text = "\n".join(map(text_of, DOCUMENTS))
    imported = re.findall(r"^(?:>>> )? *from (jaxdist[\w.]*) import (.+)$", text, re.MULTILINE)
    names = [(module, name) for module, given in imported for name in given.split(", ")]
    assert len(names) > 20
    for module, name in names:
        x = getattr(importlib.import_module(module), name)
        assert inspect.ismodule(x) or any(x is each for each in shown), f"{module}.{name}"


def test_every_module_is_an_attribute_of_the_package(reference):
    modules = {*reference.rooms()} - {*reference.SUPPORT}
    assert {*jaxdist.__all__} == modules | {"Workers", "__version__", "load", "sample"}
    assert [*jaxdist.__all__] == dir(jaxdist)
    assert all(inspect.ismodule(getattr(jaxdist, name)) for name in modules)


def test_what_lacks_its_packages_names_the_extra(monkeypatch):
    def lacking(name):
        raise ModuleNotFoundError(f"No module named 'flax' for {name}", name="flax")

    monkeypatch.setattr(importlib, "import_module", lacking)
    with pytest.raises(ModuleNotFoundError, match=r"jaxdist.load needs flax: .*\.\[train\]"):
        _ = jaxdist.load


def test_every_page_is_in_the_navigation_and_everything_there_exists(reference):
    made = {*reference.pages(), *reference.ELSEWHERE}
    written = {str(path.relative_to(ROOT / "docs")) for path in PAGES}
    assert {*NAV} - made == written
    assert {*reference.pages()} <= {*NAV}
    assert len(NAV) == len({*NAV})


def test_every_rule_is_in_the_table_of_situations_and_has_its_cost():
    text = text_of("docs/which_rule.md")
    table = [line for line in text.splitlines() if line.startswith("| ")]
    in_table = {name for line in table for name in re.findall(r"`(\w+)`", line.split("|")[2])}
    assert in_table == {*rules.RULES}
    assert {*re.findall(r"^(\w+) +[\d.]+ MB", text, re.MULTILINE)} == {*rules.RULES}


def test_every_part_of_a_configuration_is_in_the_table_of_parts():
    _, _, table = text_of("docs/command_line.md").partition("| Component | Choices |\n")
    rows = re.findall(r"^\| ([\w, ]+) \| (.*) \|$", table.partition("\n\n")[0], re.MULTILINE)
    shown = {slot: re.findall(r"`(\w+)`", row) for slots, row in rows for slot in slots.split(", ")}
    assert shown.keys() == SLOTS.keys()
    for slot in SLOTS.keys() - {"rule", "algorithm", "partition"}:  # these have pages
        assert {*shown[slot]} == {*SLOTS[slot]}, slot


def test_every_rule_has_its_equation_and_its_call_with_the_defaults():
    text = text_of("docs/rules.md")
    parts = dict(re.findall(r"^### `(\w+)`\n(.*?)(?=^##|\Z)", text, re.MULTILINE | re.DOTALL))
    assert [*parts] == [*rules.RULES]
    for name, part in parts.items():
        assert "$$" in part, name
        (call,) = re.findall(rf"^`({name}\(.*\))`$", part, re.MULTILINE)
        node = ast.parse(call, mode="eval").body
        shown = {each.arg: ast.literal_eval(each.value) for each in node.keywords}
        parameters = inspect.signature(rules.RULES[name]).parameters.values()
        missing = lambda p: ... if p.default is p.empty else p.default
        assert shown == {p.name: missing(p) for p in parameters if p.name != "axis"}, name
        assert re.search(r"\bSends ", part), name
        assert f"| `{name}` |" in text[: text.index("## Means")], name


@pytest.mark.parametrize(
    ("page", "head", "known"),
    [("federated", "| algorithm |", ALGORITHMS), ("continual", "| method |", METHODS)],
    ids=["federated", "continual"],
)
def test_every_algorithm_has_its_equation_and_its_call_with_the_defaults(page, head, known):
    text = text_of(f"docs/{page}.md")
    parts = dict(re.findall(r"^### `(\w+)`\n(.*?)(?=^##|\Z)", text, re.MULTILINE | re.DOTALL))
    assert [*parts] == [*known]
    for name, part in parts.items():
        assert "$$" in part, name
        (call,) = re.findall(rf"^`({name}\(.*\))`$", part, re.MULTILINE)
        shown = {
            k.arg: ast.literal_eval(k.value) for k in ast.parse(call, mode="eval").body.keywords
        }
        parameters = inspect.signature(known[name]).parameters.values()
        assert shown == {p.name: p.default for p in parameters}, name
        assert f"`{name}`" in text[text.index(head) : text.index("### `")], name


def test_every_strategy_has_its_row_and_its_call_with_the_defaults():
    rows = re.findall(r"^\| `(\w+)\((.*?)\)` \|", text_of("docs/active.md"), re.MULTILINE)
    assert [name for name, _ in rows] == [*STRATEGIES]
    for name, given in rows:
        parameters = inspect.signature(STRATEGIES[name]).parameters.values()
        assert given == ", ".join(f"{p.name}={p.default!r}" for p in parameters), name


# what stands there


def test_the_readme_is_short_and_begins_with_its_two_commands():
    text = text_of("README.md")
    assert len(text.split()) <= 900
    install, check = (body for _, _, body in FENCED.findall(text)[:2])
    assert "jaxdist train --config digits_mgrawa" in install
    assert check.strip() in text_of(".ci/run")
    assert len(re.findall(r"!\[", text)) == 1
    assert [path.name for path in PAGES if f"docs/{path.name}" not in text] == ["changelog.md"]


def test_the_first_example_fails_without_its_rule():
    example = FENCED.findall(text_of("README.md"))[2][2]
    assert example in text_of("docs/index.md")
    alone, found = re.subn(r", jaxdist\.rules\.diloco\(.*?\)", "", example)
    assert found == 1
    said = []
    test = doctest.DocTestParser().get_doctest(alone, {}, "README.md", "README.md", 0)
    assert doctest.DocTestRunner(verbose=False).run(test, out=said.append).failed == 1
    assert "[1. 0. 0. 0. 0. 0. 0. 0.]" in said[0]


@pytest.mark.parametrize("path", DOCUMENTS, ids=lambda path: path.stem)
def test_every_link_leads_to_a_file_and_a_heading(path):
    prose = FENCED.sub("", path.read_text())
    for target in re.findall(r"\]\(([^)\s]+)\)", prose):
        if target.startswith("https://"):
            continue
        where, _, heading = target.partition("#")
        file = (path.parent / where).resolve() if where else path
        if file.parent == ROOT / "docs" / "reference":
            assert f"reference/{file.name}" in NAV, target
            continue
        assert file.is_file(), target
        assert file.is_relative_to(ROOT), target
        if heading:
            lines = re.findall(r"^#+ (.*)$", file.read_text(), re.MULTILINE)
            slugs = {re.sub(r"[^\w\- ]", "", line.lower()).replace(" ", "-") for line in lines}
            assert heading in slugs, target


def test_pictures_are_small():
    for path in (ROOT / "docs" / "img").iterdir():
        assert path.stat().st_size < 200_000, path


def test_every_block_of_python_is_run():
    """By doctest if it has prompts; the one that has none is a file that `test_tasks` runs."""
    plain = {
        path.name: body
        for path in DOCUMENTS
        for _, language, body in FENCED.findall(path.read_text())
        if language == "python" and ">>> " not in body and not body.startswith('--8<-- "examples/')
    }
    assert [*plain] == ["own_task.md"]
    assert '@register("task")' in plain["own_task.md"]


# commands


OWN_TASK = text_of("docs/own_task.md").partition("```python\n")[2].partition("```")[0]


CONFIGURED = {
    f"jaxdist.cli.{name}" for name in ("train", "sweep", "preflight", "clients", "select")
}


class Read(Exception):  # noqa: N818, no error: the command line was read
    pass


MODULE = r"(?:python3? -m (?=experiments)|(?=jaxdist\.cli\.))(.*)$"


def commands():
    """Every command of the documents, as its module and arguments."""
    found = {}
    for path in DOCUMENTS:
        text = path.read_text()
        blocks = "\n".join(body for _, _, body in FENCED.findall(text)).replace("\\\n", " ")
        prose = FENCED.sub("", text).replace("\n", " ")
        spans = re.findall(r"`((?:python -m|jaxdist) [^`]+)`", prose)
        for line in [*blocks.splitlines(), *spans]:
            for part in re.split(r"&&| -- ", line):
                name = r"(^|[ /])jaxdist (?=[a-z]+ -|(?:export|sample) \S)"
                part = re.sub(name, r"\1jaxdist.cli.", part)
                if command := re.search(MODULE, part):
                    words = re.split(r" [#>|] ", command[1])[0].split()
                    found.setdefault(" ".join(words), path.name)
    return found


def test_there_are_commands_to_read():
    assert len(commands()) > 40


def test_labels_are_of_configurations_that_a_sweep_of_the_page_trains():
    flag = lambda words, name: words[words.index(name) + 1]
    labelled = [shlex.split(command) for command in commands() if "--labels" in command]
    sweeps = [shlex.split(command) for command in commands() if ".sweep" in command]
    assert labelled
    for words in labelled:
        (sweep,) = (s for s in sweeps if flag(s, "--workdir") == flag(words, "--workdir"))
        names = [
            name
            for rule in itertools.takewhile(str.isidentifier, sweep[sweep.index("--rule") + 1 :])
            for name, _ in _jobs(sweep[1:], flag(sweep, "--configs"), [], rule, None)
        ]
        assert read_labels([flag(words, "--labels")], names)


def test_nothing_is_installed_by_a_name_that_no_registry_has():
    sources = [path for room in ("jaxdist", "experiments") for path in (ROOT / room).rglob("*.py")]
    asked = re.compile(r"""pip install (-\S+ )*['"]?jaxdist\b(?!(\[\S+\])? @ )""")
    assert [path for path in [*DOCUMENTS, *sources] if asked.search(path.read_text())] == []


@pytest.mark.parametrize("command", commands())
def test_every_flag_of_a_command_exists(command, monkeypatch, tmp_path):
    module, *given = shlex.split(command.replace("gs://", ""))  # no test may reach a real bucket
    if command.endswith(("...", ".NAME", "--template NAME")):
        return
    parse = argparse.ArgumentParser.parse_known_args

    def read(self, args=None, namespace=None):
        _, rest = parse(self, args, namespace)
        assert rest == [], f"unknown: {rest}"
        raise Read

    package = hasattr(importlib.import_module(module), "__path__")
    main = importlib.import_module(module + ".__main__" * package)
    monkeypatch.setattr(sys, "argv", [module, *given])
    monkeypatch.chdir(tmp_path)
    if module in CONFIGURED:
        for slot, known in SLOTS.items():  # what --import adds is of this test
            monkeypatch.setitem(SLOTS, slot, dict(known))
        monkeypatch.setattr("jaxdist.config.own._MODULES", {})
        (tmp_path / "rings.py").write_text(OWN_TASK)
        given += [] if {"--help", "--list"} & {*given} else ["--help"]
        with pytest.raises(SystemExit) as end:
            main.main(given)
        assert not end.value.code
        return
    monkeypatch.setattr(argparse.ArgumentParser, "parse_args", read)
    with pytest.raises(Read):
        main.main()
