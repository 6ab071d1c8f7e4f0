"""Continual learning in the trainer: against an oracle, resumed, reported, and its refusals."""

import dataclasses
import functools
import json
import shutil

import jax
import numpy as np
import pytest

from jaxdist import config as configs
from jaxdist import training
from jaxdist.config import Clock, Config, component
from jaxdist.data import Dataset, TreeSource
from jaxdist.reporting import report, runs
from jaxdist.training import Examples, Hooks, metrics
from jaxdist.training.startup import COMPILED
from jaxdist.training.ways.staged import orders
from tests.oracles import stages as oracle
from tests.pairwise import only
from tests.training.tiny_runs import saved

WORKERS, STEPS, PERIOD, BATCH, RATE = 4, 11, 3, 8, 0.3
"""The period does not divide a stage, so syncs must be counted from the stage's start."""

OWNERS = np.arange(6) // 2
NAMES = ("ant", "bee", "cat", "dog", "eel", "fox")
STRENGTHS = {"ewc": 20.0, "online_ewc": 20.0, "l2": 0.3, "mas": 0.3, "si": 1.0, "lwf": 1.0}


@functools.cache
def blobs():
    """Six separable classes; no task's size is a multiple of the batch."""
    rng = np.random.default_rng(0)

    def source(each):
        y = np.arange(6 * each, dtype=np.int32) % 6
        x = np.eye(6)[y] + 0.2 * rng.normal(size=(len(y), 6))
        return TreeSource((x.astype(np.float32), y), y)

    return Dataset(source(19), source(9), (6,), 6, (), (), class_names=NAMES)


def configured(method, data=blobs, *, scenario="class", order=None, tasks=3, **fields):
    if method in STRENGTHS:
        method = f"{method}(strength={STRENGTHS[method]})"
    options = {"method": method, "tasks": tasks, "scenario": scenario, "order": order}
    config = Config(
        data=component("data", "digits").made_by(data),
        model=component("model", "mlp", widths=()),
        rule=component("rule", "local_sgd", period=PERIOD),
        optimizer=component("optimizer", "sgd", momentum=0.9, nesterov=False),
        stages=component("stages", "continual", **options),
        workers=WORKERS,
        steps=STEPS,
        batch_size=BATCH,
        learning_rate=RATE,
        eval_every=0,
        eval_models=("mean",),
        checkpoint_every=0,
        log_every=1,
    )
    return dataclasses.replace(config, **fields)


def built(config, devices=4):
    return configs.build(config, jax.devices()[:devices])


def weights(state):
    """The mean of the workers, with the bias as the last row."""
    (layer,) = jax.device_get(state.params).values()
    return np.concatenate([layer["kernel"], layer["bias"][:, None]], 1).mean(0, np.float64)


def with_ones(source):
    x, y = source[np.arange(len(source))]
    return np.concatenate([x, np.ones((len(x), 1))], 1), y


