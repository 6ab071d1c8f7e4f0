"""Runs that train only some parameters: their numbers, their programs and their stored base."""

import contextlib
import dataclasses
import json
import re
import shutil

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

from jaxdist import Workers, flatness, hub, rules, sharpness, storage
from jaxdist.config import build, opening
from jaxdist.data import shards
from jaxdist.preflight import programs as preflight
from jaxdist.tasks import freeze
from jaxdist.tasks.split import named
from jaxdist.training import (
    Run,
    Start,
    create,
    frozen_weights,
    load,
    make_advance,
    make_evaluate,
    make_step,
    portable,
    traffic_of,
    train,
)
from jaxdist.training.feed import Feed
from jaxdist.training.frozen import abstract_frozen
from jaxdist.training.state import abstract, initial_model
from jaxdist.training.throughput import flops_per_token
from jaxdist.training.ways import Asynchronous, EveryStep, Overlap, Rounds
from tests.federated import problems
from tests.training.tiny_runs import norm_net, same, tiny_run

pytestmark = pytest.mark.slow

DATA, RATE = problems.dataset(), 0.2
RANDOM = np.random.default_rng(0)
WEIGHTS = {
    name: RANDOM.normal(size=shape).astype(np.float32)
    for name, shape in {"low": (4, 6), "middle": (6, 8), "head": (8, 3)}.items()
}
FROZEN_SHAPES = "4x6|8x3"


def logits(params, x):
    return jnp.tanh(jnp.tanh(x @ params["low"]) @ params["middle"]) @ params["head"]


def task_of(names, fixed=None):
    """The network with these parameters; the others are constants of its functions."""
    keys = lambda key: zip(names, jax.random.split(key, len(names)), strict=True)
    init = lambda key: ({n: jax.random.normal(k, WEIGHTS[n].shape) for n, k in keys(key)}, {})
    apply = lambda params, state, x, train, key=None: (logits(params | (fixed or {}), x), state)
    return problems.classification(problems.Model(init, apply), DATA)


WHOLE = task_of(list(WEIGHTS))
TASK = freeze(WHOLE, ["low", "head"])  # so the gradient passes through a frozen layer
NARROW = freeze(WHOLE, ["low", "head"], jnp.bfloat16)
BY_HAND = task_of(["middle"], {name: WEIGHTS[name] for name in ("low", "head")})


def start_of(weights=WEIGHTS):
    return Start(lambda: portable.portable((weights, {})))


def start_at(address):
    """A start as `--start ADDRESS` makes it."""
    return Start(lambda: opening.read_start(str(address), "mean", build))


@same
def transformation(rule, axis):
    hyper = {"delay": 1} if rule == "lasgd" else {}
    return rules.compose(optax.sgd(RATE), rule, axis, period=2, **hyper)


def run_of(task=TASK, *, num=2, devices=2, inner=None, specs=None, rule="local_sgd", **options):
    workers = Workers.create(num, devices=jax.devices()[:devices], inner=inner, specs=specs)
    defaults = {"steps": 4, "batch_size": 4, "eval_every": 0, "checkpoint_every": 0}
    defaults |= {"way": EveryStep(), "start": start_of(), "shards": shards.iid(DATA.train, num, 0)}
    tx = transformation(rule, workers.axis)
    return Run(workers=workers, task=task, dataset=DATA, tx=tx, rule=rule, **defaults | options)


def advanced(run):
    state, done = create(run), 0
    with Feed(run) as feed:
        advance = make_advance(run, traffic_of(run), feed)
        while done < run.steps:
            done, state, *_ = advance(state, done)
    return jax.block_until_ready(state)


def local_sgd_in_numpy(run, weights):
    """Local SGD with period 2 on the middle layer alone, with the gradient written out."""
    low, middle, head = (weights[name].astype(np.float64) for name in ("low", "middle", "head"))
    own = np.stack([middle, middle])
    for step in range(run.steps):
        for i in range(2):
            x, y = DATA.train[run.sampler.indices(i, step)]
            below = np.tanh(x @ low)
            above = np.tanh(below @ own[i])
            p = np.exp(above @ head)
            error = (p / p.sum(1, keepdims=True) - np.eye(3)[y]) / len(y)
            own[i] -= RATE * below.T @ (error @ head.T * (1 - above**2))
        if step % 2:
            own[:] = own.mean(0)
    return own


