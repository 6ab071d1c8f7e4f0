"""A decoder-only Transformer, from a tiny one to the largest GPT-2."""

import math
from typing import Literal

import jax
import jax.numpy as jnp
import numpy as np

from jaxdist import checks
from jaxdist.models import layers, norms, stack
from jaxdist.models.functional import Model, functional
from jaxdist.models.kv_cache import UNCACHED
from jaxdist.models.stack import DEVIATION

Positions = Literal["learned", "rotary"]
Size = Literal["tiny", "124M", "355M", "774M", "1.3B", "1.5B"]

SIZES: dict[str, tuple[int, int, int]] = {
    "tiny": (128, 4, 4),
    "124M": (768, 12, 12),
    "355M": (1024, 24, 16),
    "774M": (1280, 36, 20),
    "1.3B": (2048, 24, 16),
    "1.5B": (1600, 48, 25),
}
"""Width, depth and heads by the parameters with GPT-2's vocabulary of 50,257 and 1,024 positions;
124M, 355M, 774M and 1.5B are GPT-2's own sizes."""


def rotate(
    x: jax.Array, frequency: np.ndarray | None = None, start: jax.Array | None = None
) -> jax.Array:
    """Rotary positions: turns the pairs (x_i, x_{i + D/2}) by the angle t / 10000^(2 i / D).

    Args:
        x: queries or keys [B, T, heads, D], D even.
        frequency: the angle per position of each pair, [D / 2], in place of 10000^(-2 i / D).
        start: the position t of the first token; None is 0.

    Returns:
        The same shape.

    Reference: Su et al., RoFormer, 2021, section 3.2.2, with the halves paired as is now usual.
    RECONSTRUCTED.
    """
    length, size = x.shape[1], x.shape[3]
    turn = 10000.0 ** (-jnp.arange(0, size, 2) / size) if frequency is None else frequency
    places = jnp.arange(length) if start is None else start + jnp.arange(length)
    angle = jnp.outer(places, jnp.asarray(turn))[None, :, None, :]
    cos, sin = jnp.cos(angle), jnp.sin(angle)
    a, b = jnp.split(x, 2, axis=-1)
    return jnp.concatenate([a * cos - b * sin, a * sin + b * cos], axis=-1).astype(x.dtype)


class Block(stack.Block):
    """x + attention(norm(x)), then x + mlp(norm(x))."""

    def __init__(
        self, width, heads, mlp_width, dropout, rotary, residual_deviation, rngs, by_head, epsilon
    ):
        self.heads = heads
        self.by_head = by_head
        self.rotary = rotary
        self.norm1 = norms.LayerNorm(width, epsilon=epsilon, rngs=rngs)
        qkv = layers.dense(width, 3 * width, rngs, deviation=DEVIATION)
        if by_head:  # two names, so that weights of one layout are never loaded into the other
            self.qkv_by_head = qkv
        else:
            self.qkv = qkv
        self.out = layers.dense(width, width, rngs, deviation=residual_deviation)
        self.norm2 = norms.LayerNorm(width, epsilon=epsilon, rngs=rngs)
        self.up = layers.dense(width, mlp_width, rngs, deviation=DEVIATION)
        self.down = layers.dense(mlp_width, width, rngs, deviation=residual_deviation)
        self.dropout = layers.dropout(dropout, rngs)

    def transform(self, x, mask, attention=UNCACHED):
        project = self.qkv_by_head if self.by_head else self.qkv
        x = x + self.dropout(self.out(self.attend(project(self.norm1(x)), mask, attention)))
        x = layers.split_examples(x)
        return x + self.dropout(self.down(jax.nn.gelu(self.up(self.norm2(x)))))

    def attend(self, qkv, segments=None, attention=UNCACHED):
        batch, length, _ = qkv.shape
        if self.by_head:
            q, k, v = jnp.unstack(qkv.reshape(batch, length, self.heads, 3, -1), axis=3)
        else:
            q, k, v = jnp.unstack(qkv.reshape(batch, length, 3, self.heads, -1), axis=2)
        if self.rotary:
            q, k = rotate(q, start=attention.start), rotate(k, start=attention.start)
        return attention(q, k, v, segments).reshape(batch, length, -1)


class Transformer(stack.Decoder):
    """Embedding, pre-norm blocks, LayerNorm, and a head that may be the embedding's transpose."""

    def __init__(
        self,
        length,
        vocabulary,
        width,
        depth,
        heads,
        mlp_ratio,
        dropout,
        positions,
        tied,
        remat,
        scan,
        rngs,
        by_head=True,
        mlp_width=None,
        epsilon=1e-5,
        end_token=None,
    ):
        self.end_token = end_token
        mlp_width = mlp_width or mlp_ratio * width
        rotary = positions == "rotary"
        residual_deviation = DEVIATION / math.sqrt(2 * depth)
        self.embed = layers.embedding(vocabulary, width, rngs, deviation=DEVIATION)
        self.positions = (
            None if rotary else layers.embedding(length, width, rngs, deviation=DEVIATION)
        )
        self.dropout = layers.dropout(dropout, rngs)
        block = lambda: Block(
            width, heads, mlp_width, dropout, rotary, residual_deviation, rngs, by_head, epsilon
        )
        self.stack(block, depth, remat=remat, scan=scan)
        self.norm = norms.LayerNorm(width, epsilon=epsilon, rngs=rngs)
        self.head = (
            None if tied else layers.dense(width, vocabulary, rngs, deviation=DEVIATION, bias=False)
        )


