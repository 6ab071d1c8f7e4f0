"""The cross-entropy of a language model, without holding all of its logits.

Float32 logits take 4 B T V bytes. These functions take the hidden states and the output matrix
instead, and compute the logits of a chunk of tokens at a time.
"""

import functools
import math
from typing import Any

import jax
import jax.numpy as jnp
from jax import lax
from jax.sharding import PartitionSpec

from jaxdist.axes import inside
from jaxdist.losses.logits import is_correct
from jaxdist.losses.output_regularized import IGNORED, is_labelled
from jaxdist.trees import once, vary

LARGE = 2**22
"""Logits of a batch from which `tasks.language_model` computes them in chunks."""


def chunked_cross_entropy(
    h: jax.Array, head: jax.Array, labels: jax.Array, *, chunk: int | None = None
) -> jax.Array:
    """`cross_entropy(h @ head.T, labels)`, holding the logits of one chunk at a time.

    The gradient is computed in the same pass as the value, so no logits are recomputed. Forward
    mode and higher derivatives work too. Matmuls take their operands in the type of `h` and
    accumulate in float32 or wider.

    Args:
        h: hidden states `[B, T, E]`.
        head: the output matrix `[V, E]`.
        labels: integers `[B, T]`; -1 is ignored.
        chunk: the most tokens that a device takes at a time; None chooses by the platform.

    Raises:
        ValueError: if the shapes do not match or the labels are not integers.

    Example:
        >>> h, head = jnp.zeros((1, 3, 4)), jnp.ones((10, 4))
        >>> round(float(chunked_cross_entropy(h, head, jnp.array([[3, -1, 4]]))), 4)  # ln 10
        2.3026
    """
    _check(h, head, labels)
    h, head, labels = vary((h, head, labels), (h, head, labels))
    total = _summed(_in_chunks(h, chunk, 0), head, _in_chunks(_ids(labels), chunk, IGNORED))
    return total / jnp.maximum(is_labelled(labels).sum(), 1).astype(total.dtype)


