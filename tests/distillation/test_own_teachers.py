"""Teachers that users bring: other input types and scales, masked classes, NaN, and start-up."""

import contextlib
import dataclasses
import types

import numpy as np
import pytest
from scipy.special import softmax

from jaxdist.cli import distill, teacher
from jaxdist.data import Dataset, TreeSource
from jaxdist.distillation import (
    Serves,
    SoftLabels,
    Teacher,
    make_label,
    read_labels,
    service,
    write_labels,
)

X = np.array([[0, 1], [1, 0], [1, 1]])
ALL = np.arange(3)


def table(x=X, **options):
    source = TreeSource((x, ALL % 2), ALL % 2)
    return Dataset(source, source, (2,), 2, **options)


def asked(label, dataset, scale=None):
    """The probabilities that a student gets from a live teacher."""
    with (
        Teacher(label, Serves("v1", 2, (2,), scale)) as served,
        service(dataset, teachers=(served.address,)).train as reader,
    ):
        return probabilities(reader)


def probabilities(source):
    return softmax(source[ALL][2]["log_probs"].astype(np.float64), -1)


def constant(logits):
    return lambda x, top: {"log_probs": np.resize(logits, (len(x), 2))}


@pytest.mark.parametrize("dtype", [np.float64, np.uint32, bool])
def test_inputs_of_any_type_reach_the_teacher(dtype):
    label = make_label([lambda w, _, batch: w * batch[0]], [(np.float32(2), {})])
    np.testing.assert_allclose(asked(label, table(X.astype(dtype))), softmax(2 * X, -1), atol=5e-3)


def test_a_teacher_of_another_input_scale_is_refused():
    label, unit = constant(np.zeros(2)), table(mean=(0.5, 0.5), std=(1.0, 1.0), scale=1.0)
    with pytest.raises(ValueError, match=r"scale 255.0, but the student's data have scale 1.0"):
        asked(label, unit, scale=255.0)
    for dataset, scale in ((unit, 1.0), (unit, None), (table(), 1.0)):
        assert (asked(label, dataset, scale) == 0.5).all()


@pytest.mark.parametrize("row", [[0, np.nan], [0, np.inf], [-np.inf, -np.inf]])
def test_labels_that_are_no_distribution_are_refused(row, tmp_path):
    logits = np.array([[0, 0], [0, 0], row], np.float32)
    with pytest.raises(ValueError, match="NaN or infinite soft labels for 1 of 3 examples"):
        asked(constant(logits), table())
    with pytest.raises(ValueError, match="NaN or infinite soft labels for example 2"):
        write_labels(tmp_path / "labels.npz", table().train, constant(logits))
    assert not [*tmp_path.iterdir()]
    with pytest.raises(ValueError, match="log_probs of example 2 must be finite"):
        SoftLabels(table().train, logits, num_classes=2)


@pytest.mark.parametrize("dtype", [np.float16, np.float32, np.float64])
def test_masked_classes_and_large_logits_keep_their_probabilities(dtype, tmp_path):
    logits = np.array([[1, -np.inf], [-100, -100.25], [0.5, 2]], dtype)
    source, path = table().train, str(tmp_path / "new" / "labels.npz")
    write_labels(path, source, constant(logits))
    for soft in (
        read_labels(path, source, num_classes=2),
        SoftLabels(source, logits, num_classes=2),
    ):
        np.testing.assert_allclose(probabilities(soft), softmax(logits.astype(float), -1))


def test_runs_that_cannot_teach_are_refused(monkeypatch, capsys):
    pixels = table(mean=(0.5, 0.5), std=(1.0, 1.0))
    datasets = {
        "pixels": pixels,
        "unit": dataclasses.replace(pixels, scale=1.0),
        "regression": dataclasses.replace(pixels, num_classes=1),
    }
    of = types.SimpleNamespace
    load = lambda path, **_: of(run=of(dataset=datasets[path.name]), task=of(predict=abs))
    monkeypatch.setattr("jaxdist.config.load", load)
    for runs, why in ((["pixels", "unit"], "scales [1.0, 255.0]"), (["regression"], "one output")):
        with pytest.raises(SystemExit, match="2"):
            teacher.main(["--workdir", *runs, "--out", "labels.npz"])
        assert why in capsys.readouterr().err


@pytest.fixture
def supervise(monkeypatch, capsys):
    """Runs `jaxdist distill` on stand-ins for processes: teachers end with the given statuses."""

    def run(statuses, *flags):
        commands, left = [], [*statuses]

        def start(command):
            commands.append(command)
            if command[0] == "true":  # the student succeeds once a teacher stays alive
                poll = lambda: 0 if len(commands) > len(statuses) + 1 else None
                return types.SimpleNamespace(pid=None, poll=poll, wait=poll)
            status = left.pop(0) if left else None
            return types.SimpleNamespace(poll=lambda: status, returncode=status)

        children = lambda: contextlib.nullcontext(types.SimpleNamespace(start=start))
        monkeypatch.setattr("jaxdist.launch.children.Children", children)
        monkeypatch.setattr("jaxdist.launch.children.signal_group", lambda *_: None)
        monkeypatch.setattr(distill, "_LOOK_SECONDS", 0)
        with pytest.raises(SystemExit) as stop:
            distill.main(["--teacher", "run", *flags, "--", "true"])
        return stop.value.code, capsys.readouterr().err.splitlines(), commands

    return run


def test_a_teacher_killed_during_start_up_is_replaced_with_the_same_imports(supervise):
    status, said, (first, student, second) = supervise([-9], "--import", "a.py", "b.py")
    assert (status, said) == (
        0,
        ["distill: a teacher was killed by SIGKILL: another one is started"],
    )
    assert first == second
    assert "--import a.py b.py" in " ".join(map(str, first))
    assert "--import" not in student


@pytest.mark.parametrize(
    ("statuses", "status", "how"),
    [([2], 2, "ended with status 2"), ([-9, -9, -9], 137, "was killed by SIGKILL")],
)
def test_a_teacher_that_cannot_start_stops_the_student_and_says_so(
    supervise, statuses, status, how
):
    found, said, _ = supervise(statuses)
    assert (found, len(said)) == (status, len(statuses))
    assert said[-1] == f"distill: error: a teacher {how} during start-up; stopping the student"
