"""Blocks in a loop, activations computed anew, layers that compute in bfloat16, attention."""

import dataclasses

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from flax import nnx

from jaxdist.models import MODELS, Scanned, functional, layers
from jaxdist.models.attention import SCOPE, causal_attention, implementation, used
from jaxdist.models.transformer import SIZES

KEY = jax.random.key(0)
TINY = {"width": 16, "depth": 3, "heads": 2}
TOKENS = np.random.default_rng(0).integers(0, 11, (2, 8))


def transformer(**options):
    return MODELS["transformer"]((8,), 11, **TINY | options)


def stacked(tree):
    """What scanned blocks make of the parameters of blocks that are not."""
    blocks = tree["blocks"]
    rows = [blocks[str(i)] for i in range(len(blocks))]
    return tree | {"blocks": {"stacked": jax.tree.map(lambda *xs: np.stack(xs), *rows)}}


def value_and_grad(model, params):
    """Of a loss with large weights, so that attention is far from uniform."""
    large = lambda path, x: 5 * x if path[-1].key in ("kernel", "embedding") else x
    params = jax.tree_util.tree_map_with_path(large, params)
    loss = lambda p: (model.apply(p, {}, TOKENS, True, KEY)[0] ** 2).mean()
    return jax.jit(jax.value_and_grad(loss))(params)


def close(got, want, rtol, atol):
    jax.tree.map(lambda a, b: np.testing.assert_allclose(a, b, rtol, atol), got, want)


# ---------------------------------------------------------------------------- scan and remat


@pytest.mark.slow
def test_scan_and_remat_change_nothing():
    rotary = {"positions": "rotary", "depth": 2}
    params, _ = transformer(**rotary).init(KEY)
    plain = value_and_grad(transformer(**rotary), params)
    for options in ({"scan": True}, {"scan": True, "remat": True}):
        got = value_and_grad(transformer(**rotary, **options), stacked(params))
        close(got, (plain[0], stacked(plain[1])), 1e-5, 1e-7)


@pytest.mark.slow
def test_remat_keeps_dropout_and_computes_it_anew():
    models = [transformer(depth=2, dropout=0.5, remat=remat) for remat in (False, True)]
    params, _ = models[0].init(KEY)
    plain, anew = (value_and_grad(model, params) for model in models)
    close(anew, plain, 1e-5, 1e-7)


@pytest.mark.slow
def test_scanned_blocks_draw_their_own():
    """First values and dropout: no two blocks alike, and by the key."""
    model = transformer(scan=True, dropout=0.5)
    params, state = model.init(KEY)
    kernels = params["blocks"]["stacked"]["up"]["kernel"]
    assert kernels.shape == (3, 16, 64)
    np.testing.assert_allclose(kernels.std((1, 2)), 0.02, rtol=0.1)
    assert len(np.unique(kernels)) == kernels.size
    one, again, other = (
        model.apply(params, state, TOKENS, True, jax.random.key(i))[0] for i in (1, 1, 2)
    )
    np.testing.assert_array_equal(one, again)
    assert np.abs(one - other).max() > 1e-3

    class Dropped(nnx.Module):
        def __init__(self, rngs):
            self.scale, self.dropout = nnx.Param(jnp.ones(())), layers.dropout(0.5, rngs)

        def __call__(self, x):
            return x + self.dropout(jnp.ones_like(x))

    summed = functional(lambda rngs: Scanned([Dropped(rngs)] * 2))
    y, _ = summed.apply(*summed.init(KEY), jnp.zeros((40, 50)), True, KEY)
    assert set(np.unique(y)) == {0.0, 2.0, 4.0}  # a quarter, half, a quarter


@pytest.mark.slow
def test_compiling_takes_one_block():
    """The program for 12 blocks has the products of the one for 3."""
    texts = []
    for depth in (3, 12):
        model = transformer(scan=True, depth=depth)
        params, state = jax.eval_shape(model.init, KEY)
        grad = jax.grad(lambda p, m=model: m.apply(p, {}, TOKENS, True)[0].sum())
        texts.append(str(jax.make_jaxpr(grad)(params)).count("dot_general"))
        assert state == {}
    assert texts[0] == texts[1]


