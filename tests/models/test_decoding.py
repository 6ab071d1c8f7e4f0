"""Decoding with a key-value cache, against full recomputation and a NumPy top-p."""

import functools

import jax
import jax.numpy as jnp
import numpy as np
import pytest

from jaxdist.models import MODELS, decoding
from jaxdist.models.kv_cache import Step, extended

V, T, END = 12, 12, 7
GROUPED = {"heads": 4, "kv_heads": 2, "head_size": 4, "mlp_width": 8}
CASES = {
    "gpt2": ("transformer", {"heads": 2, "scan": True, "dropout": 0.5}),
    "rotary": ("transformer", {"heads": 2, "positions": "rotary", "qkv_layout": "concatenated"}),
    "qwen": ("llama", GROUPED | {"qk_norm": True, "attention_bias": "qkv", "tied": False}),
    "llama": ("llama", GROUPED | {"scan": True, "remat": True, "end_token": END}),
}


@functools.cache
def made(case):
    """The model, random parameters, and its logits [T, V] of up to T ids without a cache."""
    factory, options = CASES[case]
    model = MODELS[factory]((T,), V, width=8, depth=2, **options)
    shapes, _ = jax.eval_shape(model.init, jax.random.key(0))
    random = np.random.default_rng(0)
    params = jax.tree.map(lambda x: random.normal(0, 0.7, x.shape).astype(np.float32), shapes)
    whole = jax.jit(lambda params, x: model.apply(params, {}, x, False)[0][0])
    logits = lambda ids: np.asarray(whole(params, np.int32([[*ids, *[0] * (T - len(ids))]])))
    return model, params, logits


def nucleus(logits, top_p):
    """The probabilities after top-p filtering: tokens are taken until they reach top_p."""
    p = np.exp(np.float64(logits) - logits.max())
    p, kept = p / p.sum(), np.zeros(len(p))
    for token in np.argsort(-p, kind="stable"):
        kept[token] = p[token]
        if kept.sum() >= top_p:
            break
    return kept / kept.sum()


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES)
def test_cached_logits_equal_recomputed_ones(case):
    model, params, recomputed = made(case)
    tokens = np.int32([[3, END, 1, 4, 1, 5, END, 2, 6, 5, 3, 9]])
    step = jax.jit(lambda *fields: model.apply(params, {}, Step(*fields), False)[0])
    logits, cache = step(np.int32([[3, END, 1, 11, 11]]), 2)  # the padding must not be seen
    found, cache = [logits[0]], extended(cache, T)
    for position in range(3, T):
        logits, cache = step(tokens, position, cache)
        found.append(logits[0])
    np.testing.assert_allclose(found, recomputed(tokens[0])[2:], atol=1e-4)


def test_top_p_keeps_the_smallest_sufficient_set():
    logits = np.random.default_rng(0).normal(0, 2, 50).astype(np.float32)
    filtered = jax.jit(lambda *given: jax.nn.softmax(decoding.top_p_logits(*given)))
    for each in (logits, logits.round()):  # the latter has ties
        for top_p in (1e-12, 0.3, 0.9, 0.999, 1.0):
            np.testing.assert_allclose(filtered(each, top_p), nucleus(each, top_p), rtol=1e-5)


def test_tokens_are_drawn_from_the_nucleus_after_the_temperature():
    logits = np.float32([0.0, 3.0, -4.0, 2.0, 1.0])
    draw = lambda seed: decoding.next_token(jnp.asarray(logits), jax.random.key(seed), 2.0, 0.85)
    shares = np.bincount(jax.jit(jax.vmap(draw))(np.arange(4000)), minlength=5) / 4000
    assert np.flatnonzero(shares).tolist() == [1, 3, 4]  # at temperature 1, only 1 and 3
    np.testing.assert_allclose(shares, nucleus(logits / 2, 0.85), atol=0.03)


@pytest.mark.slow
def test_one_program_decodes_all_prompts_weights_and_settings():
    model, params, recomputed = made("llama")
    prompts, traced = [[3, END, 1, 4], [5], [5]], []

    def apply(params, *others):
        traced.append(all(isinstance(x, jax.core.Tracer) for x in jax.tree.leaves(params)))
        return model.apply(params, *others)

    def generate(params=params, **options):
        counting = model._replace(apply=apply)
        return decoding.generate(counting, params, prompts, 8, vocabulary=V - 2, **options)

    def greedy(prompt):
        ids = [*prompt]
        for _ in range(8):
            ids.append(int(recomputed(ids)[len(ids) - 1, : V - 2].argmax()))
        return ids[len(prompt) :]

    before, expected = decoding._decode._cache_size(), [greedy(prompt) for prompt in prompts]
    assert generate() == generate(temperature=5.0, top_p=1e-6) == expected
    drawn = generate(temperature=50.0, seed=1)
    assert drawn == generate(temperature=50.0, seed=1) != generate(temperature=50.0, seed=2)
    assert drawn[1] != drawn[2]
    assert max(map(max, drawn)) < V - 2
    end = drawn[0][3]
    cut = [ids[: ids.index(end)] if end in ids else ids for ids in drawn]
    assert generate(temperature=50.0, seed=1, end_tokens=[end]) == cut
    with pytest.raises(ValueError, match="NaN or infinite"):
        generate(jax.tree.map(lambda x: x * np.nan, params))
    assert traced == [
        True,
        True,
    ]  # the prompt's pass and the loop's body, with weights as arguments
    assert decoding._decode._cache_size() == before + 1
