"""Learning a stream: every method against its oracle, and what all of them have in common."""

import functools
import importlib

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

from jaxdist import models
from jaxdist.continual import METHODS, Stream, cumulative, learn, make_program, saved
from tests.continual import problems
from tests.oracles import continual as oracle

STEPS = 4
OPTIONS = {  # each with a strength that matters here
    "sgd": {},
    "joint": {},
    "l2": {"strength": 0.5},
    "ewc": {"strength": 3.0},
    "online_ewc": {"strength": 3.0, "decay": 0.5},
    "mas": {"strength": 0.3},
    "si": {"strength": 2.0},
    "lwf": {"strength": 2.0},
}
ELSEWHERE = (
    "er",
    "derpp",
    "dgr",
    "lgr",
    "agem",
    "gem",
    "dco",
    "dco_comp",
)  # see test_replay and test_directions


@functools.cache
def learned(name, scenario="task", seeds=(0, 1)):
    method = METHODS[name](**OPTIONS[name])
    return learn(
        problems.linear(),
        problems.stream(scenario),
        method,
        problems.OPTIMIZER,
        steps=STEPS,
        batch_size=problems.SIZE,
        seeds=seeds,
        evaluations=2,
    )


def started(seed):
    params, _ = problems.linear().init(jax.random.key(seed))
    return np.asarray(params["head"]["kernel"], np.float64)


def test_every_method_has_its_case():
    assert {*OPTIONS, *ELSEWHERE} == METHODS.keys()


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted({*oracle.IMPORTANCE, "sgd"}))
def test_it_is_the_oracle_over_three_tasks(name):
    result = learned(name)
    options = {"strength": 0.0} | OPTIONS[name]
    rates = {"rate": problems.RATE, "momentum": problems.MOMENTUM, "steps": STEPS}
    for row, seed in enumerate((0, 1)):
        tasks = problems.oracle_tasks(problems.stream())
        after = oracle.anchored(name, started(seed), tasks, **rates, **options)
        found = result.learners.params["head"]["kernel"][row]
        np.testing.assert_allclose(found, after[-1], rtol=1e-4, atol=1e-5)
        right = [
            [(oracle.probabilities(W, task).argmax(1) == task.y).mean() for task in tasks]
            for W in after
        ]
        np.testing.assert_allclose(result.R[row], right, atol=1e-6)


@pytest.mark.slow
@pytest.mark.parametrize("scenario", ["task", "class"])
def test_earlier_tasks_are_answered_as_in_the_oracle(scenario):
    given = problems.stream(scenario)
    masks, tasks = given.masks, problems.oracle_tasks(given)
    heads = [[(masks[t, j], masks[t - 1, j]) for j in range(t)] for t in range(3)]
    rates = {"rate": problems.RATE, "momentum": problems.MOMENTUM, "steps": STEPS}
    after = oracle.distilled(started(0), tasks, heads, **rates, **OPTIONS["lwf"])
    found = learned("lwf", scenario).learners.params["head"]["kernel"][0]
    np.testing.assert_allclose(found, after[-1], rtol=1e-4, atol=1e-5)


@pytest.mark.slow
def test_outputs_of_classes_to_come_are_left_alone():
    """Those of the last task are where they began, until it comes."""
    program = make_program(
        problems.linear(),
        problems.stream("class"),
        "sgd",
        problems.OPTIMIZER,
        steps=2,
        batch_size=3,
    )
    keys = jnp.stack([jax.random.key(0)])
    learners, start = program.begin(keys)
    assert np.isnan(start[0]).tolist() == [False, True, True]
    for task in range(2):
        learners, _ = program.train(keys, learners, task)
        head = np.asarray(learners.params["head"]["kernel"][0], np.float64)
        assert (head != started(0))[:, : 2 * task + 2].all()
        np.testing.assert_array_equal(head[:, 2 * task + 2 :], started(0)[:, 2 * task + 2 :])