def test_layers_that_differ_are_refused():
    block = lambda features=3, **o: nnx.Linear(3, features, rngs=nnx.Rngs(0), **o)
    with pytest.raises(ValueError, match=r"blocks\[2\] is not like blocks\[0\]: allowed in a scan"):
        Scanned([block(), block(), block(use_bias=False)])
    with pytest.raises(ValueError, match=r"blocks\[1\] is not like"):
        Scanned([block(), block(5)])
    with pytest.raises(ValueError, match="allowed in a scan are blocks without"):
        Scanned([layers.batch_norm(3, nnx.Rngs(0))] * 2)
    with pytest.raises(ValueError, match=r"blocks=\[\]"):
        Scanned([])


def test_the_axis_of_layers_is_known():
    model = transformer(scan=True)
    assert model.layer_axis("blocks/stacked/norm1/scale") == 0
    assert model.layer_axis("embed/embedding") is None
    assert transformer().layer_axis is None


@pytest.mark.parametrize(
    ("size", "parameters"),
    [
        ("124M", 124_439_808),  # as published, with 1,024 positions and a tied head
        ("355M", 354_823_168),
        ("774M", 774_030_080),
        ("1.5B", 1_557_611_200),
    ],
)
def test_sizes_of_gpt2(size, parameters):
    model = MODELS["transformer"]((1024,), 50_257, size=size, scan=True)
    params, _ = jax.eval_shape(model.init, KEY)
    assert sum(x.size for x in jax.tree.leaves(params)) == parameters


def test_a_size_is_overridden():
    width, depth, _ = SIZES["tiny"]
    params, _ = jax.eval_shape(MODELS["transformer"]((8,), 11, size="124M", depth=1).init, KEY)
    assert list(params["blocks"]) == ["0"]
    assert params["embed"]["embedding"].shape == (11, 768)
    params, _ = jax.eval_shape(MODELS["transformer"]((8,), 11).init, KEY)
    assert len(params["blocks"]) == depth
    assert params["embed"]["embedding"].shape == (11, width)
    with pytest.raises(ValueError, match="size='2B': allowed are 'tiny', '124M'"):
        MODELS["transformer"]((8,), 11, size="2B")


# ---------------------------------------------------------------------------- bfloat16


class Normed(nnx.Module):
    """A convolution, BatchNorm and a head."""

    def __init__(self, rngs):
        self.conv, self.norm = layers.conv(1, 4, 3, rngs), layers.batch_norm(4, rngs)
        self.head = layers.head(4, 3, rngs)

    def __call__(self, x):
        return self.head(jax.nn.relu(self.norm(self.conv(x))).mean((1, 2)))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["scanned", "untied", "cnn", "normed"])
def test_bf16_computes_the_same_to_its_rounding(name):
    """Outputs within 4 roundings (2^-9 each) of the largest, gradients within 16 of the longest."""
    options = {"scanned": {"scan": True}, "untied": {"tied": False, "depth": 1}}.get(name, {})
    if name in ("cnn", "normed"):
        cnn = lambda: MODELS["cnn"]((8, 8, 1), 10, features=(4, 4), hidden=16)
        model = cnn() if name == "cnn" else functional(Normed)
        x = np.random.default_rng(1).normal(size=(16, 8, 8, 1)).astype(np.float32)
    else:
        model, x = transformer(**options), TOKENS
    half = model.computing(jnp.bfloat16)
    params, state = model.init(KEY)

    def loss(model):
        def of(params):
            y, new = model.apply(params, state, x, True)
            return (y**2).mean(), (y, new)

        return jax.device_get(jax.jit(jax.grad(of, has_aux=True))(params))

    (grad, (y, new)), (grad_half, (y_half, new_half)) = loss(model), loss(half)
    unit = 2.0**-9
    assert y_half.dtype == jnp.float32
    assert np.abs(y_half - y).max() <= 4 * unit * np.abs(y).max()
    assert np.abs(y_half - y).max() > 0
    for got, want in ((grad_half, grad), (new_half, new)):
        pairs = list(zip(jax.tree.leaves(got), jax.tree.leaves(want), strict=True))
        assert all(a.dtype == jnp.float32 for a, _ in pairs)
        apart = np.sqrt(sum(np.sum((a - b) ** 2) for a, b in pairs))
        assert apart <= 16 * unit * np.sqrt(sum(np.sum(b**2) for _, b in pairs))


