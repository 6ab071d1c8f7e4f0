"""Pools, rounds and their ledger: what is labelled, what it teaches, and what a kill changes."""

import dataclasses
import json
import signal
import subprocess
import sys
from pathlib import Path

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

from jaxdist import active
from jaxdist.active import learner as learners
from jaxdist.active import loop
from jaxdist.data import Dataset, TreeSource, digits
from jaxdist.models import mlp
from jaxdist.tasks import classification, freeze

SETTINGS = {"seeds": (0, 5), "start": 8, "batch": 6, "rounds": 4}


def small():
    """A pool of 60 points of three classes, and 30 strangers; a logistic regression."""
    rng = np.random.default_rng(0)
    labels = np.tile([0, 1, 2, active.STRANGER], 30)[:90].astype(np.int32)
    x = (rng.normal(size=(90, 4)) + 2 * np.eye(4)[labels]).astype(np.float32)
    train, test = (
        TreeSource((x[rows], labels[rows]), labels[rows])
        for rows in (np.arange(90), np.flatnonzero(labels >= 0))
    )
    pool = active.Pool(Dataset(train, test, (4,), 3), labels)
    return pool, learner_of(pool.dataset)


def learner_of(dataset, **options):
    model = mlp(dataset.input_shape, dataset.num_classes, widths=(), **options)
    return active.Learner(classification(model, dataset), optax.adam(0.05), 30, 8)


POOL, LEARNER = small()
UNLABELLED = Dataset(*2 * [TreeSource(np.ones((9, 4)))], (4,), 3)


@pytest.fixture(scope="module")
def whole(tmp_path_factory):
    """A run that nobody stopped."""
    folder = tmp_path_factory.mktemp("whole")
    return folder, active.run(POOL, LEARNER, active.badge(), folder, **SETTINGS)


@pytest.mark.slow
def test_rounds(whole):
    folder, lines = whole
    assert [line["step"] for line in lines] == [*range(5)]
    assert [line["labelled"] for line in lines] == [8, 14, 20, 26, 32]
    for seed in range(2):
        picked = [i for line in lines for i in line["picked"][seed]]
        assert len({*picked}) == 32
        strangers = (POOL.labels[picked] == active.STRANGER).sum()
        assert lines[-1]["strangers"][seed] == strangers
        assert lines[-1]["accuracy"][seed] > 0.7
    times = [json.loads(line) for line in (folder / loop.SECONDS).read_text().splitlines()]
    assert [{*line} for line in times] == [{"step", "fit", "jaxdist_format"}] + 4 * [
        {"step", "look", "select", "fit"}
    ]
    assert learners.make_fit(LEARNER, losses=True)._cache_size() == 1  # one for all rounds


@pytest.mark.slow
def test_a_round_is_seen_again(whole):
    _, lines = whole
    for end in (2, 4):
        view = active.replay(POOL, LEARNER, active.badge(), lines[:end])
        chosen = active.choose(active.badge(), view, SETTINGS["batch"])
        assert chosen.tolist() == lines[end - 1]["picked"]
    with pytest.raises(ValueError, match=r"len\(lines\)=1: allowed are integers from 2"):
        active.replay(POOL, LEARNER, active.badge(), lines[:1])


@pytest.mark.slow
def test_a_stopped_run_goes_on_to_the_same_ledger(whole, tmp_path, monkeypatch):
    choose, asked = loop.choose, []

    def stop(*args):
        asked.append(args)
        if len(asked) == 3:
            raise KeyboardInterrupt
        return choose(*args)

    monkeypatch.setattr(loop, "choose", stop)
    with pytest.raises(KeyboardInterrupt):
        active.run(POOL, LEARNER, active.badge(), tmp_path, **SETTINGS)
    with (tmp_path / loop.LEDGER).open("a") as file:
        file.write('{"step": 3, "picked": [[1')  # a line that was being written
    few = active.run(POOL, LEARNER, active.badge(), tmp_path, **SETTINGS | {"rounds": 3})
    more = active.run(POOL, LEARNER, active.badge(), tmp_path, **SETTINGS)
    assert more[:4] == few
    assert (tmp_path / loop.LEDGER).read_bytes() == (whole[0] / loop.LEDGER).read_bytes()
    again = active.run(POOL, LEARNER, active.badge(), tmp_path, **SETTINGS | {"rounds": 1})
    assert again == more[:2]