def token_scores(
    h: jax.Array, head: jax.Array, labels: jax.Array, *, chunk: int | None = None
) -> tuple[jax.Array, jax.Array]:
    """The cross-entropy of each token and whether it is predicted, both `[B, T]`.

    They are 0 and false where the label is -1. The arguments are those of `chunked_cross_entropy`.
    """
    _check(h, head, labels)
    table = _table(head, h.dtype)

    @jax.checkpoint
    def score(each: tuple[jax.Array, jax.Array]) -> tuple[jax.Array, jax.Array]:
        logits, y = _logits(each[0], table), each[1]
        return _softmax(logits, y)[0], is_correct(logits, y)

    found = lax.map(score, (_in_chunks(h, chunk, 0), _in_chunks(_ids(labels), chunk, IGNORED)))
    groups = found[0].shape[1]
    loss, correct = (
        x.swapaxes(0, 1).reshape(groups, -1)[:, : labels.size // groups].reshape(labels.shape)
        for x in found
    )
    return loss, correct


@jax.custom_jvp
def _summed(h: jax.Array, head: jax.Array, labels: jax.Array) -> jax.Array:
    """The sum of the cross-entropies of chunks `[chunks, groups, tokens, ...]`."""
    table = _table(head, h.dtype)
    return lax.map(lambda x: _softmax(_logits(x[0], table), x[1])[0], (h, labels)).sum()


@_summed.defjvp
def _summed_jvp(primals: Any, tangents: Any) -> tuple[jax.Array, jax.Array]:
    (h, head, labels), (h_dot, head_dot, _) = primals, tangents
    table, wide = _table(head, h.dtype), jnp.promote_types(h.dtype, jnp.float32)
    product = functools.partial(jnp.einsum, preferred_element_type=wide)
    groups = h.shape[1]
    # Each device sums its own group's gradient, so the devices communicate once, after the loop.
    placed = lambda x: _placed(x, _examples(groups), None, _classes(len(head)))

    @functools.partial(jax.checkpoint, prevent_cse=False)  # matters for second derivatives only
    def add(d_head: jax.Array, each: tuple[jax.Array, jax.Array]) -> tuple[jax.Array, Any]:
        x, y = each
        # XLA's CPU backend would fuse the matmul with the softmax, which makes the matmul slower.
        logits = once(_logits, x, table) if _on_one_cpu() else _logits(x, table)
        loss, weights, total = _softmax(logits, y)
        d_logits = weights * ((y != IGNORED)[..., None] / total) - _is_label(weights, y)
        d_logits = d_logits.astype(x.dtype)
        # The barrier keeps XLA's CPU backend from folding the transpose into a slower matmul.
        transposed = lax.optimization_barrier(x.mT) if _platform() == "cpu" else x.mT
        d_head = placed(d_head + product("get,gtv->gev", transposed, d_logits))
        return d_head, (loss, product("gtv,ve->gte", d_logits, table).astype(x.dtype))

    zeros = vary(placed(jnp.zeros((groups, *head.shape[::-1]), wide)), primals)
    d_head, (loss, d_h) = lax.scan(add, zeros, (h, labels))
    along = lambda gradient, tangent: (gradient.astype(wide) * tangent.astype(wide)).sum()
    return loss.sum(), along(d_h, h_dot) + along(d_head.sum(0).T, head_dot)


def _softmax(logits: jax.Array, labels: jax.Array) -> tuple[jax.Array, jax.Array, jax.Array]:
    """The cross-entropies, and the numerator and denominator of the softmax."""
    top = lax.stop_gradient(logits.max(-1, keepdims=True))
    weights = jnp.exp(logits - top)
    total = weights.sum(-1, keepdims=True)
    if _on_one_cpu():
        taken = jnp.take_along_axis(logits, labels[..., None], -1, mode="clip")[..., 0]
    else:  # XLA cannot partition a gather along sharded classes
        taken = jnp.where(_is_label(logits, labels), logits, 0).sum(-1)
    loss = top[..., 0] - taken + jnp.log(total[..., 0])
    is_known = (labels >= 0) & (labels < logits.shape[-1])
    return jnp.where(is_known, loss, jnp.where(labels == IGNORED, 0, jnp.nan)), weights, total


def _is_label(logits: jax.Array, labels: jax.Array) -> jax.Array:
    return jnp.arange(logits.shape[2])[None, None] == labels[..., None]


def _logits(h: jax.Array, table: jax.Array) -> jax.Array:
    wide = jnp.promote_types(h.dtype, jnp.float32)
    logits = jnp.einsum("gte,ve->gtv", h, table, preferred_element_type=wide)
    return _placed(logits, _examples(len(h)), None, _classes(len(table)))


def _table(head: jax.Array, dtype: Any) -> jax.Array:
    """The output matrix as all chunks use it, gathered once from its FSDP shards."""
    return _placed(head.astype(dtype), _classes(len(head)), None)


def _in_chunks(x: jax.Array, chunk: int | None, padding: int) -> jax.Array:
    """`[B, T, ...]` as `[chunks, groups, tokens, ...]`, with a group for each FSDP device."""
    groups = inside()["fsdp"] if _examples(len(x)) else 1
    x = x.reshape(groups, -1, *x.shape[2:])
    chunks = math.ceil(x.shape[1] / (chunk or _chunk()))
    tokens = math.ceil(x.shape[1] / chunks)
    widths = [(0, 0), (0, chunks * tokens - x.shape[1]), *[(0, 0)] * (x.ndim - 2)]
    x = jnp.pad(x, widths, constant_values=padding).reshape(groups, chunks, tokens, *x.shape[2:])
    return _placed(x.swapaxes(0, 1), None, _examples(groups))


def _chunk() -> int:
    """Tokens whose logits stay in a CPU's cache, or enough to keep an accelerator's units busy."""
    return 512 if _platform() == "cpu" else 1024


def _platform() -> str:
    device = getattr(jax.sharding.get_abstract_mesh(), "abstract_device", None)
    return (device or jax.local_devices()[0]).platform


def _on_one_cpu() -> bool:
    return _platform() == "cpu" and math.prod(inside().values()) == 1


def _examples(number: int) -> str | None:
    """The mesh axis that shards so many examples, if there is one."""
    devices = inside().get("fsdp", 1)
    return "fsdp" if devices > 1 and number % devices == 0 else None


def _classes(number: int) -> str | None:
    """The mesh axis that shards so many classes, if there is one. XLA pads uneven shards."""
    return "tensor" if 1 < inside().get("tensor", 1) <= number else None


def _placed(x: jax.Array, *spec: str | None) -> jax.Array:
    if math.prod(inside().values()) == 1:
        return x
    return lax.with_sharding_constraint(x, PartitionSpec(*spec))


def _ids(labels: jax.Array) -> jax.Array:
    return jnp.asarray(labels).astype(jnp.int32)


def _check(h: jax.Array, head: jax.Array, labels: jax.Array) -> None:
    if h.ndim != 3 or head.shape[1:] != h.shape[2:] or labels.shape != h.shape[:2]:
        raise ValueError(
            f"h of shape {list(h.shape)}, head of shape {list(head.shape)} and labels of shape "
            f"{list(labels.shape)}: expected [B, T, E], [V, E] and [B, T]"
        )
    if not jnp.issubdtype(labels.dtype, jnp.integer):
        raise ValueError(f"labels must be integers, got {labels.dtype}")