def test_norms_and_their_statistics_are_in_float32():
    """Of numbers whose differences bfloat16 cannot hold in its sums."""
    model = functional(lambda rngs: layers.batch_norm(1, rngs)).computing(jnp.bfloat16)
    params, state = model.init(KEY)
    x = jnp.concatenate([jnp.full((255, 1), 1.0), jnp.full((1, 1), 3.0)]).astype(jnp.bfloat16)
    _, new = model.apply(params, state, x, True)
    np.testing.assert_allclose(new["mean"], 0.1 * 258 / 256, rtol=1e-6)
    assert new["mean"].dtype == new["var"].dtype == jnp.float32


def test_a_model_without_layers_of_nnx_is_refused():
    class Own(nnx.Module):
        def __init__(self, rngs):
            self.w = nnx.Param(jnp.ones(3))

        def __call__(self, x):
            return x * self.w[...][None]

    with pytest.raises(ValueError, match="dtype=bfloat16: allowed are models of NNX's layers"):
        functional(Own).computing(jnp.bfloat16)


# ---------------------------------------------------------------------------- attention


@dataclasses.dataclass
class Device:
    platform: str
    device_kind: str
    compute_capability: str | None = None


@pytest.mark.parametrize(
    ("device", "dtype", "head", "by"),
    [
        (Device("gpu", "NVIDIA H100 80GB HBM3", "9.0"), "bfloat16", 64, "cudnn"),
        (Device("gpu", "NVIDIA H100 80GB HBM3"), "float16", 128, "cudnn"),
        (Device("gpu", "NVIDIA H100 80GB HBM3", "9.0"), "float32", 64, "xla"),
        (Device("gpu", "NVIDIA H100 80GB HBM3", "9.0"), "bfloat16", 20, "xla"),
        (Device("gpu", "NVIDIA TITAN V", "7.0"), "bfloat16", 64, "xla"),
        (Device("gpu", "AMD Instinct MI300X"), "bfloat16", 64, "xla"),
        (Device("tpu", "TPU v5 lite"), "bfloat16", 64, "xla"),
        (Device("cpu", "cpu"), "bfloat16", 64, "xla"),
    ],
)
def test_who_computes_attention(device, dtype, head, by):
    assert implementation(device, dtype, head) == by


def test_attention_by_hand():
    q, k, v = np.random.default_rng(0).normal(size=(3, 2, 5, 3, 4))
    scores = np.einsum("btnd,bsnd->bnts", q, k) / 2
    scores = np.where(np.tri(5, dtype=bool), scores, -np.inf)
    weights = np.exp(scores) / np.exp(scores).sum(-1, keepdims=True)
    want = np.einsum("bnts,bsnd->btnd", weights, v)
    attend = jax.jit(causal_attention)
    np.testing.assert_allclose(attend(*map(jnp.float32, (q, k, v))), want, rtol=1e-4, atol=1e-5)
    text = attend.lower(*map(jnp.float32, (q, k, v))).compile().as_text()
    assert SCOPE in text
    assert used(text) == "XLA"
    assert used(text + ' custom_call_target="__cudnn$fmhaSoftmax"') == "cuDNN"
    assert used("no such thing") is None