KILLED = """
import os, signal, sys
from pathlib import Path
from tests.active import test_rounds as of
choose, asked = of.loop.choose, []
def killed(*args):
    asked.append(args)
    return choose(*args) if len(asked) < 3 else os.kill(os.getpid(), signal.SIGKILL)
of.loop.choose = killed
of.active.run(of.POOL, of.LEARNER, of.active.badge(), Path(sys.argv[1]), **of.SETTINGS)
"""


@pytest.mark.slow
def test_a_killed_run_goes_on_to_the_same_ledger(whole, tmp_path):
    done = subprocess.run([sys.executable, "-c", KILLED, str(tmp_path)], check=False)
    assert done.returncode == -signal.SIGKILL
    assert (tmp_path / "lock.json").exists()
    active.run(POOL, LEARNER, active.badge(), tmp_path, **SETTINGS)
    assert (tmp_path / loop.LEDGER).read_bytes() == (whole[0] / loop.LEDGER).read_bytes()


def test_a_ledger_of_other_arguments_is_refused(whole):
    with pytest.raises(ValueError, match=r"is of batch=6, not 5: allowed are the same arguments"):
        active.run(POOL, LEARNER, active.badge(), whole[0], **SETTINGS | {"batch": 5})
    with pytest.raises(ValueError, match=r"is of needs="):
        active.run(POOL, LEARNER, active.entropy(), whole[0], **SETTINGS)
    with pytest.raises(ValueError, match=r"is of strategy=badge\(\), not product\(\): allowed"):
        active.run(POOL, LEARNER, active.product(), whole[0], **SETTINGS)
    more = dataclasses.replace(LEARNER, checkpoints=2)
    with pytest.raises(ValueError, match="is of checkpoints=1, not 2: allowed"):
        active.run(POOL, more, active.badge(), whole[0], **SETTINGS)
    other = POOL._replace(labels=np.where(POOL.labels > 0, 3 - POOL.labels, POOL.labels))
    with pytest.raises(ValueError, match="is of labels_crc32="):
        active.run(other, LEARNER, active.badge(), whole[0], **SETTINGS)


def test_strangers_teach_nothing(tmp_path):
    x, y = POOL.dataset.train[np.arange(90)]
    broken = np.where(POOL.labels[:, None] == active.STRANGER, np.float32(np.nan), x)
    train = TreeSource((broken, y), y)
    pool = active.Pool(dataclasses.replace(POOL.dataset, train=train), POOL.labels)
    found = [
        active.run(of, LEARNER, active.random(), tmp_path / name, **SETTINGS)
        for name, of in {"whole": POOL, "broken": pool}.items()
    ]
    assert found[0] == found[1]
    assert max(found[0][-1]["strangers"]) > 3


@pytest.mark.slow
def test_what_strategies_see():
    dataset = POOL.dataset
    task = classification(mlp((4,), 3, widths=(5,), dropout=0.5), dataset)
    options = {"num": 2, "scale": 1e-3, "per": "leaf"}
    needs = {"probs": {}, "features": {}, "committee": {"num": 3}, "deviations": options}
    keys = jax.random.split(jax.random.key(0), 2)
    models = jax.tree.map(lambda x: x[:, None], jax.vmap(task.init)(keys))
    examples = dataset.train[np.arange(90)]
    seen = learners.make_look(task, needs)(examples, models, keys)
    for i, key in enumerate(keys):
        params, state = jax.tree.map(lambda x, i=i: x[i, -1], models)
        probs = lambda p, state=state: jax.nn.softmax(task.predict(p, state, examples))
        near = lambda a, b: np.testing.assert_allclose(a, b, rtol=1e-4, atol=1e-6)
        near(seen["probs"][i], probs(params))
        near(seen["features"][i], task.features(params, state, examples))
        near(seen["deviations"][i], active.output_deviations(probs, params, key, **options))
        assert seen["committee"][i].shape == (3, 90, 3)
        assert np.ptp(seen["committee"][i], axis=0).max() > 0.01


def test_the_examples_are_seen_in_parts(monkeypatch):
    monkeypatch.setattr(learners, "CHUNK", 40)
    x = jnp.arange(90.0)
    np.testing.assert_array_equal(learners._whole((x, x), lambda batch: batch[0] + batch[1]), 2 * x)


