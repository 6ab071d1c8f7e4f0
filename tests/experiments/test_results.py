"""RESULTS.md is generated from the stored measurements, and their commands exist."""

import argparse
import dataclasses
import importlib
import json
import re
import shlex
import shutil
import sys
from pathlib import Path

import pytest

import jaxdist.preflight
from experiments.results import __main__ as results
from experiments.results import measurement, page, record
from jaxdist import cli, recipes
from jaxdist.__main__ import COMMANDS

STORED = measurement.read_all()
OUTPUT = {
    **{"benchmark": "lpf", "platform": "cpu", "device": "cpu", "cores": 4, "python": "3.12.1"},
    **{"jax": "1.0", "jaxlib": "1.0", "optax": "2.0", "flax": "3.0"},
    **{"batch": 128, "ratio": {"lenet5": 1.234, "resnet20": [0.5, 0.75]}},
}


def test_the_page_is_generated_from_the_stored_measurements():
    assert page.PAGE.read_text("utf-8") == page.generate(), "run: python -m experiments.results"


def test_the_plots_and_pages_that_it_links_to_exist():
    targets = re.findall(r"\]\(([^)#]+)\)", page.PAGE.read_text("utf-8"))
    assert len(targets) > 5
    assert [target for target in targets if not (page.PAGE.parent / target).is_file()] == []


def test_the_headings_that_recipes_cite_exist():
    text = "".join(file.read_text("utf-8") for file in Path(recipes.__file__).parent.glob("*.py"))
    cited = set(re.findall(r'"([^"\n]+)" in experiments/RESULTS\.md', text))
    assert len(cited) > 5
    assert cited <= set(re.findall(r"^#+ (.*)$", page.PAGE.read_text("utf-8"), re.MULTILINE))


class Parsed(Exception):  # noqa: N818, not an error: the command line was accepted
    pass


def parse(command, monkeypatch):
    """Runs a command up to the point where it has accepted its arguments."""

    def stop(*_):
        raise Parsed

    def parse_and_stop(self, args=None, namespace=None):
        parse_args(self, args, namespace)
        stop()

    words = shlex.split(command.removeprefix("taskset -c 0 "))
    if words[0] == "jaxdist":
        assert words[1] in COMMANDS
        module, given = f"jaxdist.cli.{words[1]}", words[2:]
    else:
        assert words[:2] == ["python", "-m"]
        module, given = words[2], words[3:]
    main = importlib.import_module(module).main
    parse_args = argparse.ArgumentParser.parse_args
    if words[1] in ("train", "sweep", "preflight"):  # their flags depend on the recipe
        if "--rule" in given:  # one rule is enough, and each takes a while
            first = given.index("--rule") + 2
            while not given[first].startswith("--"):
                assert jaxdist.recipes.load("digits", given.pop(first))  # may have options
        monkeypatch.setattr(cli, "start", stop)
        monkeypatch.setattr(jaxdist.preflight, "target", stop)
    else:
        monkeypatch.setattr(argparse.ArgumentParser, "parse_args", parse_and_stop)
    monkeypatch.setattr(sys, "argv", [module, *given])
    main()


@pytest.mark.slow
@pytest.mark.parametrize("name", STORED)
def test_every_command_accepts_its_flags(name, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    for command in STORED[name].commands:
        with monkeypatch.context() as patch, pytest.raises(Parsed):
            parse(command, patch)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["lpf", "autodrop", "gpt2_preflight", "adversarial"])
