"""Command lines of an earlier release warn, and train what they did in the folders they did."""

import fnmatch
import os
import subprocess
import sys
from pathlib import Path

import pytest

from jaxdist import config, recipes
from jaxdist.cli import export, launch, report, sharpness, sweep, train
from tests.compat import snapshot

ROOT = Path(__file__).parents[2]


@pytest.fixture
def trained(monkeypatch):
    """The description of each run that a command would have trained, by its folder's name."""
    runs = {}

    def note(run, folder, **_):
        runs[f"{folder.parent.name}/{folder.name}"] = snapshot.values(run.description)

    monkeypatch.setattr("jaxdist.training.train", note)
    monkeypatch.setattr("jaxdist.reporting.comparison.write", lambda *_: None)
    monkeypatch.setattr(train, "report", lambda *_: None)
    return runs


@pytest.mark.parametrize(
    ("words", "warning", "values"),
    [
        ("--seed 1 --seed 2", "--seed is given 2 times", {"seed": 2}),
        ("--config digits --rule sgp", "--config is given 2 times", {"rule.factory": "sgp"}),
        ("--tensorboard --no-tensorboard", "--tensorboard is given 2", {"tensorboard": False}),
        ("--with rule=dpsgd --with rule=sgp", "rule=... is given 2", {"rule.factory": "sgp"}),
        ("--rule lasgd --workers 2 --overlap beside", "--overlap devices", {"overlap": "devices"}),
        ("--steps 5 --epochs 2", "--epochs has no effect", {"steps": 5}),
        ("--rescale rate", "--rescale has no effect", {"rescale": "rate"}),
        ("--shared_noise", "--shared_noise has no effect", {}),
        ("--shared_noise --with gradient=sam", "--shared_noise has no effect", {}),
        ("--batch_norm local", "the model mlp has no BatchNorm", {}),
        ("--clock.stragglers 7 3", "--clock.stragglers has no effect", {}),
        ("--clock.step_seconds 1 --clock.budget 9 --steps 5", "--steps has no effect", {}),
        ("--optimizer.momentum 0 --optimizer.nesterov", "momentum is 0", {}),
        ("--with optimizer=sgd(momentum=0.0,nesterov=True)", "nesterov in --with", {}),
        ("--rule lasgd --rule.mix 0.2", "mix=0.2 has no effect", {}),
        ("--rule lasgd --rule.max_delay 4", "--rule.max_delay has no effect", {}),
        ("--rule lasgd(max_delay=4)", "max_delay in --rule lasgd", {}),
    ],
)
def test_train_warns_and_trains(trained, tmp_path, words, warning, values):
    with pytest.warns(DeprecationWarning, match=warning):
        train.main(["--config", "digits_mgrawa", "--workdir", str(tmp_path), *words.split()])
    (described,) = trained.values()
    assert values.items() <= described.items()


def test_a_flag_that_was_always_refused_still_is(capsys, tmp_path):
    for main, words, error in [
        (train.main, "--config digits --clock.spread 2", "--clock.spread would change nothing"),
        (export.main, "--out a --out b", "--out is given 2 times; give it once"),
        (report.main, "--fig a", "unrecognized arguments: --fig"),
    ]:
        with pytest.raises(SystemExit):
            main(["--workdir", str(tmp_path), *words.split()])
        assert error in capsys.readouterr().err


def test_a_sweep_trains_into_its_old_folders(trained, tmp_path):
    words = "--configs nothing --configs digits_?gp digits_sgp digits_sgp --seed 5 --seeds 1"
    with pytest.warns(DeprecationWarning, match="deprecated") as warned:
        sweep.main([*words.split(), "--steps", "2", "--workdir", str(tmp_path)])
    assert list(trained) == ["digits_sgp/seed_1"]
    released = snapshot.configs("0.1.0")["digits_sgp"] | {"seed": 1, "steps": 2}
    assert released.items() <= trained["digits_sgp/seed_1"].items()
    assert "--seed has no effect" in "".join(str(each.message) for each in warned)


def test_a_period_beside_a_budget_warns(trained, tmp_path):
    words = "--configs digits --steps 4 --bytes_budget 1e9 --rule.period 4"
    with pytest.warns(DeprecationWarning, match="--bytes_budget chooses the period"):
        sweep.main([*words.split(), "--workdir", str(tmp_path)])
    assert trained["digits/seed_0"]["rule.period"] == 1


