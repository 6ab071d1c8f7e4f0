"""LoRA against NumPy's W + (alpha / rank) A B, and what it adapts, trains and leaves alone."""

import functools
import gc
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from flax import nnx

from jaxdist import models
from jaxdist.models import low_rank
from jaxdist.tasks import ACCURACY, Task, freeze, lora
from jaxdist.tasks.lora import factors
from jaxdist.tasks.split import bind, named

KEY = jax.random.key(0)
TOKENS = np.arange(10, dtype=np.int32).reshape(2, 5)
LLAMA = {"width": 12, "depth": 2, "heads": 2, "kv_heads": 1, "mlp_width": 20}


def task_of(model, known=True):
    def loss(params, state, batch, key):
        return jnp.sin(model.apply(params, state, batch, False)[0]).mean()

    return Task(model.init, loss, None, ACCURACY, model=model if known else None)


def of_tree(params):
    return Task(lambda key: (params, {}), None, None, ACCURACY)


def shapes_of(task):
    return jax.eval_shape(lambda key: task.split.divide(task.init(key)[0], key), KEY)


def drawn(shapes, seed=0):
    random = np.random.default_rng(seed)
    return jax.tree.map(lambda x: random.normal(0, 0.3, x.shape).astype(x.dtype), shapes)


def trained_paths(task):
    leaves = named(shapes_of(task)[0])
    return {*factors(leaves)}, {path for path in leaves if "_lora_" not in path}


@functools.cache
def llama(**options):
    return models.llama((5,), 11, **LLAMA | options)


class Attention(nnx.Module):
    """A user's module, with kernels of three axes and one that is read and not called."""

    def __init__(self, rngs):
        self.attention = nnx.MultiHeadAttention(2, 6, 8, decode=False, rngs=rngs)
        self.read = nnx.Linear(6, 7, rngs=rngs)

    def __call__(self, x):
        return self.attention(x) @ self.read.kernel[...] + self.read.bias[...][None, None]


SUMS = {"out": "hdr,ro->hdo", **dict.fromkeys(("query", "key", "value"), "ir,rhd->ihd")}
CASES = {
    "scanned": (lambda: llama(scan=True, remat=True), TOKENS, {}),
    "own": (lambda: models.functional(Attention), np.linspace(-1, 1, 60).reshape(2, 5, 6), SUMS),
}


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES)
def test_loss_and_gradient_are_those_of_the_merged_model(case):
    make, batch, sums = CASES[case]
    plain = task_of(make())
    task = lora(plain, rank=3, alpha=6)
    trained, frozen = drawn(shapes_of(task))
    pairs, merged = factors(named(trained)), named(frozen)
    spec = lambda path: sums.get(path.split("/")[-2], "...ir,...ro->...io")
    for path, (a, b) in pairs.items():
        merged[path] = merged[path] + 2 * np.einsum(spec(path), a, b)
    params = task.split.merge(trained, frozen)
    for path, x in named(params).items():
        assert isinstance(x, np.ndarray)
        np.testing.assert_allclose(x, merged[path], atol=1e-6)

    ours = lambda trained, frozen: bind(task, frozen).loss(trained, {}, batch, KEY)
    loss, gradient = jax.jit(jax.value_and_grad(ours))(trained, frozen)
    expected, d_merged = jax.jit(jax.value_and_grad(plain.loss))(params, {}, batch, KEY)
    np.testing.assert_allclose(loss, expected, atol=1e-6)
    for path, (d_a, d_b) in factors(named(gradient)).items():
        (a, b), d_w = pairs[path], np.asarray(named(d_merged)[path])
        of_a, of_b, of_w = spec(path).replace("->", ",").split(",")
        np.testing.assert_allclose(d_a, 2 * np.einsum(f"{of_w},{of_b}->{of_a}", d_w, b), atol=1e-6)
        np.testing.assert_allclose(d_b, 2 * np.einsum(f"{of_w},{of_a}->{of_b}", d_w, a), atol=1e-6)


@pytest.mark.parametrize(
    ("options", "known"), [({"scan": True, "remat": True}, True), ({"depth": 1}, False)]
)
def test_no_matrix_of_a_kernels_size_is_computed(options, known):
    task = lora(task_of(llama(**options).computing(jnp.bfloat16), known), 3, dtype=jnp.bfloat16)
    trained, frozen = shapes_of(task)
    assert {x.dtype.name for x in jax.tree.leaves(frozen)} == {"bfloat16"}
    assert {x.dtype.name for x in jax.tree.leaves(trained)} == {"float32"}
    workers = jax.tree.map(lambda x: jax.ShapeDtypeStruct((7, *x.shape), x.dtype), trained)
    one = jax.grad(lambda trained, frozen: bind(task, frozen).loss(trained, {}, TOKENS, KEY))
    program = jax.jit(jax.vmap(one, (0, None))).lower(workers, frozen).as_text()
    lines = [line for line in program.splitlines() if "dot_general" in line]
    results = [line.rpartition("->")[2] for line in lines]
    assert any("3x20x" in x or "20x3x" in x for x in results)  # the gradient of a factor
    assert not [x for x in results if "12x20x" in x or "20x12x" in x]
    gc.collect()
    assert not low_rank._NOTES


