"""Adversarial training as tasks, with rules and gradient oracles."""

import dataclasses
import functools
import re

import jax
import jax.numpy as jnp
import numpy as np
import pytest

from jaxdist.adversarial import OBJECTIVES, objectives
from jaxdist.cli import train
from jaxdist.config import component
from jaxdist.data import Dataset, TreeSource
from jaxdist.flatness import lpf_value_and_grad
from jaxdist.models import Model
from jaxdist.tasks import TASKS
from jaxdist.training.state import abstract
from jaxdist.training.step import make_step
from tests.experiments.test_train import fails
from tests.oracles import vision as oracle
from tests.training.tiny_runs import few_digits, norm_net
from tests.training.ways import advanced, linear, linear_run

KEY = jax.random.key(0)
RNG = np.random.default_rng(0)
W = RNG.normal(size=(16, 3))
X, Y = RNG.integers(60, 200, (5, 4, 4, 1)).astype(np.uint8), RNG.integers(0, 3, 5).astype(np.int32)


def plain(network=None, weights=W, name="classification", y=Y):
    """A task, mostly a classification, on 4 x 4 pixels in [0, 1] by a linear model."""
    apply = lambda params, state, x, train, key=None: (x.reshape(len(x), -1) @ params, state)
    model = Model(lambda key: (jnp.asarray(weights, jnp.float32), {}), apply)
    source = TreeSource((X, y), y)
    dataset = Dataset(source, source, (4, 4, 1), 3, (0.0,), (1.0,))
    return TASKS[name](network or model, dataset)


def trained(task, key=KEY):
    params, state = task.init(KEY)
    value, (_, metrics) = task.loss(params, state, (X, Y), key)
    return float(value), metrics


def nats(x, y=Y):
    return -np.log(oracle.softmax(x.reshape(len(x), -1) @ W)[np.arange(len(y)), y])


def test_the_table():
    assert [*OBJECTIVES] == ["standard", "pgd", "trades", "rat"]
    task = plain()
    assert OBJECTIVES["standard"](task) is task


@pytest.mark.slow
def test_pgd_of_two_classes_is_the_closed_form():
    """The worst corner of the cube, which the attack reaches."""
    weights = W.copy()
    weights[:, 2] = 0
    weights[:, 1] = -weights[:, 0]
    two = np.minimum(Y, 1)
    worst = X / 255 - 0.05 * np.sign(weights[:, 0] * np.where(two, -1, 1)[:, None]).reshape(X.shape)
    task = objectives.pgd(plain(weights=weights), epsilon=0.05, steps=5)
    params, state = task.init(KEY)
    found, (_, metrics) = task.loss(params, state, (X, two), KEY)
    wanted = -np.log(oracle.softmax(worst.reshape(5, -1) @ weights)[np.arange(5), two])
    assert found == pytest.approx(wanted.mean(), rel=1e-5)
    assert metrics == {}


@pytest.mark.slow
def test_trades_adds_the_divergence():
    p, q = (oracle.softmax(np.array([z], float)) for z in ([1, 0], [0, 0.5]))
    assert (p * np.log(p / q)).sum() == pytest.approx(0.257403, abs=1e-6)
    found = objectives._divergence(jnp.array([[1.0, 0.0]]), jnp.array([[0.0, 0.5]]))
    assert found.item() == pytest.approx(0.257403, abs=1e-6)
    both = objectives._both_divergences(jnp.array([[1.0, 0.0]]), jnp.array([[0.0, 0.5]]))
    assert both.item() == pytest.approx(((p - q) * np.log(p / q)).sum(), abs=1e-6)
    options = {"epsilon": 0.05, "steps": 5}
    clean, _ = trained(plain())
    value, metrics = trained(objectives.trades(plain(), beta=2.0, **options))
    assert clean == pytest.approx(nats(X / 255).mean(), rel=1e-5)
    assert metrics["divergence"] > 0.01
    assert value == pytest.approx(clean + 2 * float(metrics["divergence"]), rel=1e-5)
    assert trained(objectives.trades(plain(), beta=0.0, **options))[0] == clean
    both = trained(objectives.trades(plain(), symmetric=True, **options))[1]["divergence"]
    assert both > 1.5 * metrics["divergence"]