@pytest.mark.parametrize(
    ("pattern", "folder", "version"),
    [
        ("digits_*", None, "0.1.0"),
        ("cifar10_*", None, "0.1.0"),
        ("transformer_*", None, "0.1.0"),
        ("digits_*", "digits_mgrawa,rule.period=4", "0.2.0"),
        ("cifar10_*", "cifar10_decentralized", "0.2.0"),
        ("*_easgd", None, "0.2.0"),
        ("digits*", None, "0.2.0"),
        ("*_easgd", "cifar10_easgd", "0.1.0"),
        ("digits*", "digits_ad_psgd", "0.1.0"),
    ],
)
def test_a_pattern_matches_what_it_did_in_a_release(tmp_path, pattern, folder, version):
    if folder:
        (tmp_path / folder).mkdir()
    assert sweep._expand([pattern], tmp_path) == fnmatch.filter(snapshot.configs(version), pattern)


def test_later_recipes_match_only_patterns_that_matched_nothing_before():
    assert sweep._expand(["*"]) == fnmatch.filter(snapshot.configs("0.2.0"), "*")
    assert {"cifar10_pod", "gpt2_pod"} <= {*sweep._expand(["*_pod"])}


def test_a_pattern_with_a_rule_matches_recipes_only(trained, tmp_path):
    sweep.main(["--configs", "digits_*", "--rule", "sgp", "--workdir", str(tmp_path)])
    assert list(trained) == ["digits_mgrawa,rule=sgp/seed_0"]


def test_the_old_path_of_a_bundled_config_loads_it(monkeypatch, tmp_path):
    with pytest.warns(DeprecationWarning, match="use the name mnist"):
        assert recipes.load("experiments/configs/mnist.py") == recipes.load("mnist")
    with pytest.warns(DeprecationWarning, match="use --config mnist --rule sgp"):
        assert recipes.load("experiments/configs/mnist_sgp.py") == recipes.load("mnist", "sgp")
    with pytest.raises(ValueError, match=r"nothing\.py"):
        recipes.load("experiments/configs/nothing.py")
    (tmp_path / "experiments/configs").mkdir(parents=True)
    own = tmp_path / "experiments/configs/mnist.py"
    own.write_text("from jaxdist.recipes.digits import config")
    assert recipes.load(own) == recipes.load("digits")


def test_an_old_value_in_a_stored_config_is_read_without_a_warning():
    stored = recipes.load("digits").plain() | {"overlap": "beside"}
    assert config.from_plain(stored).overlap == "devices"


def test_abbreviations_and_repeats_of_the_other_commands(monkeypatch):
    given = []
    monkeypatch.setattr(sharpness, "_measure_all", given.append)
    with pytest.warns(DeprecationWarning, match="the abbreviation --(w|ex) is deprecated"):
        sharpness.main(["--w", "a", "--ex=7"])
    assert (given[0].workdir, given[0].examples) == ([Path("a")], 7)
    with pytest.warns(DeprecationWarning, match="'lpf' is given 2 times"):
        assert sharpness.read_measures(["lpf", "lpf(num_samples=2)"])["lpf"]["num_samples"] == 2
    monkeypatch.setattr(launch, "launch", lambda arguments, command: arguments.processes)
    words = "--processes 2 --processes 3 --min-processes 2 -- true"
    with (
        pytest.warns(DeprecationWarning, match="deprecated") as warned,
        pytest.raises(SystemExit, match="3"),
    ):
        launch.main(words.split())
    assert "--min-processes has no effect" in str(warned[1].message)


def command(*words, **env):
    argv, env = [sys.executable, "-m", *words], os.environ | env
    return subprocess.run(argv, cwd=ROOT, env=env, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("program", [["jaxdist", "train"], ["experiments.train"]])
def test_a_command_shows_a_warning_in_one_line(program):
    done = command(*program, "--list", "--seed", "1", "--seed", "2")
    assert done.returncode == 0
    assert done.stderr.startswith("DeprecationWarning: --seed is given 2 times")
    assert done.stderr.count("\n") == 1
    assert "digits_mgrawa" in done.stdout
    assert "digits_easgd" not in done.stdout


def test_pythons_filters_apply_to_commands():
    done = command("jaxdist", "train", "--list", "--list", PYTHONWARNINGS="ignore")
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.slow
def test_an_old_script_runs_its_replacement():
    done = command("experiments.bad_workers", "--help")
    new = "python -m experiments.studies.bad_workers.run"
    assert done.stdout.startswith(f"usage: {new}")
    old = "python -m experiments.bad_workers"
    assert done.stderr == f"DeprecationWarning: {old} is deprecated; use {new}\n"
