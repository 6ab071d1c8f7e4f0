"""Runs whose workdir cannot rename, append or lock, or is not the same for all processes."""

import errno
import json
import os
import shutil

import jax
import jax.numpy as jnp
import pytest

from jaxdist import storage
from jaxdist.models import Model
from jaxdist.training import loop, metrics, multihost, plots, sharing, train
from jaxdist.training.checkpoint import COMMITTED, Checkpoints, steps_in
from jaxdist.training.mirror import Mirror
from jaxdist.training.state import create
from tests.storage.stand_in import on_disk
from tests.training.test_resume import equal, full_run, told
from tests.training.tiny_runs import saved
from tests.training.ways import linear_run


@pytest.fixture(scope="module")
def whole(tmp_path_factory):
    """Ten steps in a local folder that cannot rename folders, like gcsfuse on a flat bucket."""
    folder = tmp_path_factory.mktemp("whole")

    def of_files_only(move):
        def instead(source, *args, **options):
            if os.path.isdir(source):
                raise OSError(errno.ENOTSUP, os.strerror(errno.ENOTSUP))
            move(source, *args, **options)

        return instead

    with pytest.MonkeyPatch.context() as patch:
        for name in ("rename", "replace"):
            patch.setattr(os, name, of_files_only(getattr(os, name)))
        train(full_run(checkpoint_every=3), folder, progress=False)
    return folder


@pytest.mark.slow
def test_checkpoints_need_no_directory_rename(whole):
    assert sorted(os.listdir(whole / "checkpoints")) == ["10", "9"]
    assert steps_in(whole / "checkpoints") == [9, 10]


@pytest.mark.slow
def test_a_run_in_a_bucket_resumes_from_what_was_stored_at_its_last_save(
    bucket, whole, monkeypatch, tmp_path
):
    """The host is lost in the save of step 9: the bucket is put back to its state at that time."""
    monkeypatch.chdir(tmp_path)
    run, workdir, save = (
        full_run(checkpoint_every=3, tensorboard=True),
        bucket / "run",
        Checkpoints.save,
    )

    def lost(checkpoints, state, step, note):
        save(checkpoints, state, step, note)
        checkpoints.wait()
        if step == 9:
            shutil.copytree(on_disk(workdir), on_disk(bucket / "cut"))

    with monkeypatch.context() as patch:
        patch.setattr(Checkpoints, "save", lost)
        train(run, str(workdir), progress=False)
    cut = bucket / "cut"
    assert metrics.read(cut / "metrics.jsonl")[-1]["step"] == 9
    assert len(storage.files(cut / "tensorboard")) == 1
    storage.remove(cut / "checkpoints" / "9" / COMMITTED)
    storage.remove(cut / "lock.json")
    storage.write(cut / "checkpoints/7/state/part", "of another interrupted save")
    storage.write(cut / "checkpoints/notes/mine.txt", "the user's")
    assert Checkpoints(cut / "checkpoints", run).latest() == 6

    summary = train(run, cut, progress=False, profile=True)
    equal(saved(run, cut), saved(run, whole))
    assert told(on_disk(cut)) == told(whole)
    assert json.loads(storage.read(cut / "summary.json")) == summary
    assert {name.split("/")[0] for name in storage.files(cut / "checkpoints")} == {
        "9",
        "10",
        "notes",
    }
    assert [len(storage.files(cut / name)) for name in ("tensorboard", "profile")] == [2, 2]
    assert sorted(os.listdir(on_disk(cut))) == [
        *("checkpoints", "config.json", "metrics.jsonl", "profile", "summary.json", "tensorboard")
    ]
    assert not os.listdir(tmp_path)

    shutil.rmtree(on_disk(cut / "checkpoints/10/state"))
    with pytest.raises(ValueError, match=r"gs://test/cut/checkpoints/10 .* damaged.* step 9$"):
        saved(run, cut)
    monkeypatch.setattr(loop, "make_advance", None)
    assert train(run, cut, progress=False) == summary
    with pytest.raises(ValueError, match="'gs://test/cut' is of another configuration"):
        train(full_run(description={"workers": 8}), cut, progress=False)


@pytest.mark.slow
def test_plots_are_written_into_a_bucket(bucket):
    metrics.write_lines(bucket / "metrics.jsonl", [{"step": 1, "loss": [1.0], "test_loss": 2.0}])
    images = plots.draw(bucket / "metrics.jsonl", "gs://test/plots")
    assert [storage.read(image)[:4] for image in images] == [b"\x89PNG"] * 2


def test_a_mirror_uploads_changes_only_while_the_run_holds_the_workdir(bucket, monkeypatch):
    lost, written, write = [], [], storage.write

    def check():
        if lost:
            raise ValueError("of another run now")

    storage.write(bucket / "run/log", "a")
    monkeypatch.setattr(storage, "write", lambda *args: (written.append(args[1]), write(*args)))
    mirror = Mirror(bucket / "run", ["log", "absent"], check=check).__enter__()
    for text in (b"b", b"", b"c"):
        mirror.sync()
        with (mirror.folder / "log").open("ab") as log:
            log.write(text)
    lost.append(True)
    with pytest.raises(ValueError, match="of another run now"):
        mirror.__exit__(None, None, None)
    assert written == [b"a", b"ab"]
    assert not mirror.folder.exists()


def test_a_local_log_is_flushed_to_its_file_system(tmp_path, monkeypatch):
    flushed = []
    monkeypatch.setattr(os, "fsync", lambda file: flushed.append(os.fstat(file).st_ino))
    (tmp_path / "log").write_text("a")
    with Mirror(tmp_path, ["log"]) as mirror:
        mirror.sync()
    assert flushed == [(tmp_path / "log").stat().st_ino]


@pytest.mark.parametrize("problem", ["cannot see the files of process 0", "cannot write there", ""])
def test_a_follower_checks_that_it_shares_the_workdir(problem, tmp_path, monkeypatch):
    answers = iter([["token", None], ["", None], ["", None]])
    own = lambda text, within: [text if each is None else each for each in next(answers)]
    monkeypatch.setattr(multihost, "gathered", own)
    monkeypatch.setattr(jax, "process_count", lambda: 2)
    monkeypatch.setattr(jax, "process_index", lambda: 1)
    monkeypatch.setattr(sharing, "PATIENCE", 0)
    if "see" not in problem:
        (tmp_path / "token").touch()
    if "write" in problem:
        (tmp_path / "token-1").mkdir()
    if problem:
        with pytest.raises(ValueError, match=f"is not shared: process 1 of 2 {problem}"):
            sharing.check_shared(tmp_path)
    else:
        sharing.check_shared(tmp_path)
        assert os.listdir(tmp_path) == ["token"]


@pytest.mark.slow
def test_padding_the_workers_does_not_pad_a_smaller_model(tmp_path):
    def run(workers, width):
        model = Model(lambda key: ({"w": jnp.ones(width)}, {}), None, None)
        given = {"num": workers, "devices": workers, "description": {"base_workers": 3}}
        return linear_run("local_sgd", {"period": 4}, model=model, elastic=True, **given)

    with Checkpoints(tmp_path, run(3, 5)) as checkpoints:
        checkpoints.save(create(run(3, 5)), 0, {})
    with Checkpoints(tmp_path, run(2, 5)) as checkpoints:
        assert checkpoints.restore().params["w"].tolist() == [[1.0] * 5] * 2
    with Checkpoints(tmp_path, run(2, 6)) as other, pytest.raises(ValueError, match="other shapes"):
        other.restore()
