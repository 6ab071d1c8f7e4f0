"""Precision, microbatches, rematerialisation and scanned layers, against the plain step.

The bounds: of float32 what sums in another order leave, 2e-5 of the largest number; of bfloat16,
whose rounding u is 2^-9, that the parameters differ by at most 16 u of how far they went.
"""

import dataclasses
import functools

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

from jaxdist import Workers, recipes, rules, stacked
from jaxdist.config import build, component, from_plain
from jaxdist.data import Dataset, digit_sequences, shards
from jaxdist.models import MODELS
from jaxdist.tasks import language_model
from jaxdist.training import Run, create, evaluate, train
from jaxdist.training.due import traffic_of
from jaxdist.training.ways import EveryStep
from tests.training.test_resume import equal
from tests.training.tiny_runs import saved
from tests.training.ways import advanced, linear_run

STEPS = 4
LAYOUTS = {
    "2 x 2": {"devices": 2},
    "4 of 2": {"devices": 8, "inner": {"fsdp": 2}},
}
LONG = {"microbatches": 2, "remat": True, "scan": True}


@functools.cache
def dataset():
    whole = digit_sequences()
    train, test = Part(whole.train, 200), Part(whole.test, 21)
    return Dataset(train, test, (8,), whole.num_classes)


class Part:
    """The first examples of a source, and of each the first 8 tokens in the middle of the image."""

    def __init__(self, source, num):
        self.source, self.num = source, num

    def __len__(self):
        return self.num

    def __getitem__(self, indices):
        return tuple(a[:, 24:32] for a in self.source[indices])


def run(
    *, devices=4, inner=None, microbatches=1, precision=None, rule="mgrawa", clip=0.1, **options
):
    """Four workers, two blocks, clipped gradients; the same first parameters, scanned or not."""
    workers = Workers.create(4, devices=jax.devices()[:devices], inner=inner)
    sizes = {"width": 16, "depth": 2, "heads": 2, "tied": False}
    make = lambda **options: MODELS["transformer"]((8,), 17, **sizes | options)
    model, plain = make(**options), make()

    def init(key):
        params, state = plain.init(key)
        return (scanned(params) if options.get("scan") else params), state

    model = model._replace(init=init)
    if precision is not None:
        model = model.computing(precision)._replace(init=init)
    hyper = {"layer_axis": model.layer_axis}  # as the trainer gives it
    local = optax.chain(optax.clip_by_global_norm(clip), optax.sgd(0.3, momentum=0.9))
    source = dataset()
    return Run(
        workers=workers,
        task=language_model(model, source),
        dataset=source,
        tx=rules.compose(local, rule, workers.axis, period=2, **hyper),
        rule=rule,
        way=EveryStep(),
        shards=shards.iid(source.train, 4, 0),
        batch_size=4,
        microbatches=microbatches,
        steps=STEPS,
        eval_every=0,
        checkpoint_every=0,
    )


@functools.cache
def long(layout, precision=None):
    """With all that long models need; made once, so that its programs are."""
    return run(**LONG, precision=precision, **LAYOUTS[layout])


def scanned(params):
    """The parameters of blocks as those of scanned blocks."""
    blocks = params["blocks"]
    rows = [blocks[str(i)] for i in range(len(blocks))]
    return params | {"blocks": {"stacked": jax.tree.map(lambda *xs: jnp.stack(xs), *rows)}}


@functools.cache
def plain_run():
    return run()


@functools.cache
def plain():
    """Where the plain step began, and where it leads, as scanned parameters `[W, ...]`."""
    state = create(plain_run())
    start = jax.tree.map(np.array, state.params)
    end, _ = advanced(plain_run(), state)
    of_one = jax.jit(jax.vmap(scanned))
    return jax.device_get((of_one(start), of_one(end.params)))


def distance(a, b):
    pairs = zip(jax.tree.leaves(a), jax.tree.leaves(b), strict=True)
    return np.sqrt(sum(np.sum((np.float64(x) - np.float64(y)) ** 2) for x, y in pairs))


@pytest.mark.slow
def test_float32_to_the_order_of_its_sums():
    got, _ = advanced(long("4 of 2"))
    _, want = plain()
    largest = max(np.abs(x).max() for x in jax.tree.leaves(want))
    for a, b in zip(jax.tree.leaves(got.params), jax.tree.leaves(want), strict=True):
        assert np.abs(a - b).max() <= 2e-5 * largest


@pytest.mark.slow
@pytest.mark.parametrize("layout", ["2 x 2", "4 of 2"])
def test_bf16_to_its_rounding(layout):
    got, _ = advanced(long(layout, jnp.bfloat16))
    start, want = plain()
    went = distance(want, start)
    assert 0 < distance(got.params, want) <= 16 * 2.0**-9 * went
    assert {x.dtype for x in jax.tree.leaves((got.params, got.opt_state))} <= {
        np.dtype(np.float32),
        np.dtype(np.int32),
    }


@pytest.mark.slow
def test_goes_on_bit_for_bit(tmp_path):
    make = lambda length: dataclasses.replace(long("4 of 2", jnp.bfloat16), steps=length)
    for folder, lengths in {"whole": [4], "halves": [2, 4]}.items():
        for length in lengths:
            train(make(length), tmp_path / folder, progress=False)
    equal(*(saved(make(4), tmp_path / folder) for folder in ("whole", "halves")))