@contextlib.contextmanager
def frozen_as_arguments(folder, shapes=FROZEN_SHAPES):
    """Some program that is compiled inside takes frozen weights, and none has them as constants."""
    before = jax.config.values["jax_dump_ir_to"]
    jax.config.update("jax_dump_ir_to", str(folder))
    try:
        yield
    finally:
        jax.config.update("jax_dump_ir_to", before)
    text = "\n".join(file.read_text() for file in folder.glob("*.mlir"))
    constant = re.search(rf'constant dense<["\[].*tensor<(\dx)?({shapes})x', text)
    assert not constant, "a program has frozen weights as constants"
    assert re.search(rf"@main\(.*tensor<({shapes})x", text)


def equal(a, b):
    jax.tree.map(np.testing.assert_array_equal, a, b)


TENSOR = {"low": jax.P(None, "tensor"), "middle": jax.P("tensor"), "head": jax.P("tensor")}
LAYOUTS = {
    "one device": {"devices": 1},
    "unrolled microbatches": {"devices": 1, "local": "unroll", "microbatches": 2},
    "rounds under fsdp": {"devices": 4, "inner": {"fsdp": 2}, "way": Rounds(2)},
    "count-triggered under tensor parallelism": {
        **{"devices": 4, "inner": {"tensor": 2}, "specs": TENSOR},
        "way": Asynchronous(2, np.full((2, 2), 2)),
    },
}


@pytest.mark.usefixtures("programs_of_its_own")
@pytest.mark.parametrize("layout", LAYOUTS)
def test_every_layout_trains_as_a_loop_by_hand(layout, tmp_path):
    run = run_of(NARROW, **LAYOUTS[layout])
    rounded = {name: WEIGHTS[name].astype(jnp.bfloat16) for name in ("low", "head")}
    with frozen_as_arguments(tmp_path):
        state = advanced(run)
    expected = local_sgd_in_numpy(run, WEIGHTS | rounded)
    assert np.abs(expected - WEIGHTS["middle"]).max() > 0.05
    np.testing.assert_allclose(state.params["middle"], expected, atol=1e-5)
    equal(frozen_weights(run), rounded)
    assert {x.shape for x in jax.tree.leaves(state.own) if x.ndim > 1} == {(2, 6, 8)}
    held = {name: x.addressable_shards[0].data for name, x in frozen_weights(run).items()}
    shapes = {"low": (4, 3), "head": (4, 3)} if "inner" in LAYOUTS[layout] else None
    shapes = shapes or {"low": (4, 6), "head": (8, 3)}  # and not one for each worker
    assert {name: (x.shape, x.dtype) for name, x in held.items()} == {
        name: (shape, jnp.bfloat16) for name, shape in shapes.items()
    }


def federated(task, start):
    run = problems.federated_run("scaffold", num=2, devices=2, steps=2)
    return dataclasses.replace(run, task=task, start=start)


OTHERS = {
    "probe and SAM": lambda task, start: run_of(
        task, start=start, rule="mgrawa", probe_period=2, gradient=flatness.sam_value_and_grad
    ),
    "overlap": lambda task, start: run_of(
        task, start=start, rule="lasgd", way=Overlap(Workers.create(2, devices=jax.devices()[2:4]))
    ),
    "federated": federated,
}


@pytest.mark.usefixtures("programs_of_its_own")
@pytest.mark.parametrize("name", OTHERS)
def test_a_run_equals_that_of_a_task_without_the_frozen_parameters(name, tmp_path):
    run = OTHERS[name](TASK, start_of())
    twin = OTHERS[name](BY_HAND, start_of({"middle": WEIGHTS["middle"]}))
    with frozen_as_arguments(tmp_path / "ours"):
        state = advanced(run)
    with (
        pytest.raises(AssertionError, match="as constants"),
        frozen_as_arguments(tmp_path / "twin"),
    ):
        expected = advanced(twin)
    np.testing.assert_allclose(state.params["middle"], expected.params["middle"], atol=1e-6)
    assert traffic_of(run).bytes_sent(0, 4) == traffic_of(twin).bytes_sent(0, 4) > 0


def test_the_compiled_step_sends_and_differentiates_only_what_trains():
    run = run_of(start=None)
    program = preflight.compile_step(run, "sync", 1)
    assert [s.collective.bytes for s in program.sendings] == [6 * 8 * 4 + 4]  # and a weight
    forward, backward = 4 * 6 + 6 * 8 + 8 * 3, 8 * 3 + 6 * 8  # nothing below the middle layer
    assert program.flops == 2 * run.batch_size * (forward + backward)
    assert program.products == 5
    assert (program.memory.parameters, program.memory.frozen) == (6 * 8 * 4, (24 + 24) * 4)
    assert "held" not in vars(run)  # shapes were enough
    with pytest.raises(ValueError, match="would become constants"):
        jax.eval_shape(make_step(run), abstract(run), Feed(run).shapes)


