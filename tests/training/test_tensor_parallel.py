"""Workers whose matrices are split over their devices, with the same examples on each."""

import dataclasses
import functools

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest
from flax import nnx
from jax.sharding import PartitionSpec as P

from jaxdist import Workers, recipes, rules, traffic
from jaxdist.config import Mesh, build
from jaxdist.data import Loader, digit_sequences, shards
from jaxdist.models import MODELS, layers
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
def step(mesh, classes):
    """A local step's program, the state after it, and the run; two devices divide 18 classes."""
    data = digit_sequences()
    model = MODELS["transformer"](data.input_shape, classes, width=WIDTH, depth=DEPTH, heads=2)
    inner = {name: size for name, size in vars(mesh).items() if size > 1}
    workers = Workers.create(2, devices=jax.devices()[: 2 * mesh.devices], inner=inner)
    workers = mesh.split(workers, model, "transformer")
    run = Run(
        workers=workers,
        task=language_model(model, data),
        dataset=data,
        tx=rules.compose(optax.sgd(0.1, momentum=0.9), "local_sgd", workers.axis, period=8),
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
    return program.as_text(), program(state, batch, None)[0], run


@pytest.mark.slow
def test_all_devices_of_a_worker_have_its_examples():
    _, _, run = step(Mesh(tensor=2), 17)
    assert run.batch_sharding.spec == P("worker")


@pytest.mark.slow
def test_only_activations_travel_inside_a_worker():
    """Behind each of a block's two pairs of matrices, and before it on the way back."""
    text, _, run = step(Mesh(tensor=2), 17)
    sent = traffic.compiled(text)
    activations = 4 * BATCH * run.dataset.input_shape[0] * WIDTH
    assert {c.kind for c in sent} == {"all-reduce"}
    assert 0 <= sum(c.bytes for c in sent) - 4 * DEPTH * activations <= NUMBERS


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mesh", "classes"), [(Mesh(tensor=2), 17), (Mesh(fsdp=2, tensor=2), 18)], ids=str
)
def test_it_is_the_step_of_a_whole_worker(mesh, classes):
    (_, found, _), (_, want, _) = step(mesh, classes), step(Mesh(), classes)
    close = functools.partial(np.testing.assert_allclose, rtol=2e-5, atol=2e-6)
    jax.tree.map(close, found.own, want.own)


@pytest.mark.slow
def test_with_fsdp_a_device_has_a_quarter_of_each_matrix_and_its_momentum():
    _, state, _ = step(Mesh(fsdp=2, tensor=2), 18)
    leaves = jax.tree.leaves_with_path((state.params, state.opt_state))
    is_split = lambda path: path.endswith(("['kernel']", "['embed']['embedding']"))
    matrices = [x for path, x in leaves if is_split(jax.tree_util.keystr(path))]
    assert len(matrices) == 2 * (4 * DEPTH + 1)
    assert {x.size // x.addressable_shards[0].data.size for x in matrices} == {2 * 4}


def test_a_lookup_without_a_gather_gives_the_same_rows():
    """Also for negative ids, and NaN for those that are out of range."""
    embed, ids = nnx.Embed(6, 4, rngs=nnx.Rngs(0)), jnp.array([[0, 5, -1], [6, -7, 2]])
    with jax.set_mesh(Workers.create(2, inner={"fsdp": 2, "tensor": 2}).mesh):
        look_up = jax.jit(lambda: layers.look_up(embed, ids))
        assert "gather" not in look_up.lower().as_text()
        found = look_up()
    np.testing.assert_array_equal(found, embed(ids))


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


def test_with_fsdp_stacked_layers_stay_together():
    """Even where there are more of them than features."""
    model = MODELS["transformer"]((4,), 6, width=4, depth=8, heads=2, scan=True)
    workers = Workers.create(2, inner={"fsdp": 2, "tensor": 2})
    workers = Mesh(fsdp=2, tensor=2).split(workers, model, "transformer")
    params = jax.eval_shape(jax.vmap(model.init), jax.random.split(jax.random.key(0)))[0]
    block = workers.shardings(params)["blocks"]["stacked"]
    assert block["up"]["kernel"].spec == P("worker", None, "fsdp", "tensor")
    assert block["down"]["kernel"].spec == P("worker", None, "tensor", "fsdp")
    assert block["norm1"]["scale"].spec == P("worker", None, "fsdp")