@pytest.mark.slow
def test_eight_steps_send_what_eight_plain_steps_send():
    """Of compiled programs that is in test_microbatches.py; the parameters are in float32 here."""
    whole, parts = traffic_of(plain_run()), traffic_of(long("2 x 2", jnp.bfloat16))
    assert [len(parts.at(step)) for step in range(8)] == [0, 1] * 4
    assert parts.bytes_sent(0, 8) == whole.bytes_sent(0, 8) > 0


@pytest.mark.slow
@pytest.mark.parametrize("inner", [None, {"fsdp": 2}])
def test_each_worker_clips_its_own_whole_gradient(inner):
    """Of 2 parts, on one device and on two: no step is longer than the rate times the clip."""
    made = linear_run(
        "local_sgd", {}, devices=8 if inner else 4, inner=inner, microbatches=2, steps=1
    )
    local = optax.chain(optax.clip_by_global_norm(0.01), optax.sgd(0.5))
    tx = rules.compose(local, "local_sgd", made.workers.axis, period=2)
    made = dataclasses.replace(made, tx=tx)
    state = create(made)
    start = jax.tree.map(np.array, state.params)
    end, _ = advanced(made, state)
    moved = jax.tree.map(np.subtract, end.params, start)
    for i in range(4):
        zero = jax.tree.map(np.zeros_like, stacked.worker(moved, i))
        assert distance(stacked.worker(moved, i), zero) == pytest.approx(0.005, rel=1e-3)


def test_lgrawa_weighs_scanned_layers_one_by_one():
    """What it does to stacked leaves is what it does to the layers by themselves."""
    draw = np.random.default_rng(0)
    layers = {str(i): draw.normal(size=(4, 3, 2)).astype(np.float32) for i in range(2)}
    apart = {"blocks": layers, "head": draw.normal(size=(4, 5)).astype(np.float32)}
    grads = jax.tree.map(lambda x: draw.gamma(1, size=(4, *[1] * (x.ndim - 1))) * x, apart)

    def as_one(tree):
        return tree | {"blocks": {"stacked": np.stack([*tree["blocks"].values()], 1)}}

    model = MODELS["transformer"]((8,), 17, width=4, depth=2, heads=2, scan=True)

    def moved(params, grads, layer_axis):
        rule = rules.lgrawa("w", period=1, layer_axis=layer_axis)
        one = lambda p, g: rule.update(jax.tree.map(jnp.zeros_like, p), rule.init(p), p, grad=g)[0]
        return jax.jit(jax.vmap(one, axis_name="w"))(params, grads)

    want = as_one(jax.tree.map(np.asarray, moved(apart, grads, None)))
    got = moved(as_one(apart), as_one(grads), model.layer_axis)
    jax.tree.map(lambda a, b: np.testing.assert_allclose(a, b, 1e-5, 1e-6), got, want)
    assert np.abs(got["head"]).max() > 0.1


def test_long_outputs_are_evaluated_in_parts(monkeypatch):
    """Sums over examples: as of all at once."""
    made = linear_run("local_sgd", {})
    state = create(made)
    whole = evaluate.make_evaluate(made)(state)
    monkeypatch.setattr(evaluate, "OUTPUTS", 3 * 10)
    parts = evaluate.make_evaluate(made)(state)
    assert whole.keys() == parts.keys()
    for name in whole:
        np.testing.assert_allclose(parts[name], whole[name], rtol=1e-6)


def test_from_the_command_line():
    config = recipes.load("gpt2")
    assert config.precision == "bf16"
    assert from_plain(config.plain()) == config
    plain = dataclasses.replace(config, precision="float32")
    assert "precision" not in plain.plain()
    small = dataclasses.replace(
        config,
        model=component("model", "transformer", width=16, depth=2, heads=2, scan=True),
        data=component("data", "text", length=16),
        rule=component("rule", "lgrawa"),
        workers=2,
    )
    made = build(small, jax.devices()[:2])
    params = jax.eval_shape(made.task.init, jax.random.key(0))[0]
    state = jax.eval_shape(made.tx.init, params)
    weights = rules.metrics(state)["weight/blocks/stacked/up/kernel"]
    assert weights.shape == (2, 1, 1)  # a weight for each layer, by itself


def test_a_model_that_computes_in_no_other_type_is_refused():
    config = recipes.load("digits", "mgrawa")
    made = dataclasses.replace(config, precision="bf16")
    assert build(made, jax.devices()).task is not None

    model = lambda shape, classes: MODELS["mlp"](shape, classes)._replace(computing=None)
    changed = dataclasses.replace(made)
    object.__setattr__(changed, "model", Fixed(model))
    with pytest.raises(ValueError, match="precision='bf16': allowed is 'float32'"):
        build(changed, jax.devices())


class Fixed:
    """A component of the model's part that makes what it is given."""

    factory = "own"

    def __init__(self, make):
        self.make = make

    def __call__(self, *args):
        return self.make(*args)

    def plain(self):
        return {"factory": self.factory}
