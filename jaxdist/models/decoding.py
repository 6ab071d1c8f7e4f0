"""Autoregressive decoding of token ids: greedy, or by temperature and top-p sampling."""

import functools
from collections.abc import Callable, Collection, Sequence
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
from jax import lax

from jaxdist.models.functional import Model
from jaxdist.models.kv_cache import Cache, Step, extended


def top_p_logits(logits: jax.Array, top_p: jax.Array | float) -> jax.Array:
    """Logits `[V]` with -inf outside the smallest set of likeliest tokens of probability >= top_p.

    Example:
        >>> jnp.isfinite(top_p_logits(jnp.log(jnp.array([0.2, 0.5, 0.3])), 0.7)).tolist()
        [False, True, True]
    """
    order = jnp.argsort(-logits)
    tail = lax.cumsum(jax.nn.softmax(logits)[order], reverse=True)  # small terms first
    kept = (tail > 1 - top_p).at[0].set(True)
    return logits.at[order].set(jnp.where(kept, logits[order], -jnp.inf))


def next_token(
    logits: jax.Array, key: jax.Array, temperature: jax.Array, top_p: jax.Array
) -> jax.Array:
    """A token for logits `[V]`: the likeliest at temperature 0, otherwise a random one."""

    def drawn() -> jax.Array:
        scaled = (logits - logits.max()) / temperature
        return jax.random.categorical(key, top_p_logits(scaled, top_p)).astype(jnp.int32)

    return lax.cond(temperature > 0, drawn, lambda: logits.argmax().astype(jnp.int32))


def generate(
    model: Model,
    params: Any,
    prompts: Sequence[Sequence[int]],
    max_new_tokens: int,
    *,
    vocabulary: int,
    end_tokens: Collection[int] = (),
    temperature: float = 0.0,
    top_p: float = 1.0,
    seed: int = 0,
) -> list[list[int]]:
    """The ids that follow each prompt, without the end token. One program serves all prompts.

    `jaxdist.sample` checks the arguments, and works on text.

    Args:
        model: a `transformer` or a `llama`.
        params: its parameters.
        prompts: at least one id each. With the new tokens they must fit the model's positions.
        max_new_tokens: the most ids for each prompt, at least 1.
        vocabulary: only ids below it are chosen, because a model may have padded its own.
        end_tokens: the ids at which decoding stops.
        temperature: divides the logits; 0 is greedy decoding.
        top_p: as for `top_p_logits`, applied after the temperature.
        seed: decides the random choices, together with a prompt's index.

    Raises:
        ValueError: if the model gives logits that are not finite.
    """
    params, longest = jax.device_put(params), max(map(len, prompts))
    is_end = np.isin(np.arange(vocabulary), [*end_tokens])
    choice = np.float32(min(temperature, 1e30)), np.float32(top_p)
    continuations = []
    for index, prompt in enumerate(prompts):
        padded = np.zeros((1, longest), np.int32)
        padded[0, : len(prompt)] = prompt
        inputs = params, padded, len(prompt), is_end, (seed, index), *choice
        tokens, length, finite = jax.device_get(_decode(model.apply, max_new_tokens, *inputs))
        if not finite:
            raise ValueError(
                "the model's logits are NaN or infinite: its weights may have diverged"
            )
        new = tokens[len(prompt) : length].tolist()
        continuations.append(new[:-1] if is_end[new[-1]] else new)
    return continuations


class _Progress(NamedTuple):
    tokens: jax.Array
    length: jax.Array
    cache: Cache
    finite: jax.Array


@functools.partial(jax.jit, static_argnums=(0, 1))
def _decode(
    apply: Callable[..., Any],
    max_new_tokens: int,
    params: Any,
    prompt: jax.Array,
    prompt_length: jax.Array,
    is_end: jax.Array,
    seeds: tuple[jax.Array, jax.Array],
    temperature: jax.Array,
    top_p: jax.Array,
) -> tuple[jax.Array, jax.Array, jax.Array]:
    """One pass over the padded prompt `[1, P]`, then a loop over single tokens."""
    key = jax.random.fold_in(jax.random.key(seeds[0]), seeds[1])

    def append(tokens: jax.Array, length: jax.Array, logits: jax.Array, cache: Cache) -> _Progress:
        logits = logits[0, : len(is_end)].astype(jnp.float32)
        token = next_token(logits, jax.random.fold_in(key, length), temperature, top_p)
        return _Progress(
            tokens.at[0, length].set(token), length + 1, cache, jnp.isfinite(logits).all()
        )

    def advance(now: _Progress) -> _Progress:
        (logits, cache), _ = apply(params, {}, Step(now.tokens, now.length - 1, now.cache), False)
        return append(now.tokens, now.length, logits, cache)

    def is_unfinished(now: _Progress) -> jax.Array:
        has_room = now.length < prompt_length + max_new_tokens
        return has_room & now.finite & ~is_end[now.tokens[0, now.length - 1]]

    (logits, cache), _ = apply(params, {}, Step(prompt, prompt_length - 1), False)
    tokens = jnp.pad(prompt, ((0, 0), (0, max_new_tokens)))
    first = append(tokens, prompt_length, logits, extended(cache, tokens.shape[1]))
    last = lax.while_loop(is_unfinished, advance, first)
    return last.tokens[0], last.length, last.finite
