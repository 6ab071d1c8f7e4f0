"""Classes and numbers with missing labels: losses against numpy, scores against scikit-learn."""

import json

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from sklearn.metrics import accuracy_score, f1_score

from jaxdist import losses
from jaxdist.cli import teacher, train
from jaxdist.data import Dataset, TreeSource, faces
from jaxdist.tasks import TASKS
from tests.oracles import multitask as oracle
from tests.tasks.test_tasks import constant, evaluated

RNG = np.random.default_rng(0)
HEADS, NUMBERS = (("kind", 3), ("size", 5)), (False, True)
Z, T = RNG.normal(size=(2, 24, 8)).astype(np.float32)
Y = np.stack([RNG.integers(0, 3, 24), RNG.uniform(-1, 1, 24)], 1).astype(np.float32)
Y[:4, 0] = Y[3:7, 1] = np.nan
SOURCE = TreeSource((Z, Y))
DATASET = Dataset(SOURCE, SOURCE, (8,), 8, heads=HEADS)


def task(**options):
    return TASKS["multitask"](constant(jnp.asarray), DATASET, numbers=("size",), **options)


def test_agreement_of_numbers():
    """Golden values, with a shift and a scale; and what a mask leaves."""
    a, b = np.array([0.1, 0.4, -0.3, 0.8]), np.array([0.0, 0.5, -0.2, 0.6])
    of = lambda *given: float(losses.concordance(*map(jnp.asarray, given)))
    assert of(a, b) == pytest.approx(0.936364, abs=1e-6)
    assert of(b + 0.2, b) == pytest.approx(0.848341, abs=1e-6)
    assert of(2 * b, b) == pytest.approx(0.733607, abs=1e-6)
    mask = np.array([True, True, False, True])
    assert of(a, b, mask) == pytest.approx(oracle.concordance(a[mask], b[mask]), rel=1e-5)
    with pytest.raises(ValueError, match=r"shapes \[4\], \[3\], \[4\]"):
        of(a, b[:3])


def test_losses_of_teachers_and_students():
    params, state = {"zero": jnp.zeros(())}, {}
    heads, taught = ([z[:, :3].astype(float), z[:, 3:].astype(float)] for z in (Z, T))
    found, _ = jax.jit(task().loss)(params, state, (Z, Y), None)
    assert found == pytest.approx(oracle.loss(heads, Y.astype(float), NUMBERS), rel=1e-5)
    options = {"temperature": 2.0, "hard_weight": 0.3}
    soft = {"log_probs": jnp.asarray(T), "known": np.ones(24, bool)}
    found, _ = jax.jit(task(**options).loss)(params, state, (Z, Y, soft), None)
    wanted = oracle.student(heads, taught, Y.astype(float), NUMBERS, *options.values())
    assert found == pytest.approx(wanted, rel=1e-5)
    unknown = np.full_like(Y, np.nan)
    slope = jax.grad(lambda z: task().loss(params, state, (z, unknown), None)[0])
    assert (jax.jit(slope)(Z) == 0).all()  # nothing is known, and nothing is NaN


@pytest.mark.slow
def test_scores_are_of_all_examples():
    found = evaluated(task(), DATASET)
    kinds, sizes = (~np.isnan(column) for column in Y.T)
    true, predicted = Y[kinds, 0], Z[kinds, :3].argmax(1)
    assert found["test_kind_f1"] == pytest.approx(f1_score(true, predicted, average="macro"))
    assert found["test_kind_accuracy"] == pytest.approx(accuracy_score(true, predicted))
    means = oracle.softmax(Z[sizes, 3:]) @ np.linspace(-1, 1, 5)
    wanted = oracle.concordance(means, Y[sizes, 1].astype(float))
    assert found["test_size_ccc"] == pytest.approx(wanted, abs=1e-5)


@pytest.mark.parametrize(
    ("options", "said"),
    [
        ({"numbers": ("sizes",)}, "did you mean 'size'"),
        ({"temperature": 0.0}, "temperature=0.0"),
        ({"hard_weight": 1.5}, "hard_weight=1.5"),
    ],
)
def test_wrong_options(options, said):
    with pytest.raises(ValueError, match=said):
        TASKS["multitask"](constant(jnp.asarray), DATASET, **options)


def test_options_of_students_need_a_teacher():
    with pytest.raises(ValueError, match="changes nothing with batches without soft"):
        task(temperature=3.0).loss({"zero": jnp.zeros(())}, {}, (Z, Y), None)


def test_faces():
    """Each row lacks what it should, and expressions can be told from the mouths."""
    data = faces(train=(30, 20, 10), test=300, noise=0.0, spread=0.0)
    _, y = data.train[np.arange(60)]
    assert np.isnan(y).sum(0).tolist() == [20, 30, 30]
    x, y = data.test[np.arange(300)]
    assert not np.isnan(y).any()
    mouth = x[:, 15:21, 8:16].mean((1, 2, 3))
    assert mouth[y[:, 0] == 6].mean() < mouth[y[:, 0] == 0].mean()  # surprise: open and dark


@pytest.mark.slow
def test_a_student_from_the_command_line(tmp_path):
    """Two workers each; the teacher's labels come from its run."""
    parts = ["data=faces(train=(8, 8, 8), test=8)", "model=mlp(widths=())"]
    learn = "task=multitask(numbers=('valence', 'arousal'))"
    short = ["--config", "digits_mgrawa", "--steps", "2", "--workers", "2", "--batch_size", "4"]
    folder, labels = str(tmp_path / "teacher"), str(tmp_path / "labels.npz")
    train.main([*short, "--workdir", folder, "--no-progress", "--with", *parts, learn])
    teacher.main(["--workdir", folder, "--out", labels])
    parts += [learn, f"teacher=file(path={labels!r})"]
    folder = tmp_path / "student"
    train.main([*short, "--workdir", str(folder), "--no-progress", "--with", *parts])
    summary = json.loads((folder / "summary.json").read_text())
    assert {"test_score", "worker_scores", "test_valence_ccc"} <= {*summary}
