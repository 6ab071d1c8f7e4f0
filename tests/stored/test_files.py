"""The other files of 0.2.0 open, and no file of a newer jaxdist is used or changed."""

import json
import os
import re
from pathlib import Path
from unittest import mock

import jax
import numpy as np
import optax
import pytest

import jaxdist
from jaxdist import data, distillation, formats, models
from jaxdist.training import lock, metrics, portable, tracker
from tests.stored import cases
from tests.stored.helpers import command, read, snapshot

NEWER = {formats.KEY: 99}
UPGRADE = "Nothing was changed; upgrade jaxdist"
NOLOCO, CLIENTS, SWEEP = (cases.COMMANDS["0.2.0"][name] for name in ("noloco", "clients", "sweep"))


@pytest.fixture
def root(unpack):
    return unpack("0.2.0")


def change_archive(path, **entries):
    with np.load(path) as archive:
        content = dict(archive) | entries
    np.savez(path, **content)


@pytest.mark.slow
@pytest.mark.parametrize("file", ["model.npz", "model.safetensors"])
def test_an_export_holds_the_mean_of_its_run(file, root, monkeypatch):
    model = portable.read(file)
    mean = jaxdist.load("noloco").mean.params
    jax.tree.map(lambda *each: np.testing.assert_allclose(*each, atol=1e-6), model.point[0], mean)
    with monkeypatch.context() as patch:
        patch.setitem(formats.VERSIONS, "export", 99)
        portable.write(file, model, force=True)
        assert portable.read(file).about == model.about
    with pytest.raises(formats.NewerFormatError, match=UPGRADE):
        portable.read(file)


def test_soft_labels_are_those_of_the_teacher(root):
    source = data.digits().test
    x, _, soft = distillation.read_labels("labels.npz", source, num_classes=10)[np.arange(360)]
    np.testing.assert_array_equal(soft["log_probs"], cases.soft_labels(x, 0)["log_probs"])
    distillation.write_labels("labels.npz", source, cases.soft_labels)
    with np.load("labels.npz") as archive:
        assert archive[formats.KEY] == 3
    change_archive("labels.npz", **NEWER)
    with pytest.raises(formats.NewerFormatError, match=UPGRADE):
        distillation.read_labels("labels.npz", source, num_classes=10)


@pytest.mark.slow
def test_a_ledger_continues_with_the_picks_of_the_release(root):
    lines = cases.label(root / "active", rounds=2)
    wanted = metrics.read(root / "active_finished" / "ledger.jsonl")
    assert lines[:2] == wanted[:2]
    assert lines[2]["picked"] == wanted[2]["picked"]
    for name in ("ledger.jsonl", "seconds.jsonl"):
        first, *others = map(json.loads, (root / "active" / name).read_text().splitlines())
        assert first[formats.KEY] == 3
        assert [formats.KEY in line for line in others] == [False, False]


@pytest.mark.slow
def test_robustness_results_are_reused(root, capsys):
    file = cases.run_folder(root, "sweep") / "robustness.json"
    before = file.read_bytes()
    command("robustness", *cases.ROBUSTNESS)
    assert ", attacked " not in capsys.readouterr().out.partition("|")[0]
    assert file.read_bytes() == before
    clean = 100 * read(file)["accuracies"]["mean"]["clean"]
    assert f"slowmo | {clean:g} % |" in (root / "sweep" / "robustness.md").read_text()


def test_the_lock_of_a_silent_run_is_taken_over(root, caplog):
    os.utime("lock.json", (0, 0))
    with lock.Lock(root):
        assert read(root / "lock.json")[formats.KEY] == 3
    assert re.search(r"process \d+ of host .* taken over", caplog.text)


def test_weights_and_biases_continues_the_same_run(root):
    with mock.patch.dict("sys.modules", wandb=(wandb := mock.Mock())):
        tracker.WandbWriter(root, mock.Mock(wandb="project"))
    assert wandb.init.call_args.kwargs["id"] == read(root / "wandb.json")["id"]


def assert_same_learning(found, wanted):
    np.testing.assert_allclose(found.losses, wanted.losses, rtol=1e-4, atol=1e-6)
    close = lambda *each: np.testing.assert_allclose(*each, rtol=1e-4, atol=1e-6)
    jax.tree.map(close, found.learners.params, wanted.learners.params)