def sized(size: str, *given: int | None) -> tuple[int, ...]:
    """The given width, depth and heads, with the preset's in place of None."""
    checks.check_choice("size", size, tuple(SIZES))
    pairs = zip(given, SIZES[size], strict=True)
    return tuple(preset if value is None else value for value, preset in pairs)


def transformer(
    input_shape: tuple[int, ...],
    num_classes: int,
    *,
    size: Size = "tiny",
    width: int | None = None,
    depth: int | None = None,
    heads: int | None = None,
    mlp_ratio: int = 4,
    dropout: float = 0.0,
    positions: Positions = "learned",
    tied: bool = True,
    remat: bool = False,
    scan: bool = False,
    qkv_layout: Literal["by_head", "concatenated"] = "by_head",
    mlp_width: int | None = None,
    epsilon: float = 1e-5,
    max_length: int | None = None,
    end_token: int | None = None,
) -> Model:
    """A decoder-only Transformer: pre-norm blocks, causal attention, GELU.

    Weights start normal with deviation 0.02, those that end a residual branch with
    0.02 / sqrt(2 depth), as in GPT-2. Dropout acts on the embedding and on the branches. In
    bfloat16 on CUDA devices attention is cuDNN's (see `jaxdist.models.attention`).

    Args:
        input_shape: (T,), the number of tokens in an example.
        num_classes: size of the vocabulary, at least 2.
        size: preset for width, depth and heads, named by its parameter count with GPT-2's
            vocabulary: "tiny", "124M", "355M", "774M", "1.3B" or "1.5B" (see `SIZES`).
        width: embedding dimension, a multiple of `heads`; None takes it from `size`.
        depth: number of blocks; None takes it from `size`.
        heads: attention heads per block; None takes it from `size`.
        mlp_ratio: hidden size of a block's MLP, as a multiple of `width`.
        dropout: probability of dropping a value in training, in [0, 1).
        positions: position encoding: learned is a table of T positions; rotary (RoPE) rotates
            queries and keys, and works at any length.
        tied: tie the output layer's weights to the token embedding.
        remat: rematerialise each block's activations in the backward pass (gradient checkpointing).
            This saves memory and costs a third more operations.
        scan: scan over blocks with stacked parameters, so that only one block is compiled. This
            changes the parameter tree, the initial values and the dropout masks.
        qkv_layout: the order of the attention projection's columns: "by_head" keeps each head's
            query, key and value together, which tensor parallelism needs to shard them;
            "concatenated" has all queries, then all keys, then all values, as in jaxdist 0.1.0.
        mlp_width: hidden size of a block's MLP, in place of `mlp_ratio * width`.
        epsilon: added to the variance in each LayerNorm.
        max_length: the longest sequence, at least T, and so the number of learned positions; None
            is T. A pretrained model keeps all its positions when it trains on shorter examples.
        end_token: the id that ends a document; attention then stays within documents. None lets
            each token attend to all earlier ones.

    Returns:
        The `Model`: x int32 tokens [B, T] to logits [B, T, num_classes].

    Raises:
        ValueError: for a bad shape, a vocabulary under 2, a number below 1, heads that do not
            divide the width, rotary heads of odd size, a rate outside [0, 1), an unknown size or
            kind of positions, T above `max_length`, or an end token outside the vocabulary.

    Example:
        >>> import jax, jax.numpy as jnp
        >>> model = transformer((16,), 50, width=32, depth=1, positions="rotary")
        >>> params, state = model.init(jax.random.key(0))
        >>> model.apply(params, state, jnp.ones((2, 16), jnp.int32), train=True)[0].shape
        (2, 16, 50)

    Reference: Radford et al., Language models are unsupervised multitask learners, 2019, section
    2.3. RECONSTRUCTED. The sizes are from memory; 1.3B has the width and depth that GPT-3's paper
    gives for that size, with heads of 128.
    """
    stack.check_decoder(input_shape, num_classes, max_length, end_token)
    width, depth, heads = sized(size, width, depth, heads)
    checks.check_integer("width", width, 1)
    checks.check_integer("depth", depth, 1)
    checks.check_integer("heads", heads, 1)
    checks.check_integer("mlp_ratio", mlp_ratio, 1)
    if mlp_width is not None:
        checks.check_integer("mlp_width", mlp_width, 1)
        checks.check_unused(transformer, f"mlp_width={mlp_width}", mlp_ratio=mlp_ratio)
    checks.check_above("epsilon", epsilon)
    if width % heads:
        checks.reject("heads", heads, f"divisors of the width ({width})")
    checks.check_fraction("dropout", dropout, "[0, 1)")
    checks.check_choice("positions", positions, ("learned", "rotary"))
    checks.check_choice("qkv_layout", qkv_layout, ("by_head", "concatenated"))
    if positions == "rotary" and (width // heads) % 2:
        checks.reject(
            "heads",
            heads,
            f"those whose width / heads is even, with rotary positions (width={width})",
        )
    return functional(
        lambda rngs: Transformer(
            max_length or input_shape[0],
            num_classes,
            width,
            depth,
            heads,
            mlp_ratio,
            dropout,
            positions,
            tied,
            remat,
            scan,
            rngs,
            by_head=qkv_layout == "by_head",
            mlp_width=mlp_width,
            epsilon=epsilon,
            end_token=end_token,
        )
    )