@pytest.mark.slow
def test_it_goes_on_from_kept_learners_bit_for_bit():
    program = make_program(
        problems.linear(),
        problems.stream(),
        "ewc(strength=3.0)",
        problems.OPTIMIZER,
        steps=STEPS,
        batch_size=3,
        seeds=2,
    )
    keys = jnp.stack([jax.random.key(seed) for seed in (0, 1)])

    def go(learners, tasks):
        for task in tasks:
            learners, _ = program.train(keys, learners, task)
            learners = program.finish(keys, learners, task)
        return learners

    start, _ = program.begin(keys)
    kept = jax.tree.map(np.array, go(start, (0, 1)))  # as a file would have it
    jax.tree.map(np.testing.assert_array_equal, go(kept, (2,)), go(start, (0, 1, 2)))
    for part in (program.train, program.finish):
        for task, allowed in ((-1, "from 0"), (3, "to 2, the last")):
            with pytest.raises(ValueError, match=f"task={task}: allowed are integers {allowed}"):
                part(keys, start, task)


@pytest.mark.slow
def test_it_goes_on_from_a_file_in_the_middle_of_a_task(monkeypatch, tmp_path):
    """Interrupted after the first half of the second task, it ends as if it had not been."""
    module = importlib.import_module("jaxdist.continual.learn")
    arguments = problems.linear(), problems.stream(), "si(strength=1.0)", problems.OPTIMIZER
    options = {"steps": STEPS, "batch_size": 3, "evaluations": 2}
    program = make_program(*arguments, **options, seeds=2)
    monkeypatch.setattr(module, "make_program", lambda *args, **options: program)
    run = functools.partial(learn, *arguments, **options, seeds=(3, 4))
    whole, written = run(), []

    def write(path, now, *about):
        saved.write(path, now, *about)
        written.append(int(now.done))
        if written == [1, 2, 3]:
            raise KeyboardInterrupt

    monkeypatch.setattr(module, "write", write)
    with pytest.raises(KeyboardInterrupt):
        run(file=tmp_path / "file")
    again = run(file=tmp_path / "file")
    assert written == [1, 2, 3, 4, 5, 6]
    timeless = lambda result: result._replace(seconds=0)
    jax.tree.map(np.testing.assert_array_equal, timeless(again), timeless(whole))
    with pytest.raises(ValueError, match=r"another run \(seeds: \[3, 4\] there, \[3, 5\] here"):
        learn(*arguments, **options, seeds=(3, 5), file=tmp_path / "file")
    (tmp_path / "file").write_bytes((tmp_path / "file").read_bytes()[:-100])
    with pytest.raises(ValueError, match="is damaged, or is not a file of"):
        run(file=tmp_path / "file")


def test_what_numpy_does_not_know_comes_back_from_a_file(tmp_path):
    tree = {"a": jnp.array([1.5, -2], jnp.bfloat16), "b": np.int64(3)}
    saved.write(tmp_path / "file", tree, "of")
    found = saved.read(tmp_path / "file", tree, "of")
    assert found["a"].dtype == jnp.bfloat16
    jax.tree.map(np.testing.assert_array_equal, found, tree)


@pytest.mark.slow
def test_each_seed_may_have_a_strength_of_its_own():
    options = {"steps": STEPS, "batch_size": problems.SIZE, "seeds": (0, 0)}
    arguments = problems.linear(), problems.stream(), "l2", problems.OPTIMIZER
    found = learn(*arguments, **options, strengths=(0.5, 0.0)).learners.params["head"]["kernel"]
    for row, name in enumerate(("l2", "sgd")):
        wanted = learned(name).learners.params["head"]["kernel"][0]
        np.testing.assert_allclose(found[row], wanted, rtol=1e-5, atol=1e-6)
    for strengths, text in (((1.0,), "one for each of the 2 seeds"), ((1.0, -1.0), "numbers in")):
        with pytest.raises(ValueError, match=text):
            learn(*arguments, **options, strengths=strengths)
    with pytest.raises(ValueError, match="allowed are none with er, which has no strength"):
        learn(*arguments[:2], "er", arguments[3], **options, strengths=(1.0, 2.0))