@pytest.mark.slow
def test_a_continual_file_of_the_release_resumes_under_another_program(root):
    for file in ("continual.npz", "continual_finished.npz"):
        change_archive(file, digest="of another version of JAX")
    before = snapshot(root)
    with pytest.raises(ValueError, match="repeating task 1 gives other results"):
        cases.learn(Path("continual.npz"), method="l2(strength=0.6)")
    wanted = cases.learn(Path("continual_finished.npz"), check_file=False)
    assert snapshot(root) == before
    found = cases.learn(Path("continual.npz"))
    assert_same_learning(found, wanted)
    assert found.seconds[0] == wanted.seconds[0]  # read from the file, not trained again


@pytest.mark.slow
def test_a_continual_file_tells_another_program_from_another_configuration(tmp_path):
    file = tmp_path / "learned.npz"
    wanted = cases.learn(file)
    change_archive(file, digest="of another version of JAX")
    before = file.read_bytes()
    np.testing.assert_array_equal(cases.learn(file).seconds, wanted.seconds)
    others = {
        "model": models.mlp((8, 8, 1), 6, widths=(4,), dropout=0.5),
        "method": "l2(strength=0.6)",
        "optimizer": optax.chain(optax.add_decayed_weights(1e-5), optax.sgd(0.101)),
    }
    with pytest.raises(ValueError, match="belongs to another run") as refused:
        cases.learn(file, **others)
    for reason in (
        "l2.strength: 0.5 there, 0.6 here",
        "model in training",
        "optimizer",
        "weight decay",
    ):
        assert reason in str(refused.value)
    assert file.read_bytes() == before
    change_archive(file, **NEWER)
    with pytest.raises(formats.NewerFormatError, match=UPGRADE):
        cases.learn(file, check_file=False)


RUN = "sweep/digits,rule=slowmo/seed_0"


@pytest.mark.parametrize(
    ("file", "argv"),
    [
        ("noloco/config.json", NOLOCO),
        ("noloco/config.json", ["export", "noloco", "new.npz"]),
        ("noloco/config.json", ["report", "--workdir", "noloco"]),
        ("noloco/summary.json", NOLOCO),
        ("noloco/summary.json", ["report", "--workdir", "noloco"]),
        ("noloco/metrics.jsonl", NOLOCO),
        ("noloco/metrics.jsonl", ["report", "--workdir", "noloco"]),
        ("noloco/lock.json", NOLOCO),
        ("noloco/wandb.json", NOLOCO),
        ("noloco/checkpoints/16/note/metadata", ["export", "noloco", "new.npz"]),
        ("sweep/comparison.json", SWEEP),
        (f"{RUN}/sharpness/sharpness.json", ["sharpness", "--workdir", RUN, *cases.SHARPNESS]),
        (f"{RUN}/robustness.json", ["robustness", *cases.ROBUSTNESS]),
    ],
    ids=lambda value: value[0] if isinstance(value, list) else Path(value).name,
)
def test_a_newer_file_asks_for_an_upgrade(file, argv, root, capsys):
    """Its content is unknown but for the version."""
    (root / file).write_text(json.dumps(NEWER) + "\n")
    before = snapshot(root)
    with pytest.raises(SystemExit):
        command(*argv)
    assert UPGRADE in capsys.readouterr().err
    assert snapshot(root) == before


@pytest.mark.slow
def test_a_newer_store_of_clients_asks_for_an_upgrade(root, capsys):
    (root / "clients/summary.json").unlink()
    store = root / "clients.bin"
    store.write_bytes(store.read_bytes().replace(b"jaxdist clients 1\n", b"jaxdist clients 2\n"))
    before = snapshot(root)
    with pytest.raises(SystemExit):
        command(*CLIENTS)
    assert UPGRADE in capsys.readouterr().err
    assert snapshot(root) == before


def test_a_version_that_is_no_number_is_refused():
    with pytest.raises(ValueError, match="file has jaxdist_format='three', which is not a version"):
        formats.opened("summary", {formats.KEY: "three"}, "file")
