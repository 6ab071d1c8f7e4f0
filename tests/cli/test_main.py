"""The `jaxdist` command: its list, its errors, and the scripts that forward to it."""

import importlib
import importlib.metadata
import json
import re
import runpy
import subprocess
import sys
import tomllib
import types
from pathlib import Path

import pytest

import jaxdist
from jaxdist import names
from jaxdist.__main__ import COMMANDS, main
from jaxdist.cli import Parser, train
from jaxdist.tasks import ACCURACY
from jaxdist.training import PreemptedError

ROOT = Path(__file__).parents[2]


def refused(argv, capsys):
    with pytest.raises(SystemExit) as end:
        main(argv)
    assert end.value.code == 2
    return capsys.readouterr().err


def test_listing_and_help_need_no_jax():
    quick = [name for name in COMMANDS if name != "robustness"]
    asked = [[], ["--version"], ["train", "--list"], *([name, "--help"] for name in quick)]
    code = (
        "import contextlib, sys\nfrom jaxdist.__main__ import main\n"
        f"for argv in {asked}:\n"
        "    with contextlib.suppress(SystemExit): main(argv)\n"
        "    assert 'jax' not in sys.modules, argv"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert f"\njaxdist {jaxdist.__version__}\n" in done.stdout
    assert "\ndigits_mgrawa " in done.stdout
    for name in COMMANDS:
        assert f"\n  {name} " in done.stdout
        assert name not in quick or f"usage: jaxdist {name} " in done.stdout


def test_an_unknown_command_names_the_nearest(capsys):
    assert refused(["trian"], capsys) == "error: unknown command 'trian'; did you mean 'train'?\n"
    assert "expected one of train, sweep" in refused(["--config", "digits"], capsys)
    assert "takes no arguments" in refused(["--version", "train"], capsys)


def test_a_missing_extra_is_one_line(monkeypatch, capsys, tmp_path):
    monkeypatch.setitem(sys.modules, "tyro", None)
    said = refused(["train", "--config", "digits", "--workdir", str(tmp_path / "r")], capsys)
    assert re.fullmatch(r"error: jaxdist train needs tyro: pip install .*\[train\].*\n", said)
    assert not (tmp_path / "r").exists()


def test_every_package_of_the_train_extra_is_recognised():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    plain = lambda name: re.match(r"[\w-]+", name)[0].lower().replace("_", "-")
    provided = importlib.metadata.packages_distributions()
    known = {plain(each) for module in names.EXTRAS["train"] for each in provided[module]}
    known |= {*map(plain, project["dependencies"])}  # the extra may narrow their versions
    assert {*map(plain, project["optional-dependencies"]["train"])} <= known
    assert names.missing_extra(ModuleNotFoundError(name="a_module_of_the_user")) is None


@pytest.mark.parametrize(
    ("origin", "advice"),
    [
        (None, 'pip install -e ".[tpu]" (in a checkout of jaxdist)'),
        ({"url": "file:///a/j.whl"}, "pip install 'jaxdist[tpu] @ file:///a/j.whl'"),
        (
            {"url": "https://example.org/j", "vcs_info": {"vcs": "git", "commit_id": "abc"}},
            "pip install 'jaxdist[tpu] @ git+https://example.org/j@abc'",
        ),
    ],
)
def test_extras_are_installed_from_where_jaxdist_came(origin, advice, monkeypatch):
    found = types.SimpleNamespace(read_text=lambda _: origin and json.dumps(origin))
    monkeypatch.setattr(importlib.metadata, "distribution", lambda _: found)
    assert names.install("tpu") == advice


@pytest.mark.filterwarnings("ignore:.* found in sys.modules:RuntimeWarning")
@pytest.mark.parametrize(
    "name", [name for name in COMMANDS if name not in ("prepare", "sample", "select", "tokenize")]
)
def test_the_scripts_of_the_checkout_forward_to_the_commands(name, monkeypatch):
    command, script = importlib.import_module(f"jaxdist.cli.{name}"), f"experiments.{name}"
    module = f"{script}.__main__" if name == "launch" else script
    called = []
    monkeypatch.setattr(command, "main", called.append)
    monkeypatch.setattr(sys, "argv", [script, "--flag", "value"])
    monkeypatch.delitem(sys.modules, module, raising=False)
    runpy.run_module(script, run_name="__main__")
    assert called == [["--flag", "value"]]
    assert importlib.import_module(module).main is command.main


@pytest.mark.parametrize("name", ["jobset.yaml", "slurm.sbatch", "tpu_pod.sh"])
def test_launch_prints_a_template(name, capsys):
    main(["launch", "--template", name])
    text = capsys.readouterr().out
    assert text == (ROOT / "experiments/launch" / name).read_text()
    assert "no other options" in refused(["launch", "--template", name, "--grace", "1"], capsys)


@pytest.mark.parametrize("command", ["train --config", "sweep --configs"])
@pytest.mark.parametrize(
    ("flags", "status"),
    [("", 0), ("--unfinished_status 75", 75), ("--unfinished-status=9 --traceback", 9)],
)
def test_a_saved_unfinished_run_exits_with_the_chosen_status(
    command, flags, status, monkeypatch, capsys, tmp_path
):
    def stop(_):  # after the whole command line is read
        raise PreemptedError(7)

    monkeypatch.setattr("jaxdist.cli.start", stop)
    with pytest.raises(SystemExit) as end:
        main([*command.split(), "digits", "--workdir", str(tmp_path), *flags.split()])
    assert end.value.code == status
    assert "saved at step 7" in capsys.readouterr().err


@pytest.mark.parametrize("status", ["1", "2", "3", "126", "-1", "soon"])
def test_the_unfinished_status_cannot_be_one_with_another_meaning(status, capsys):
    assert "from 4 to 125" in refused(["train", f"--unfinished_status={status}"], capsys)


@pytest.mark.parametrize("command", [["jaxdist"], [sys.executable, "-m", "jaxdist"]])
def test_an_elastic_launch_checks_the_installed_train_command(command, capsys):
    argv = ["launch", "--processes", "2", "--elastic", "--", *command, "train", "--workers", "4"]
    assert "needs --workers 0" in refused(argv, capsys)


def test_a_launched_jaxdist_is_this_installation(monkeypatch):
    monkeypatch.setenv("PATH", "")
    assert Parser().command(["jaxdist", "train"]) == [sys.executable, "-m", "jaxdist", "train"]


@pytest.mark.parametrize(
    ("workers", "sent", "warned"), [(2, 0, True), (2, 8, False), (1, 0, False)]
)
def test_a_run_without_any_sync_says_so(workers, sent, warned, capsys):
    summary = dict.fromkeys(["test_accuracy", "test_loss", "consensus_distance", "seconds"], 1.0)
    summary |= {ACCURACY.workers: [1.0] * workers, "bytes_sent_per_worker": sent, "steps": 1}
    train.report(summary, Path("run"), ACCURACY)
    assert ("never communicated" in capsys.readouterr().err) == warned


def test_the_final_report_needs_no_scores_of_single_workers(capsys):
    summary = dict.fromkeys(["test_accuracy", "test_loss", "consensus_distance", "seconds"], 1.0)
    summary |= {"workers": 2, "validation_accuracy": 0.5, "bytes_sent_per_worker": 0, "steps": 1}
    train.report(summary, Path("run"), ACCURACY)
    printed = capsys.readouterr()
    assert "validation accuracy 0.5000" in printed.out
    assert "each worker" not in printed.out
    assert "never communicated" in printed.err