@pytest.mark.usefixtures("programs_of_its_own")
def test_batchnorm_statistics_follow_the_data_and_evaluation_takes_frozen_weights(tmp_path):
    options = {"rule": "local_sgd", "model": norm_net(), "batch_norm": "reestimate", "steps": 1}
    whole = tiny_run(num=2, devices=2, **options)
    run = dataclasses.replace(whole, task=freeze(whole.task, "kernel"))
    with frozen_as_arguments(tmp_path / "programs", "64x10"):
        summary = train(run, tmp_path / "run", progress=False)
    loaded = load(tmp_path / "run", run)
    assert np.asarray(loaded.worker(0).state["norm"]["mean"]).any()
    equal(loaded.mean.params["kernel"], frozen_weights(run)["kernel"])  # as they are at step 0
    test = run.dataset.test[np.arange(len(run.dataset.test))]
    loss = jax.jit(whole.task.measure)(*loaded.mean, test)["loss"].mean()
    assert summary["test_loss"] == pytest.approx(float(loss), rel=1e-5)
    again = make_evaluate(loaded.run)(loaded.train_state)
    assert again["test_loss"] == summary["test_loss"]


def test_sharpness_is_that_of_the_trained_parameters(tmp_path):
    trained, frozen = TASK.split.divide(WEIGHTS, None)
    data = sharpness.batches(DATA.train[np.arange(8)], 8)
    with frozen_as_arguments(tmp_path):
        found = sharpness.MEASURES["gradient_norm"](
            sharpness.Problem.of_task(TASK, {}, frozen), trained, data=data, key=jax.random.key(0)
        )
    loss = lambda params: BY_HAND.loss(params, {}, DATA.train[np.arange(8)], None)[0]
    expected = np.linalg.norm(jax.jit(jax.grad(loss))(trained)["middle"])
    assert float(found.value) == pytest.approx(expected, rel=1e-5)


def test_model_flops_count_no_gradient_of_frozen_weights():
    of = lambda *shape: jax.ShapeDtypeStruct(shape, jnp.float32)
    block = {"out": {"kernel": of(8, 8)}}
    frozen = {"embed": {"embedding": of(10, 8)}, "blocks": {"0": block, "2": block}}
    below, trained, above, head = 2 * 64, 6 * 64, 4 * 64, 4 * 80
    attention = (4 + 12 + 12) * 8 * 5
    found = flops_per_token({"blocks": {"1": block}}, 5, frozen)
    assert found == below + trained + above + head + attention


# the stored base


def trained(workdir, start, steps=2, task=NARROW, base=None, **options):
    run = run_of(task, start=start, steps=steps, eval_models=["mean"], **options)
    train(run, workdir, progress=False, base=base)
    return run


def record(workdir):
    return json.loads((workdir / "config.json").read_text())["base"]


def contents(workdir):
    return {name: (workdir / name).read_bytes() for name in storage.files(workdir)}


def test_a_file_is_recorded_and_a_moved_or_changed_one_is_named(tmp_path):
    file, copy, workdir = tmp_path / "base.npz", tmp_path / "copy.npz", tmp_path / "run"
    portable.write(file, portable.portable((WEIGHTS, {})))
    run = trained(workdir, start_at(file))
    expected = load(tmp_path / "once", trained(tmp_path / "once", start_at(file), 4)).train_state
    assert record(workdir).keys() == {"parameters", "from", "sha256"}
    assert record(workdir)["from"] == str(file)
    assert not (workdir / "frozen.npz").exists()

    file.rename(copy)
    before = contents(workdir)
    missing = rf"{re.escape(str(file))} is unusable: there is no such file.*--base"
    with pytest.raises(ValueError, match=missing):
        trained(workdir, start_at(file), 4)
    with pytest.raises(ValueError, match=missing):
        load(workdir, run)
    assert list(load(workdir, run, lazy=True).trained().params) == ["middle"]
    portable.write(file, portable.portable((WEIGHTS | {"low": WEIGHTS["low"] + 1}, {})))
    with pytest.raises(ValueError, match="its weights differ"):
        trained(workdir, start_at(file), 4)
    for task, here in (TASK, "48 float32"), (WHOLE, "none"):
        with pytest.raises(ValueError, match=f"frozen parameters: 48 bfloat16 there, {here} here"):
            trained(workdir, start_at(file), 4, task)
    assert contents(workdir) == before

    trained(workdir, start_at(file), 4, base=copy)
    loaded = load(workdir, run)  # which has recorded the copy
    equal(loaded.train_state.own, expected.own)
    equal(loaded.frozen["low"], WEIGHTS["low"].astype(jnp.bfloat16))
    assert {name: x.dtype for name, x in loaded.portable().leaves.items()} == {
        f"params/{name}": np.float32 for name in WEIGHTS
    }