@pytest.mark.slow
def test_seeds_at_once_are_seeds_one_by_one():
    both, alone = learned("si"), learned("si", seeds=(1,))
    close = lambda x, y: np.testing.assert_allclose(x[1:], y, rtol=1e-5, atol=1e-6)
    jax.tree.map(close, both.learners.params, alone.learners.params)
    np.testing.assert_allclose(both.losses[1:], alone.losses, rtol=1e-5)


@pytest.mark.slow
def test_joint_training_goes_on_with_earlier_heads():
    """Those of the first task, which plain training leaves alone once it has ended."""
    assert METHODS["joint"]().stream is cumulative
    plain, whole = (
        np.asarray(learned(name).learners.params["head"]["kernel"]) for name in ("sgd", "joint")
    )
    tasks = problems.oracle_tasks(problems.stream())[:1]
    rates = {"rate": problems.RATE, "momentum": problems.MOMENTUM, "steps": STEPS}
    first = oracle.anchored("sgd", started(0), tasks, strength=0, **rates)[-1]
    np.testing.assert_allclose(plain[0, :, :2], first[:, :2], rtol=1e-4, atol=1e-5)
    assert np.abs(whole[0, :, :2] - first[:, :2]).min() > 1e-4


@pytest.mark.slow
def test_epochs_have_no_padding_and_leave_out_what_fills_no_batch():
    """Inputs are one-hot, so a weight that has moved tells of its example."""
    rows, size = 7, 5
    x = np.tile(np.eye(rows, dtype=np.float32)[None], (2, 1, 1))
    y, sizes = np.zeros((2, rows), np.int32), np.full(2, size, np.int32)
    stream = Stream(x, y, y, sizes, x, y, sizes, np.ones((2, 2, 2), bool))
    model = models.mlp((rows,), 2, widths=(), bias=False)
    program = make_program(model, stream, "sgd", optax.sgd(1.0), steps=2, batch_size=2)
    keys = jnp.stack([jax.random.key(0)])
    start, _ = program.begin(keys)
    done, _ = program.train(keys, start, 0)
    kernels = (np.asarray(each.params["head"]["kernel"][0]) for each in (start, done))
    moved = np.not_equal(*kernels).any(1)
    assert (moved[:size].sum(), moved[size:].sum()) == (4, 0)


def test_a_penalty_that_is_too_stiff_is_told():
    options = {"steps": 2, "batch_size": 3}
    model, stream = problems.linear(), problems.stream()
    with pytest.warns(UserWarning, match="moves parameters by up to 6 times"):
        learn(model, stream, "l2(strength=10.0)", optax.sgd(0.3), **options)


def test_what_cannot_be_learned_is_refused():
    options = {"steps": 4, "batch_size": 3}
    model, stream = problems.linear(), problems.stream()
    with pytest.raises(ValueError, match="unknown method 'ewd'; did you mean 'ewc'"):
        learn(model, stream, "ewd", optax.sgd(0.1), **options)
    with pytest.raises(ValueError, match="batch_size=7: allowed are integers to 6"):
        learn(model, stream, "sgd", optax.sgd(0.1), steps=4, batch_size=7)
    with pytest.raises(ValueError, match="evaluations=3: allowed are numbers that divide the 4"):
        learn(model, stream, "sgd", optax.sgd(0.1), evaluations=3, **options)
    with pytest.raises(ValueError, match=r"the model has outputs \(5,\): allowed are 6"):
        learn(models.mlp((4,), 5, widths=()), stream, "sgd", optax.sgd(0.1), **options)
    with pytest.raises(ValueError, match=r"the learners keep \d+\.\d GB: allowed here are"):
        make_program(
            model, stream, f"er(capacity={2 * 10**9})", optax.sgd(0.1), seeds=99, **options
        )
    image = Stream(*(np.zeros((3, 6, 8, 8, 1), np.float32), *jax.tree.leaves(stream)[1:]))
    with pytest.raises(ValueError, match="the model has a state besides its parameters"):
        learn(models.resnet20((8, 8, 1), 6), image, "sgd", optax.sgd(0.1), **options)