def expected(method, run, first, replayed=()):
    """The oracle's models; only the order within a task is the trainer's."""
    train = with_ones(blobs().train)
    tasks = OWNERS[train[1]]

    @functools.cache
    def sampler(task):
        earlier = [np.flatnonzero(tasks == t) for t in range(task + 1)]
        own = np.concatenate(earlier) if method == "joint" else earlier[-1]
        old = replayed[task] if method == "replay" else None
        return orders(run, task, Examples(own, old, BATCH // 2))[0]

    def batch(task, worker, step):
        rows = sampler(task).indices(worker, step)
        new = BATCH // 2 if method == "replay" and task else BATCH
        assert method == "joint" or (tasks[rows] == task).sum() == new
        assert (tasks[rows] <= task).all()
        return rows

    rates = RATE * (1 + np.cos(np.pi * np.arange(STEPS) / STEPS)) / 2
    sizes = {"workers": WORKERS, "steps": STEPS, "period": PERIOD, "rates": rates}
    strength = STRENGTHS.get(method, 0.0)
    return oracle.learn(method, first, train, OWNERS, batch, **sizes, strength=strength)


@pytest.fixture(scope="module", params=["ewc", "replay(capacity=50)"])
def trained(request, tmp_path_factory):
    """A whole run, what its hooks saw, and copies of its folder as a kill would have left it."""
    root, run = tmp_path_factory.mktemp("stages"), built(configured(request.param))
    run = dataclasses.replace(run, checkpoint_every=15)
    seen = {"models": [], "memories": [], "steps": [], "saves": [], "compiled": []}
    compiled = []

    def after_step(progress):
        seen["steps"].append(progress.done)
        seen["compiled"].append(len(compiled))

    def after_evaluation(step, state, result):
        seen["models"].append(weights(state))
        seen["memories"].append(jax.device_get(state.extra["memory"]))

    def after_save(step, folder):
        seen["saves"].append((step, folder))
        shutil.copytree(root / "whole", root / str(step), ignore=shutil.ignore_patterns("lock*"))

    listener = lambda event, *_, **__: compiled.extend([event] * (event == COMPILED))
    jax.monitoring.register_event_duration_secs_listener(listener)
    try:
        hooks = Hooks(after_step, after_evaluation, after_save)
        summary = training.train(run, root / "whole", progress=False, hooks=hooks)
    finally:
        jax.monitoring.unregister_event_duration_listener(listener)
    first = weights(training.loop.create(run))
    return request.param.partition("(")[0], run, root, summary, seen | {"first": first}


@pytest.mark.slow
def test_models_and_scores_equal_the_oracle_and_beat_fine_tuning(trained):
    method, run, _, summary, seen = trained
    replayed = [m["replay"].examples[: m["replay"].seen] for m in seen["memories"] if "replay" in m]
    models = expected(method, run, seen["first"], replayed)
    np.testing.assert_allclose(seen["models"], models, atol=2e-5)
    matrix = oracle.accuracies(models, with_ones(blobs().test), OWNERS)
    np.testing.assert_allclose(summary["accuracy_matrix"], matrix)
    assert summary["average_accuracy"] == pytest.approx(matrix[-1].mean())
    assert summary["forgetting"] == pytest.approx((matrix[:2, :2].max(0) - matrix[2, :2]).mean())
    plain = oracle.accuracies(expected("sgd", run, seen["first"]), with_ones(blobs().test), OWNERS)
    assert plain[0, 0] - plain[-1, 0] > 0.9
    assert summary["average_accuracy"] > plain[-1].mean() + 0.1
    if replayed:  # all 38 examples of the first task, then 50 of the first two tasks' 76
        assert [len(set(each)) for each in replayed] == [0, 38, 50]
        assert set(OWNERS[blobs().train.labels[replayed[2]]]) == {0, 1}


@pytest.mark.slow
def test_hooks_schedule_and_traffic_follow_the_stages(trained):
    method, _, root, summary, seen = trained
    assert seen["steps"] == [*range(1, 34)]
    assert seen["saves"] == [(n, root / f"whole/checkpoints/{n}") for n in (11, 15, 22, 30, 33)]
    lines = [line for line in metrics.read(root / "whole/metrics.jsonl") if "loss" in line]
    assert [line["stage"] for line in lines] == [0] * 11 + [1] * 11 + [2] * 11
    assert [line["learning_rate"] for line in lines[::STEPS]] == [RATE] * 3
    sent = np.diff([0, *(line["bytes_sent"] for line in lines)])
    assert np.flatnonzero(sent).tolist() == [s * STEPS + t for s in range(3) for t in (2, 5, 8)]
    assert summary == json.loads((root / "whole/summary.json").read_text())
    assert seen["compiled"][STEPS] == seen["compiled"][-1], f"{method} compiled in a later stage"


@pytest.mark.slow
def test_a_run_resumes_bit_for_bit_at_a_boundary_and_within_a_stage(trained):
    _, run, root, summary, _ = trained
    whole = saved(run, root / "whole")
    for step in only([11, 15, 22, 30], 22, 30):
        resumed = training.train(run, root / str(step), progress=False)
        jax.tree.map(np.testing.assert_array_equal, saved(run, root / str(step)), whole)
        assert resumed | {"seconds": 0} == summary | {"seconds": 0}
    longer = built(configured(run.description["stages"]["method"], steps=STEPS + 1))
    with pytest.raises(ValueError, match="steps: 11 there, 12 here"):
        training.train(longer, root / "whole")


@pytest.mark.slow
def test_a_run_is_reported_and_opened_without_its_data(trained):
    _, _, root, summary, seen = trained
    page = report.render(runs.read([root / "whole"]), [root])
    row = "".join(f"<td>{100 * x:.1f}</td>" for x in summary["accuracy_matrix"][1])
    assert f'<th scope="row">1</th>{row}' in page
    assert f"<td>{100 * summary['forgetting']:.1f}</td>" in page
    (layer,) = configs.opening.open_models(root / "whole", None, configs.build).mean.params.values()
    np.testing.assert_allclose(layer["kernel"], seen["models"][-1][:-1], atol=1e-6)


def advanced(run, steps):
    """The weights at step 0 and after each stage, without the loop's evaluations and saves."""
    with training.feed.Feed(run) as feed:
        advance = training.make_advance(run, training.traffic_of(run), feed)
        state = training.create(run)
        models = [weights(state)]
        for done in range(steps):
            state = advance(state, done).state
            models += [weights(state)] * ((done + 1) % STEPS == 0)
    return models


OTHERS = ["sgd", "joint", "l2", "online_ewc", "mas", "si", "lwf"]


@pytest.mark.slow
@pytest.mark.parametrize("method", only(OTHERS, "si", "lwf"))
def test_other_methods_equal_the_oracle_with_two_workers_on_a_device(method):
    run = built(configured(method), devices=2)
    first, *models = advanced(run, run.steps)
    np.testing.assert_allclose(models, expected(method, run, first), atol=2e-5)


def test_all_stages_share_one_trace_and_a_known_task_trains_only_its_outputs():
    run, traces = built(configured("sgd", scenario="task", order=(*NAMES[::-1],)), devices=1), []
    forward = lambda *given: traces.append(1) or run.task.forward(*given)
    counted = dataclasses.replace(run, task=run.task._replace(forward=forward))
    moved = np.abs(np.diff(advanced(counted, run.steps), axis=0)).max(1) > 1e-6
    np.testing.assert_array_equal(moved, OWNERS[None, ::-1] == np.arange(3)[:, None])
    assert len(traces) == 1


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"algorithm": component("algorithm", "fedavg")}, "does not support algorithm=fedavg"),
        ({"asynchronous": True}, "does not support asynchronous"),
        ({"round_steps": 3}, "does not support round_steps=3"),
        ({"overlap": "devices"}, "does not support overlap=devices"),
        ({"clock": Clock(step_seconds=1.0)}, "does not support a virtual clock"),
        ({"shards": component("shards", "dirichlet")}, "does not support shards=dirichlet"),
        ({"task": component("task", "regression")}, "use --with task=classification"),
        ({"until": "0.9", "eval_every": 1}, "do not support until"),
        ({"base_workers": 2}, "do not support base_workers"),
        ({"method": "gem"}, "method='gem' cannot train in stages"),
        ({"method": "er"}, "replay is the staged form of er"),
        ({"method": "replay(share=0.01)"}, "no new or no replayed example"),
        ({"tasks": 4, "scenario": "task"}, "enough for at most 3 tasks"),
        ({"order": ("ant", "cow")}, "'cow' is not among the classes"),
        ({"order": NAMES[1:]}, "lists the class 'ant' 0 times"),
        ({"eval_examples": 1}, r"task \d \(classes .*\) has no test examples"),
    ],
)
def test_what_cannot_be_staged_is_refused_before_a_file_is_written(fields, message, tmp_path):
    with pytest.raises(ValueError, match=message):
        training.train(built(configured(**{"method": "sgd"} | fields)), tmp_path)
    assert not [*tmp_path.iterdir()]


def test_an_empty_stage_is_an_error(tmp_path):
    x, y = blobs().train[np.flatnonzero(OWNERS[blobs().train.labels] != 1)]
    run = built(
        configured("sgd", lambda: dataclasses.replace(blobs(), train=TreeSource((x, y), y)))
    )
    with pytest.raises(ValueError, match=r"^task 1 \(classes cat, dog\) has no training examples$"):
        training.train(run, tmp_path)
    with pytest.raises(ValueError, match=r"^stage 2 has no training examples$"):
        orders(run, 2, Examples(np.zeros(0, int)))


def test_a_stage_with_fewer_examples_than_workers_repeats_them():
    for sampler in orders(built(configured("sgd")), 0, Examples(np.array([5, 7, 9]))):
        batches = np.array([sampler.indices(worker, 4) for worker in range(WORKERS)])
        assert batches.shape == (WORKERS, BATCH)
        assert {*batches.flat} == {5, 7, 9}


def test_a_run_without_stages_is_described_as_before():
    assert "stages" not in configured("sgd", stages=component("stages", "none")).plain()