def test_what_cannot_be_fetched_again_is_saved_once(tmp_path, capsys):
    file, workdir = tmp_path / "base.npz", tmp_path / "run"
    portable.write(file, portable.portable((WEIGHTS, {})))
    start = lambda: Start(start_at(file)._read, ("low", "middle"))  # with a new head
    run = trained(workdir, start())
    assert record(workdir)["saved"]["leaves"] == ["params/head"]
    saved, written = workdir / "frozen.npz", (workdir / "frozen.npz").stat().st_mtime_ns
    head = np.asarray(initial_model(run)[0]["head"]).astype(jnp.bfloat16)
    equal(portable.read(saved).leaves, {"params/head": head})

    resumed = run_of(NARROW, start=start(), eval_models=["mean"], seed=1)  # another initialiser
    train(resumed, workdir)
    assert capsys.readouterr().out.startswith("local_sgd: 48 trained and 48 frozen parameters\n")
    assert saved.stat().st_mtime_ns == written
    equal(load(workdir, run).frozen_saved, {"head": head})
    equal(frozen_weights(load(workdir, run).run)["head"], head)

    portable.write(saved, portable.portable(({"head": -head}, {})), force=True)
    with pytest.raises(ValueError, match=r"frozen.npz is unusable: its weights differ"):
        load(workdir, run)
    saved.write_bytes(saved.read_bytes()[:100])
    with pytest.raises(ValueError, match=r"no archive.*Restore the run's frozen.npz"):
        load(workdir, run)


def test_a_failed_save_of_the_base_leaves_a_folder_that_starts_again(tmp_path, monkeypatch):
    def full(path, leaves):
        path.write_bytes(next(leaves)[1].tobytes())
        raise OSError(28, "No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(portable, "write_leaves", full)
        with pytest.raises(OSError, match=r"frozen\.npz"):
            trained(tmp_path / "run", start_of())
    assert not {"frozen.npz", "config.json"} & contents(tmp_path / "run").keys()
    run = trained(tmp_path / "run", start_of())
    assert record(tmp_path / "run").keys() == {"parameters", "saved"}
    shutil.move(tmp_path / "run" / "frozen.npz", tmp_path / "kept.npz")
    assert load(tmp_path / "run", run, base=tmp_path / "kept.npz").frozen.keys() == {"low", "head"}


def test_a_base_on_the_hub_stays_at_its_revision(tmp_path, monkeypatch):
    branch = {"main": "first"}
    for revision, shift in ("first", 0), ("second", 1):
        model = portable.portable((jax.tree.map(lambda x, s=shift: x + s, WEIGHTS), {}))
        portable.write(tmp_path / revision / "model.safetensors", model)

    def download(address, name):
        revision = address.partition("@")[2] or "main"
        file = tmp_path / branch.get(revision, revision) / name
        return file if file.exists() else None

    monkeypatch.setattr(hub, "download", download)
    run = trained(tmp_path / "run", start_at("hf://owner/model"))
    assert record(tmp_path / "run")["revision"] == "first"
    branch["main"] = "second"
    trained(tmp_path / "run", start_at("hf://owner/model"), 4)
    equal(load(tmp_path / "run", run).frozen["low"], WEIGHTS["low"].astype(jnp.bfloat16))
    with pytest.raises(ValueError, match="hf://owner/model is unusable: its weights differ"):
        load(tmp_path / "run", run, base="hf://owner/model")


def test_a_run_resumes_with_other_workers_and_revives_them(tmp_path):
    trained(tmp_path, start_of(), elastic=True)
    run = trained(tmp_path, start_of(), 4, elastic=True, num=4, revive_every=1)
    state = load(tmp_path, run).train_state
    assert {name: x.shape for name, x in named(state.params).items()} == {"middle": (4, 6, 8)}


def test_bad_input_is_refused_before_anything_is_written(tmp_path):
    with pytest.raises(ValueError, match="has no effect"):
        trained(tmp_path, start_of(), task=WHOLE, base="copy.npz")
    with pytest.raises(ValueError, match="is for resuming"):
        trained(tmp_path, start_of(), base="copy.npz")
    huge = {"low": np.full((4, 6), 1e6, np.float32)}
    half = run_of(freeze(WHOLE, "low", jnp.float16), start=start_of(WEIGHTS | huge))
    with pytest.raises(ValueError, match="params/low is too large to be frozen in float16"):
        create(half)
    assert not (tmp_path / "config.json").exists()
    assert abstract_frozen(run_of(WHOLE)) is None