@pytest.mark.slow
def test_rat_of_one_point():
    """Without smoothing it is the plain loss there."""
    each = objectives.smoothed(jnp.array([[1.0, 0.0, -1.0]]), jnp.array([0]), jnp.array([0.18]))
    assert each.item() == pytest.approx(0.587606, abs=1e-6)
    options = {"epsilon": 0.05, "steps": 2}
    without, _ = trained(objectives.rat(plain(), smoothing=0.0, samples=3, **options))
    smooth, _ = trained(objectives.rat(plain(), smoothing=1.0, samples=3, **options))
    worst, _ = trained(objectives.pgd(plain(), epsilon=0.05, steps=20))
    assert nats(X / 255).mean() < without < worst
    assert smooth != without


@pytest.mark.parametrize(
    ("norm", "epsilon", "drawn", "away", "smoothing"),
    [("linf", 0.05, 0.03, 0.03, 0.18), ("l2", 0.4, 0.5, 0.1, 0.3)],  # 16 pixels, 0.1 each: 0.4
)
def test_rat_smooths_by_the_distance(norm, epsilon, drawn, away, smoothing, monkeypatch):
    """In the ball: a point drawn beyond it counts as that of its edge."""
    point = jnp.asarray(X / 255 + drawn, jnp.float32)
    monkeypatch.setattr(objectives, "region_point", lambda *_: point)
    task = objectives.rat(plain(), smoothing=0.3, epsilon=epsilon, steps=1, norm=norm)
    target = (1 - smoothing) * np.eye(3)[Y] + smoothing / 3
    log_p = np.log(oracle.softmax((X / 255 + away).reshape(5, -1) @ W))
    assert trained(task)[0] == pytest.approx(-(target * log_p).sum(1).mean(), rel=1e-5)


@pytest.mark.parametrize("region", ["segment", "box", "hull"])
def test_points_of_a_region(region):
    path = jnp.asarray(RNG.uniform(size=(4, 300, 3)), jnp.float32)
    found = np.asarray(objectives.region_point(path, KEY, region))
    low, high = (np.asarray(of(path, 0)) for of in (jnp.min, jnp.max))
    assert ((found >= low - 1e-6) & (found <= high + 1e-6)).all()
    a, b = np.asarray(path[:-1]), np.asarray(path[1:])
    share = (found[None] - a) / (b - a)
    on_a_segment = (np.ptp(share, axis=-1) < 1e-2).any(0)
    in_a_box = ((share > -1e-4) & (share < 1 + 1e-4)).all(-1).any(0)
    assert on_a_segment.mean() == 1 if region == "segment" else on_a_segment.mean() < 0.2
    assert in_a_box.all() == (region != "hull")


@pytest.mark.parametrize(("name", "passes"), [("pgd", 1), ("trades", 3), ("rat", 1)])
def test_attacks_see_the_model_in_evaluation_mode(name, passes):
    modes = []

    def apply(params, state, x, train, key=None):
        modes.append(train)
        return x.reshape(len(x), -1) @ params, state

    network = Model(lambda key: (jnp.asarray(W, jnp.float32), {}), apply)
    trained(OBJECTIVES[name](plain(network), epsilon=0.05, steps=2))
    assert modes[0] is False
    assert modes[modes.index(True) :] == [True] * passes


@pytest.mark.slow
def test_attacks_leave_batch_norm_to_the_one_pass_in_training():
    """What is kept comes from the images that are trained on."""
    dataset = few_digits()
    task = TASKS["classification"](norm_net(), dataset)
    params, state = task.init(KEY)
    x, y = dataset.train[np.arange(16)]
    given = params, state, (x, y), KEY
    for name in ("pgd", "trades", "rat"):
        made = OBJECTIVES[name](task, epsilon=1e-6, steps=2)
        _, (new, _) = made.loss(*given)
        _, (wanted, _) = task.loss(*given)
        jax.tree.map(lambda a, b: np.testing.assert_allclose(a, b, atol=1e-3), new, wanted)
        assert made.probe is task.loss


