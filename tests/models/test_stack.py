"""What the language models share: masks, hidden states, precision and sharding.

Their logits are compared with an oracle in tests/pretrained.
"""

import functools

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest
from jax.sharding import PartitionSpec as P

from jaxdist import Workers
from jaxdist.config import Mesh
from jaxdist.models import MODELS

KEY = jax.random.key(0)
SMALL = {"width": 8, "depth": 2, "heads": 4, "scan": True}
close = functools.partial(np.testing.assert_allclose, atol=1e-5)


def make(name, **options):
    model, rng = MODELS[name]((6,), 12, **SMALL | options), np.random.default_rng(0)
    shapes = jax.eval_shape(model.init, KEY)[0]
    return model, jax.tree.map(lambda x: rng.normal(0, 0.4, x.shape).astype(x.dtype), shapes)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "options"),
    [("transformer", {"scan": False, "remat": True}), ("llama", {"tied": False, "remat": True})],
)
def test_documents_do_not_see_each_other_and_hidden_states_give_the_logits(name, options):
    """The end token, 9, belongs to the document that it ends."""
    model, params = make(name, end_token=9, **options)
    x = np.array([[1, 2, 9, 3, 4, 5], [7, 8, 9, 3, 4, 5], [1, 2, 9, 6, 4, 5]])
    both = lambda p: (model.apply(p, {}, x, False)[0], model.hidden(p, {}, x, False)[:2])
    logits, (h, head) = jax.device_get(jax.jit(both)(params))
    differs = np.abs(logits[1:] - logits[0]).max(-1) > 1e-5
    assert differs.astype(int).tolist() == [[1, 1, 1, 0, 0, 0], [0, 0, 0, 1, 1, 1]]
    close(h @ head.T, logits)


def test_a_chain_carries_the_mask_to_the_last_block():
    model, params = make("bert", head="sequence", scan=False, vocabulary=20)
    h, found = jax.ShapeDtypeStruct((3, 6), jnp.int32), {}
    for name, layer in model.chain(params, {}).items():
        h = jax.eval_shape(layer, h)
        found[name] = [x.shape for x in jax.tree.leaves(h)]
    masked = [(3, 6, 8), (3, 6)]
    rest = {"block_1": [(3, 6, 8)], "pool": [(3, 8)], "head": [(3, 12)]}
    assert found == {"embed": masked, "block_0": masked} | rest


@pytest.mark.parametrize(("name", "options"), [("llama", {"qk_norm": True}), ("bert", {})])
def test_in_bfloat16_the_layers_pass_bfloat16(name, options):
    """A scan would also raise an error if a block returned another type."""
    model, params = make(name, dropout=0.1, **options)
    h = jax.ShapeDtypeStruct((3, 6), jnp.int32)
    for layer in model.computing(jnp.bfloat16).chain(params, {}, KEY).values():
        h = jax.eval_shape(layer, h)
        assert jax.tree.leaves(h)[0].dtype == jnp.bfloat16


@pytest.mark.slow
@pytest.mark.parametrize(("name", "options"), [("llama", {"end_token": 0}), ("bert", {})])
def test_gradients_with_fsdp_and_tensor_parallelism(name, options):
    model, params = make(name, remat=True, **options)
    x = np.random.default_rng(1).integers(0, 12, (2, 2, 6))
    x[..., 4] = 0

    @jax.grad
    def gradient(params, x):
        logits = model.apply(params, {}, x, True)[0]
        return optax.softmax_cross_entropy_with_integer_labels(logits, x).mean()

    workers = Workers.create(2, inner={"fsdp": 2, "tensor": 2})
    workers = Mesh(fsdp=2, tensor=2).split(workers, model, name)
    both = jax.tree.map(lambda leaf: np.stack([leaf, leaf]), params)
    at = workers.shardings(both)
    block = at["blocks"]["stacked"]
    assert block["key"]["kernel"].spec == P("worker", None, "fsdp", "tensor")
    assert block["out"]["kernel"].spec == P("worker", None, "tensor", "fsdp")
    each = workers.spmd(lambda shared, params, x: (shared, gradient(params, x)))
    _, found = each((), jax.device_put(both, at), x)
    wanted = jax.jit(gradient)(params, x[1])
    jax.tree.map(lambda a, b: close(np.asarray(a)[1], b), found, wanted)


@pytest.mark.parametrize(
    ("size", "vocabulary", "published"),
    [("135M", 49152, 134_515_008), ("1B", 128256, 1_235_814_400), ("70B", 128256, 70_553_706_496)],
)
def test_parameters_of_the_llama_presets(size, vocabulary, published):
    model = MODELS["llama"]((8,), vocabulary, size=size, scan=True)
    assert sum(x.size for x in jax.tree.leaves(jax.eval_shape(model.init, KEY))) == published


@pytest.mark.parametrize(
    ("name", "options", "words"),
    [
        ("transformer", {"max_length": 5}, "6 tokens are longer than the model's max_length=5"),
        ("transformer", {"mlp_width": 8, "mlp_ratio": 2}, "mlp_ratio=2 changes nothing"),
        ("llama", {"end_token": 12}, "end_token=12"),
        ("llama", {"kv_heads": 3}, "kv_heads=3 must divide heads=4"),
        ("llama", {"heads": 6}, "heads=6 must divide width=128"),
        ("llama", {"head_size": 3}, "must be even"),
        ("llama", {"rope_scaling": (8, 4, 1, 64)}, "low < high"),
        ("bert", {"max_length": 5}, "longer than"),
        ("bert", {"vocabulary": 100}, "choose head='sequence'"),
        ("bert", {"pad_token": 12}, "pad_token=12"),
    ],
)
def test_bad_options(name, options, words):
    with pytest.raises(ValueError, match=words):
        MODELS[name]((6,), 12, **options)