def test_training_begins_at_the_unchanged_model():
    params = drawn({"w": jax.ShapeDtypeStruct((400, 3), np.float32)})
    split = lora(of_tree(params), 5).split
    trained, frozen = jax.device_get(jax.jit(split.divide)(params, KEY))
    assert 0.049 < np.abs(trained["w_lora_a"]).max() <= 0.05  # 1 / sqrt(400)
    np.testing.assert_array_equal(split.merge(trained, frozen)["w"], params["w"])


@pytest.mark.parametrize("freeze_a", [True, False])
def test_the_mean_of_the_factors_is_exact_only_if_a_is_frozen(freeze_a):
    task = lora(of_tree({"w": np.ones((4, 5), np.float32)}), 2, freeze_a=freeze_a)
    shapes = shapes_of(task)
    (first, frozen), (second, _) = drawn(shapes, 1), drawn(shapes, 2)
    assert sorted(first) == ["w_lora_a", "w_lora_b"][freeze_a:]
    merge = lambda trained: task.split.merge(trained, frozen)["w"]
    of_mean = merge(jax.tree.map(lambda x, y: (x + y) / 2, first, second))
    error = np.abs(of_mean - (merge(first) + merge(second)) / 2).max()
    assert error < 1e-6 if freeze_a else error > 1e-2


class Layer(NamedTuple):
    weight: Any
    bias: Any


def test_another_librarys_tree_gets_merged_matrices():
    ones = lambda *shape: np.ones(shape, np.float32)
    params = [{"embed": Layer(ones(9, 4), None), "a/b": Layer(ones(3, 4), ones(3))}, ones(2, 2, 4)]
    task = lora(of_tree(params), 2)
    trained, frozen = drawn(shapes_of(task))
    [(a, b)] = factors(named(trained)).values()
    assert (a.shape, b.shape) == ((4, 2), (2, 3))  # a "weight" is [out, in]
    joined = task.split.join(trained, frozen)
    assert jax.tree.structure(joined) == jax.tree.structure(params)
    expected = frozen["0"]["a/b"]["weight"] + (a @ b).T
    np.testing.assert_allclose(joined[0]["a/b"].weight, expected, atol=1e-6)


def test_default_and_named_targets():
    task = task_of(llama(tied=False))
    layers = ("query", "key", "value", "out", "gate", "up", "down")
    kernels = lambda blocks, layers: {f"blocks/{i}/{x}/kernel" for i in blocks for x in layers}
    assert trained_paths(lora(task, 1)) == (kernels((0, 1), layers), set())
    chosen = lora(task, 1, targets=["!blocks/1", "query", "value", "head"])
    assert trained_paths(chosen)[0] == kernels([0], ("query", "value")) | {"head/kernel"}
    chosen = lora(task, 1, full=["*/norm1", "head"], freeze="blocks/0")
    assert trained_paths(chosen) == (kernels([1], layers), {"blocks/1/norm1/scale", "head/kernel"})


def test_a_new_head_trains_beside_the_adapters():
    options = {"width": 4, "depth": 1, "heads": 1, "head": "sequence", "vocabulary": 9}
    adapted, whole = trained_paths(lora(task_of(models.bert((5,), 3, **options)), 1))
    assert len(adapted) == 6
    assert whole == {f"{x}/{leaf}" for x in ("pooler", "classifier") for leaf in ("kernel", "bias")}
    cnn = task_of(models.cnn((8, 8, 1), 3))
    adapted, whole = trained_paths(lora(cnn, 1, targets="conv*", full="head"))
    assert (adapted, whole) == ({"conv1/kernel", "conv2/kernel"}, {"head/kernel", "head/bias"})


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"rank": 0}, "lora.rank=0"),
        ({"alpha": 0.0}, "lora.alpha=0"),
        ({"targets": "q_proj"}, "'q_proj' matches no weight matrix; the model has down, gate"),
        ({"targets": "embed"}, "matches no weight matrix"),
        ({"targets": "!query"}, "selects no weight matrix"),
        ({"full": "head"}, "lora.full pattern 'head' matches no parameter"),
        ({"freeze": "embed"}, "'embed' would change nothing"),
        ({"freeze": ["blocks/0", "!norm"]}, "Use lora.full"),
        ({"freeze": "blocks"}, "no dense layer to adapt"),
    ],
)
def test_bad_input(options, message):
    with pytest.raises(ValueError, match=message):
        lora(task_of(llama()), **{"rank": 2} | options)


def test_a_task_is_split_once():
    with pytest.raises(ValueError, match="pass freeze= to lora"):
        lora(freeze(task_of(llama()), "embed"), 2)
