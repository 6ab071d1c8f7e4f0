"""Real runs: a teacher that was trained, and students of it, by the commands."""

import json
import os
import signal
import sys
import threading
import time

import numpy as np
import pytest

from jaxdist import load
from jaxdist.cli import coordinator, distill, teacher, train
from jaxdist.distillation import Coordinator, ask, connect
from tests.experiments.test_train import fails
from tests.launch.test_launch import LAUNCH, ROOT

SMALL = [
    "--workers",
    "2",
    "--steps",
    "8",
    "--batch_size",
    "8",
    "--eval_every",
    "0",
    "--no-progress",
]
STUDENT = ["--config", "distill_digits", "--log_every", "4", *SMALL]


@pytest.fixture(scope="module")
def taught(tmp_path_factory):
    """The folder of two teachers' runs, and a file of the labels of each and of both."""
    folder = tmp_path_factory.mktemp("taught")
    for seed in ("0", "1"):
        widths = ["--model.widths", "8", "--seed", seed]
        train.main(["--config", "digits", *SMALL, *widths, "--workdir", f"{folder}/{seed}"])
    for name, runs in (("0", "0"), ("1", "1"), ("both", "01")):
        paths = [str(folder / run) for run in runs]
        teacher.main(["--workdir", *paths, "--out", str(folder / f"{name}.npz")])
    return folder


def labels_of(taught, name):
    with np.load(taught / f"{name}.npz") as archive:
        bits = archive["log_probs"].astype(np.uint32) << 16  # bfloat16 in float32's bits
    return bits.view(np.float32).astype(np.float64)


def last_line(workdir):
    lines = [json.loads(line) for line in (workdir / "metrics.jsonl").read_text().splitlines()]
    return next(line for line in reversed(lines) if "loss" in line)


@pytest.mark.slow
def test_a_file_holds_the_teachers_answers(taught, capsys, tmp_path):
    """And that of an ensemble the log of the mean of their probabilities."""
    first, second, both = (labels_of(taught, name) for name in ("0", "1", "both"))
    loaded = load(taught / "0")
    x, _ = loaded.run.dataset.train[np.arange(5)]
    logits = np.asarray(loaded.predictor("mean")((x,)), np.float64)
    log_p = logits - np.log(np.exp(logits).sum(1, keepdims=True))
    np.testing.assert_allclose(first[:5], log_p, rtol=2**-7)
    mean = np.log((np.exp(first) + np.exp(second)) / 2)
    np.testing.assert_allclose(both, mean, rtol=2**-5, atol=2**-6)  # of three roundings
    teacher.main(["--workdir", str(taught / "0"), "--top", "3", "--out", str(tmp_path / "top.npz")])
    assert "1,437 examples" in capsys.readouterr().out
    with np.load(tmp_path / "top.npz") as archive:
        chosen = np.take_along_axis(first, archive["classes"].astype(int), 1)
        np.testing.assert_array_equal(chosen, -np.sort(-first, 1)[:, :3])


@pytest.mark.slow
def test_commands_that_are_refused(taught, tmp_path, capsys):
    run, out = str(taught / "0"), tmp_path / "labels.npz"
    for argv, match in (
        (["--workdir", str(tmp_path / "none")], "holds no run"),
        (["--workdir", run, "--which", "worker 7"], "which='worker 7'"),
        (["--workdir", run, "--out", tmp_path / "labels.txt"], "allowed are .npz files"),
        (["--workdir", run, "--out", taught / "0.npz"], "is there already"),
        (["--workdir", run, "--out", out, "--top", "11"], "--top=11: allowed are 1 to 10 classes"),
        (["--workdir", run, "--out", out, "--top", "0"], "--top=0: allowed are integers from 1"),
        (["--workdir", run, "--top", "3"], "--top would change nothing: it is for --out"),
        (["--workdir", run, "--out", out, "--port", "1"], "--port would change nothing: --out"),
        (["--workdir", run, "--out", out, "--host", "a"], "--host would change nothing: --out"),
        (["--workdir", run, "--out", out, "--secret", "a"], "--secret would change nothing"),
        (["--workdir", run, f"{run}/../0", "--out", out], "is given 2 times"),
        (["--workdir", run, "--host", "0.0.0.0"], "without a secret"),
        (["--workdir", run, "--secret", tmp_path / "none"], "cannot be read"),
        (["--workdir", run, "--coordinator", "nowhere"], "allowed is HOST:PORT"),
    ):
        assert match in fails(capsys, teacher.main, *argv)
    assert not out.exists()
    assert "without a secret" in fails(capsys, coordinator.main, "--host", "0.0.0.0")
    assert "Connection refused" in fails(capsys, coordinator.main, "--status", "127.0.0.1:1")
    for flag, value in (("--port", "1"), ("--lease", "9"), ("--host", "a")):
        said = fails(capsys, coordinator.main, "--status", "127.0.0.1:1", flag, value)
        assert f"{flag} would change nothing: --status asks" in said
    assert "a command is needed" in fails(capsys, distill.main, "--teacher", run)
    words = ["--teacher", run, "--teachers", "3", "--most", "2", "--", "true"]
    assert "allowed are from --teachers 3" in fails(capsys, distill.main, *words)
    waits = [sys.executable, "-c", "import time; time.sleep(300)"]
    with pytest.raises(SystemExit) as stop:  # no teacher, no student; it refuses one run twice
        distill.main(["--teacher", run, run, "--", *waits])
    assert stop.value.code == 2
    to = ["--workdir", tmp_path / "student"]
    assert "allowed is one of them" in fails(capsys, train.main, *STUDENT, *to)
    digits = ["--config", "digits", *SMALL, "--with", "task=distillation"]
    assert "batches without soft labels" in fails(capsys, train.main, *digits, *to)