# in runs


@pytest.mark.slow
def test_layouts_agree():
    task = objectives.rat(TASKS["classification"](linear(), few_digits()), epsilon=0.1, steps=2)
    runs = [linear_run("mgrawa", {"period": 2}, steps=3, devices=n) for n in (4, 2)]
    many, few = (advanced(dataclasses.replace(run, task=task))[0] for run in runs)
    close = lambda a, b: np.testing.assert_allclose(a, b, 2e-5, 2e-5)
    jax.tree.map(close, few.params, many.params)


def collectives(run):
    """Those of a step, as it is traced."""
    batch = jax.tree.map(lambda a: np.stack([a] * 4), run.dataset.train[np.arange(8)])
    program = str(jax.make_jaxpr(make_step(run))(abstract(run), batch))
    return re.findall(r"\b(?:psum|pmax|pmin|ppermute|all_gather|all_to_all)\w*\b", program)


def test_it_sends_what_plain_steps_send():
    """Under LPF-SGD and MGRAWA."""
    plain = linear_run("mgrawa", {"period": 2})
    noisy = functools.partial(lpf_value_and_grad, gamma=0.002, num_samples=4)
    task = objectives.rat(plain.task, epsilon=0.1)
    assert collectives(dataclasses.replace(plain, task=task, gradient=noisy)) == collectives(plain)
    assert collectives(plain)


SHORT = ["--steps", "3", "--workers", "2", "--batch_size", "8", "--no-progress"]


@pytest.mark.slow
def test_rat_with_lpf_under_mgrawa_from_the_command_line(tmp_path, capsys):
    parts = ["objective=rat(epsilon=0.1, steps=2)", "gradient=lpf(gamma=0.002, num_samples=2)"]
    command = ["--config", "digits_mgrawa", "--workdir", str(tmp_path / "run"), *SHORT]
    train.main([*command, "--with", *parts, "model=mlp(widths=(8,))"])
    assert "test accuracy" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("parts", "said"),
    [
        (["objective=pgd", "data=digit_sequences", "task=language_model"], "need images"),
        (["objective=rat", "loss=output_regularized"], "allowed is 'cross_entropy'"),
        (["objective=rat", "task=lnsr(sigma=0.1)"], "allowed is 'classification'"),
        (["objective=pgd(epsilon=0.0)"], "epsilon=0.0"),
        (["objective=trades(beta=-1.0)"], "beta=-1.0"),
        (["objective=rat(smoothing=1.5)"], "smoothing=1.5"),
    ],
)
def test_what_does_not_fit_is_refused(parts, said, tmp_path, capsys):
    command = ["--config", "digits_mgrawa", "--workdir", tmp_path / "run", *SHORT]
    model = [] if "data=digit_sequences" not in parts else ["model=transformer"]
    assert said in fails(capsys, train.main, *command, "--with", *parts, *model)


def test_a_task_without_outputs_in_training_is_refused():
    with pytest.raises(ValueError, match="forward=None"):
        objectives.trades(plain()._replace(forward=None))
    task = objectives.pgd(plain())
    with pytest.raises(ValueError, match=r"x of shape \[5, 16\]: adversarial training needs"):
        task.loss(*task.init(KEY), (X.reshape(5, -1), Y), KEY)
    assert component("objective", "pgd").steps == 10


def test_batches_that_an_objective_would_misread_are_refused():
    """Several labels an example by `trades`, the soft labels of a teacher by `rat`."""
    several = np.eye(3, dtype=np.int32)[Y]
    task = objectives.trades(plain(name="multi_label", y=several))
    with pytest.raises(ValueError, match=r"labels of shape \[5, 3\]"):
        jax.eval_shape(task.loss, *task.init(KEY), (X, several), KEY)
    task = objectives.rat(plain())
    with pytest.raises(ValueError, match=r"batches of 3 parts: allowed for rat are \(x, y\)"):
        jax.eval_shape(task.loss, *task.init(KEY), (X, Y, np.eye(3)[Y]), KEY)