def test_an_unknown_flag_would_be_noticed(name, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(SystemExit) as end:
        parse(STORED[name].commands[0] + " --no_such_flag 1", monkeypatch)
    assert end.value.code == 2


@pytest.fixture
def scratch(tmp_path, monkeypatch):
    """Copies of the data and the page, and a checkout whose `lpf` benchmark prints `OUTPUT`."""
    shutil.copytree(measurement.FOLDER, tmp_path / "data")
    monkeypatch.setattr(measurement, "FOLDER", tmp_path / "data")
    monkeypatch.setattr(page, "PAGE", tmp_path / "RESULTS.md")
    monkeypatch.setattr(record, "ROOT", tmp_path)
    monkeypatch.setattr(record, "commit", lambda: "abc1234")
    bench = tmp_path / "experiments" / "bench"
    bench.mkdir(parents=True)
    (bench.parent / "__init__.py").touch()
    (bench / "lpf.py").write_text(
        "import sys\n"
        "print('a table')\n"
        f"if '--quiet' not in sys.argv: print({json.dumps(OUTPUT)!r})\n"
        "sys.exit('--fail' in sys.argv)\n"
    )


@pytest.mark.usefixtures("scratch")
def test_recording_replaces_a_measurement_on_the_page():
    results.main(["--record", "lpf --pairs 3", "--fields", "ratio", "--machine", "a laptop"])
    new = measurement.read("lpf")
    assert new.commands == ["python -m experiments.bench.lpf --pairs 3"]
    assert new.rows == [["`ratio / lenet5`", "1.234"], ["`ratio / resnet20`", "[0.5, 0.75]"]]
    assert (new.commit, new.kind, new.data, new.source) == ("abc1234", "run", "real", "recorded")
    assert new.hardware.startswith("a laptop, 4 CPU cores, device cpu, python 3.12.1, jax 1.0")
    text = page.PAGE.read_text("utf-8")
    assert new.markdown() in text
    assert STORED["lpf"].table() not in text


@pytest.mark.usefixtures("scratch")
def test_a_new_measurement_is_appended():
    results.main(["--record", "lpf", "--name", "laptop", "--kind", "run", "--data", "real"])
    before, _, after = page.PAGE.read_text("utf-8").partition("### `laptop`")
    assert STORED["lpf"].table() in before
    assert "\n`batch` | 128\n" in after


@pytest.mark.usefixtures("scratch")
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--record", "lpf --fail"], "exited with status 1"),
        (["--record", "lpf --quiet"], "did not end with a line of JSON"),
        (["--record", "lpf", "--fields", "speed"], "must be among batch, ratio, got speed"),
        (["--record", "lpf", "--name", "new"], "give --kind and --data"),
        (["--record", "lpf", "--name", "../lpf"], "letters, digits and underscores"),
        (["--record", "lfp", "--name", "lpf"], "expected one of accelerator"),
        (["--record", ""], "needs a benchmark"),
        (["--name", "lpf"], "only with --record"),
    ],
)
def test_a_failed_recording_stores_nothing(arguments, message, capsys):
    with pytest.raises(SystemExit):
        results.main(arguments)
    assert message in capsys.readouterr().err
    assert measurement.read_all() == STORED
    assert not page.PAGE.exists()


@pytest.mark.usefixtures("scratch")
@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"kind": "guessed"}, "kind must be one of"),
        ({"commit": ""}, "commit must be a non-empty string"),
        ({"rows": [["one cell"]]}, "must have 3 cells"),
        ({"rows": [["a", 1.07, 1.24]]}, "list of strings"),
        ({"remark": "?"}, "remark"),
    ],
)
def test_a_malformed_file_is_named(change, message):
    measurement.path("lpf").write_text(json.dumps(dataclasses.asdict(STORED["lpf"]) | change))
    with pytest.raises(ValueError, match=rf"lpf\.json: .*{message}"):
        measurement.read_all()


@pytest.mark.parametrize(
    ("template", "message"), [("{{lpf}} {{lpf}}", "more than once"), ("{{lfp}}", "no lfp.json")]
)
def test_a_template_places_existing_measurements_once(template, message):
    with pytest.raises(ValueError, match=message):
        page.render(template, STORED)


def test_benchmarks_without_a_measurement_are_listed():
    listed = page.render("{{unmeasured}}", {"lpf": STORED["lpf"]}).splitlines()[0].split(", ")
    assert "`throughput`" in listed
    assert "`lpf`" not in listed