def test_a_server_ends_at_sigterm():
    before = [signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)]
    threading.Timer(0.2, os.kill, (os.getpid(), signal.SIGTERM)).start()
    teacher.until_stopped()
    for number, handler in zip((signal.SIGTERM, signal.SIGINT), before, strict=True):
        signal.signal(number, handler)


@pytest.fixture
def served(taught, monkeypatch, capsys):
    """The address of a teacher that the command has started, in a thread."""
    stopped = threading.Event()
    monkeypatch.setattr(teacher, "until_stopped", stopped.wait)
    words = ["--workdir", str(taught / "0"), "--port", "0"]
    thread = threading.Thread(target=teacher.main, args=(words,))

    def start():
        capsys.readouterr()
        thread.start()
        said = ""
        while "\n" not in said:
            time.sleep(0.05)
            said += capsys.readouterr().out
        return said.split()[-1]

    yield start
    stopped.set()
    thread.join()


@pytest.mark.slow
def test_no_teacher_ends_a_run_with_one_line_and_it_goes_on_later(served, tmp_path, capsys):
    """With a teacher that is asked by its address."""
    with Coordinator() as nobody:
        words = ["--teacher.coordinator", nobody.address, "--teacher.patience", "0.2"]
        with pytest.raises(SystemExit) as stop:
            train.main([*STUDENT, *words, "--workdir", str(tmp_path / "student")])
        assert stop.value.code == 1
        said = capsys.readouterr().err.splitlines()
        assert [line.split(" (")[0] for line in said] == ["error: no teacher answered within 0.2 s"]
        assert nobody.address in said[0]
    words = ["--teacher.teachers", served(), "--workdir", str(tmp_path / "student")]
    train.main([*STUDENT, *words])
    opened = load(tmp_path / "student")  # without any teacher
    assert len(opened.run.dataset.train[np.arange(3)]) == 2
    assert opened.predictor("mean")(opened.run.dataset.test[np.arange(3)]).shape == (3, 10)
    line = last_line(tmp_path / "student")
    assert line["soft_labels"] == [1.0, 1.0]
    expected = 0.5 * np.array(line["hard_loss"]) + 0.5 * np.array(line["soft_loss"])
    np.testing.assert_allclose(line["loss"], expected, rtol=1e-5)
    assert line["batches"] == 8


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="the launcher's children end with it")
def test_a_student_in_two_processes_with_teachers_of_its_own(taught, tmp_path, monkeypatch, capfd):
    """`experiments.distill` around `experiments.launch`; as in one process with the same labels."""
    both = [str(taught / run) for run in "01"]
    student = [sys.executable, "-m", "experiments.train", *STUDENT, "--workdir"]
    launched = [*LAUNCH, "--processes", "2", "--", *student, str(tmp_path / "two")]
    monkeypatch.chdir(ROOT)
    monkeypatch.setenv("JAX_PLATFORMS", "cpu")
    with pytest.raises(SystemExit) as stop:
        distill.main(["--teacher", *both, "--", *launched])
    assert not stop.value.code, capfd.readouterr().err
    path = f"teacher=file(path={str(taught / 'both.npz')!r})"
    train.main([*STUDENT, "--with", path, "--workdir", str(tmp_path / "one")])
    two, one = (json.loads((tmp_path / n / "summary.json").read_text()) for n in ("two", "one"))
    assert two["test_loss"] == pytest.approx(one["test_loss"], rel=1e-4)
    assert two["worker_accuracies"] == pytest.approx(one["worker_accuracies"], abs=0.01)


def test_a_coordinator_tells_who_is_there(capsys):
    with Coordinator() as there:
        coordinator.main(["--status", there.address])
        assert json.loads(capsys.readouterr().out) == ask(there.address, "status")
        connect(there.address, None).close()
