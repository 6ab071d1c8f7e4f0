"""Runs that the released versions stored load, and resume with their original command."""

import dataclasses
import shutil
from pathlib import Path

import jax
import numpy as np
import pytest

import jaxdist
from jaxdist import formats, recipes, training
from jaxdist.config import build
from jaxdist.config.config import read_run
from jaxdist.training import metrics, portable
from tests.stored import cases
from tests.stored.cases import COMMANDS, CUT, STEPS
from tests.stored.helpers import command, read, snapshot

pytestmark = pytest.mark.slow

RUNS = [(release, name) for release, commands in COMMANDS.items() for name in commands]


def released_parameters(root, name, run=None):
    """The final parameters, checked against sums that were read without jaxdist."""
    before = snapshot(root)
    loaded = jaxdist.load(cases.run_folder(root, name), run)
    leaves = [np.asarray(x) for x in jax.tree.leaves(loaded.train_state.params)]
    sums = [x.astype(float).ravel() @ np.arange(1, x.size + 1) for x in leaves]
    np.testing.assert_allclose(sums, read(root / "parameter_sums.json")[name], rtol=1e-9)
    on_demand = training.load(cases.run_folder(root, name), loaded.run, lazy=True)
    assert on_demand.portable("mean").checksum == loaded.portable("mean").checksum
    assert snapshot(root) == before
    return leaves


def interrupt(folder):
    """Leaves the run as if it had been killed before its last checkpoint."""
    shutil.rmtree(folder / "checkpoints" / str(STEPS))
    (folder / "summary.json").unlink()


def assert_ends_with(wanted, folder, run=None):
    loaded = jaxdist.load(folder, run)
    assert loaded.step == STEPS
    for found, leaf in zip(jax.tree.leaves(loaded.train_state.params), wanted, strict=True):
        np.testing.assert_allclose(found, leaf, rtol=1e-3, atol=1e-4)


@pytest.mark.parametrize(("release", "name"), [run for run in RUNS if run != ("0.1.0", "noloco")])
def test_a_resumed_run_ends_where_the_release_ended(release, name, unpack):
    root = unpack(release)
    folder = cases.run_folder(root, name)
    wanted, summary = released_parameters(root, name), read(folder / "summary.json")
    early = [line for line in metrics.read(folder / "metrics.jsonl") if line["step"] <= CUT]
    old_checkpoint = snapshot(folder / "checkpoints" / str(CUT))
    interrupt(folder)
    command(*COMMANDS[release][name])
    assert_ends_with(wanted, folder)
    assert read(folder / "summary.json")["test_loss"] == pytest.approx(summary["test_loss"], 1e-4)
    assert early
    assert metrics.read(folder / "metrics.jsonl")[: len(early)] == early
    assert snapshot(folder / "checkpoints" / str(CUT)) == old_checkpoint


def test_an_old_schedule_survives_being_saved_in_the_current_format(unpack, caplog):
    root = unpack("0.1.0")
    folder, wanted = root / "noloco", released_parameters(root, "noloco")
    argv = COMMANDS["0.1.0"]["noloco"].copy()
    argv[argv.index("--checkpoint_every") + 1] = "2"
    for start in (CUT, STEPS - 2):  # from the old checkpoint, then from a new one
        interrupt(folder)
        assert max(int(path.name) for path in (folder / "checkpoints").iterdir()) == start
        command(*argv)
        assert_ends_with(wanted, folder)
    assert read(folder / "config.json")[formats.KEY] == 3
    assert read(folder / "config.json")["config"]["rule"]["pairing"] == "circle"
    assert "rule.pairing: 'circle' there, 'xor' here" in caplog.text


def test_a_run_assembled_in_python_resumes_with_its_neighbours_copies(unpack):
    root = unpack("0.1.0")
    run = cases.with_neighbour_copies(build(read_run(root / "noloco" / "config.json")))
    wanted = released_parameters(root, "neighbour", run)
    interrupt(root / "neighbour")
    training.train(run, "neighbour", progress=False)
    assert_ends_with(wanted, root / "neighbour", run)


def test_a_run_that_cannot_be_rebuilt_is_told_which_option_to_pass(unpack, caplog):
    root = unpack("0.1.0")
    run = dataclasses.replace(build(read_run(root / "noloco" / "config.json")), resumed=None)
    released_parameters(root, "noloco", run)
    assert "must be built with noloco(pairing='circle')" in caplog.text


def test_a_finished_transformer_opens_under_the_recipe_that_replaces_its_own(unpack, capsys):
    """That recipe has another task, and leaves the number of heads to the model's size."""
    root = unpack("0.1.0")
    name, _, _, *flags = COMMANDS["0.1.0"]["transformer"]
    before = snapshot(root)
    command(name, "--config", "transformer", "--rule", "diloco", *flags)
    accuracy = read(root / "transformer" / "summary.json")["test_accuracy"]
    assert f"{accuracy:.4f}  at the mean" in capsys.readouterr().out
    with pytest.raises(SystemExit):
        command(name, "--config", "transformer", "--rule", "diloco", *flags, "--model.heads", "2")
    assert "model.heads: 4 there, 2 here" in capsys.readouterr().err
    assert snapshot(root) == before


@pytest.mark.parametrize("release", COMMANDS)
def test_a_finished_sweep_is_compared_reported_exported_and_measured(release, unpack):
    root = unpack(release)
    folder = cases.run_folder(root, "sweep")
    before, ((name, compared),) = snapshot(folder), read(root / "sweep/comparison.json").items()
    command(*COMMANDS[release]["sweep"])
    now = read(root / "sweep/comparison.json")[name]
    assert now["test_loss"]["values"] == compared["test_loss"]["values"]
    assert now[formats.KEY] == 3
    assert snapshot(folder) == before

    file = folder / "sharpness" / "sharpness.json"
    measured = read(file)["points"]["mean"]
    command("report", "--workdir", "sweep")
    assert "gradient norm" in Path("sweep/report.html").read_text()
    stored = read(file)
    del stored["points"]["mean"]["gradient_norm"]
    metrics.write_json(file, stored)
    command("sharpness", "--workdir", "sweep", *cases.SHARPNESS)
    again = read(file)["points"]["mean"]
    assert again["slice"] == measured["slice"]
    assert again["gradient_norm"]["value"] == pytest.approx(
        measured["gradient_norm"]["value"], 1e-4
    )
    assert read(file)[formats.KEY] == 3
    assert "norm" in file.with_suffix(".md").read_text()

    command("export", str(folder), "mean.npz")
    exported = jax.tree.leaves(portable.read("mean.npz").point.params)
    for found, leaf in zip(exported, released_parameters(root, "sweep"), strict=True):
        np.testing.assert_allclose(found, leaf.mean(0), atol=1e-6)


def test_new_runs_have_the_defaults_of_0_2():
    assert recipes.load("digits", rule="noloco").rule.pairing == "xor"
    assert recipes.load("digits", rule="ad_psgd").rule.pairing == "xor"
    assert recipes.load("digits", rule="streaming_diloco").rule.split == "balanced"
    assert recipes.load("transformer").model.qkv_layout == "by_head"


def test_a_checkpoint_that_does_not_fit_is_not_called_damaged(unpack):
    root = unpack("0.1.0")
    run = dataclasses.replace(build(read_run(root / "noloco" / "config.json")), description={})
    with pytest.raises(ValueError, match=r"Nothing was changed\. It may be intact, so keep it"):
        jaxdist.load("neighbour", run)
