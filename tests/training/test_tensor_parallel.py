"""Workers whose matrices are split over their devices, with the same examples on each."""

import dataclasses
import functools

import jax
import numpy as np
import optax
import pytest
from jax.sharding import PartitionSpec as P

from jaxdist import Workers, recipes, rules, traffic
from jaxdist.config import Mesh, build
from jaxdist.data import Loader, digit_sequences, shards
from jaxdist.models import MODELS
from jaxdist.specs import tensor_parallel
from jaxdist.steps import at_step
from jaxdist.tasks import language_model
from jaxdist.training import Run, create
from jaxdist.training.state import abstract
from jaxdist.training.step import make_step
from jaxdist.training.ways import EveryStep

WIDTH, DEPTH, BATCH = 16, 1, 4
NUMBERS = 64
"""Bytes of what is a number a device: the squares of which the gradient's norm is made."""


@functools.cache
def step(split):
    """A local step's program, the parameters after it, and the run."""
    data = digit_sequences()
    model = MODELS["transformer"](
        data.input_shape, data.num_classes, width=WIDTH, depth=DEPTH, heads=2
    )
    given, _ = jax.eval_shape(model.init, jax.random.key(0))
    specs = tensor_parallel(given, model.tensor_axis, 2)
    layout = {"inner": {"tensor": 2}, "specs": specs} if split else {}
    workers = Workers.create(2, devices=jax.devices()[: 4 if split else 2], **layout)
    run = Run(
        workers=workers,
        task=language_model(model, data),
        dataset=data,
        tx=rules.compose(optax.sgd(0.1), "local_sgd", workers.axis, period=8),
        rule="local_sgd",
        way=EveryStep(),
        shards=shards.iid(data.train, 2, 0),
        batch_size=BATCH,
        steps=8,
    )
    state = create(run)
    batch = Loader(data.train, run.sampler, run.batch_sharding)(0)
    with at_step(0):
        program = jax.jit(make_step(run)).lower(state, batch, None).compile()
    return program.as_text(), jax.device_get(program(state, batch, None)[0].params), run


@pytest.mark.slow
def test_all_devices_of_a_worker_have_its_examples():
    _, _, run = step(split=True)
    assert run.batch_sharding.spec == P("worker")


@pytest.mark.slow
def test_only_activations_travel_inside_a_worker():
    """Behind each of a block's two pairs of matrices, and before it on the way back."""
    text, _, run = step(split=True)
    sent = traffic.compiled(text)
    activations = 4 * BATCH * run.dataset.input_shape[0] * WIDTH
    assert {c.kind for c in sent} == {"all-reduce"}
    assert 0 <= sum(c.bytes for c in sent) - 4 * DEPTH * activations <= NUMBERS


@pytest.mark.slow
def test_it_is_the_step_of_a_whole_worker():
    (_, found, _), (_, want, _) = step(split=True), step(split=False)
    close = functools.partial(np.testing.assert_allclose, rtol=2e-5, atol=2e-6)
    jax.tree.map(close, found, want)


def test_from_a_configuration():
    """The matrices of a block, and the biases of the first ones; what is odd or small is whole."""
    config = dataclasses.replace(recipes.load("transformer"), workers=2, mesh=Mesh(tensor=2))
    run = build(config, jax.devices()[:4])
    at = run.workers.shardings(abstract(run).params)
    spec = lambda *path: functools.reduce(lambda tree, name: tree[name], path, at).spec
    block = functools.partial(spec, "blocks", "0")
    assert block("up", "kernel") == P("worker", None, "tensor")
    assert block("up", "bias") == P("worker", "tensor")
    assert block("down", "kernel") == P("worker", "tensor")
    assert block("down", "bias") == spec("embed", "embedding") == P("worker")


def test_a_model_that_does_not_say_how_is_refused():
    config = dataclasses.replace(recipes.load("digits"), workers=2, mesh=Mesh(tensor=2))
    with pytest.raises(ValueError, match=r"mesh.tensor=2: allowed is 1.*does not say"):
        build(config, jax.devices()[:4])


def test_both_ways_together_are_refused():
    with pytest.raises(ValueError, match=r"mesh.fsdp=2, mesh.tensor=2: allowed is one"):
        Mesh(fsdp=2, tensor=2)