def test_what_a_model_cannot_give_is_refused(tmp_path):
    with pytest.raises(ValueError, match="all members of the committee are equal: allowed is a mo"):
        active.run(POOL, LEARNER, active.bald(num=2), tmp_path, **SETTINGS)
    blind = dataclasses.replace(LEARNER, task=LEARNER.task._replace(features=None))
    with pytest.raises(
        ValueError, match=r"task.features=None: allowed is what gives a strategy it"
    ):
        active.run(POOL, blind, active.core_set(), tmp_path / "b", **SETTINGS)


def test_a_committee_of_a_model_with_a_state_is_refused():
    """With BatchNorm an example would be judged by the others of its batch."""
    look = learners.make_look(LEARNER.task, {"committee": {"num": 2}})
    models = {"kernel": jnp.ones((1, 1, 4, 3))}, {"mean": jnp.ones((1, 1, 3))}
    with pytest.raises(ValueError, match="the model has a state: allowed are models without for"):
        look(jnp.ones((9, 4)), models, jax.random.split(jax.random.key(0), 1))


def test_several_labels_an_example_are_no_classes(tmp_path):
    x, y = POOL.dataset.train[np.arange(90)]
    train = TreeSource((x, np.stack([y, y], 1)), y)
    pool = POOL._replace(dataset=dataclasses.replace(POOL.dataset, train=train))
    with pytest.raises(ValueError, match=r"y of shape \[90, 2\]: allowed is one class an example"):
        active.run(pool, LEARNER, active.entropy(), tmp_path, **SETTINGS)
    with pytest.raises(
        ValueError, match=r"y of shape \[90\]: allowed is a list of grades with ran"
    ):
        active.run(POOL, LEARNER, active.ranking(), tmp_path, **SETTINGS)


def test_pools():
    pool = active.pool_of(digits(), classes=(8, 3))
    assert np.bincount(pool.labels + 1).tolist() == [1151, 139, 147]
    assert {*pool.dataset.test.labels.tolist()} == {0, 1}
    assert (pool.dataset.train[np.arange(1437)][1] == pool.labels).all()
    chosen = [active.first(pool, seed, 10) for seed in (0, 0, 1)]
    assert chosen[0].tolist() == chosen[1].tolist() != chosen[2].tolist()
    assert len({*chosen[0].tolist()}) == 10
    assert (np.bincount(pool.labels[chosen[0]] + 1, minlength=3)[1:] >= 2).all()


@pytest.mark.parametrize(
    ("make", "words"),
    [
        (lambda: active.pool_of(digits(), (3, 11)), "classes=11: allowed are 0, 1, 2"),
        (lambda: active.pool_of(digits(), (3, 3)), r"classes=\(3, 3\): allowed are two different"),
        (lambda: active.pool_of(digits(), (3,)), r"classes=\(3,\): allowed are two different"),
        (lambda: active.pool_of(UNLABELLED), "dataset.train has no labels: allowed is one cl"),
        (lambda: active.first(POOL, 0, 5), "start=5: allowed are integers from 6, two of each"),
        (lambda: active.first(POOL, 0, 91), "start=91: allowed are integers to 90, the examples"),
        (
            lambda: active.first(POOL._replace(labels=np.full(9, active.STRANGER)), 0, 5),
            "allowed are those with two examples or more of each class",
        ),
        (
            lambda: active.run(POOL, LEARNER, active.random(), Path(), batch=20),
            r"start \+ rounds \* batch=200: allowed are integers to 90, the examples",
        ),
        (lambda: dataclasses.replace(LEARNER, steps=0), "steps=0: allowed are integers from 1"),
        (
            lambda: active.aubc([0.5], [3]),
            r"accuracies of shape \[1\], labelled=\[3.\]: allowed ar",
        ),
        (lambda: active.aubc([0.5, 0.6], [3, 3]), "growing numbers"),
        (lambda: active.paired([0.5, 0.6], [0.5]), r"allowed are \[S\] for both"),
    ],
)
def test_wrong_arguments(make, words):
    with pytest.raises(ValueError, match=words):
        make()


def test_the_area_takes_budgets_of_any_width():
    curves = np.array([[0.5, 0.7, 0.8], [0.5, 0.5, 0.5]])
    np.testing.assert_allclose(active.aubc(curves, [0, 10, 20]), [0.675, 0.5])
    assert active.aubc(curves[0], [0, 10, 15]) == pytest.approx((6 + 3.75) / 15)


def test_a_task_with_frozen_parameters_is_refused_and_not_trained_whole():
    _, learner = small()
    with pytest.raises(ValueError, match="the task has frozen ones"):
        dataclasses.replace(learner, task=freeze(learner.task, "*/bias"))
