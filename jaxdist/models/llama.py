"""The Llama family of decoders: Llama, SmolLM2, Qwen2 and Qwen3."""

import dataclasses
import functools
import math
from typing import Any, Literal

import jax
import numpy as np
from flax import nnx

from jaxdist import checks
from jaxdist.models import layers, stack
from jaxdist.models.functional import Model, functional
from jaxdist.models.kv_cache import UNCACHED, Attention
from jaxdist.models.stack import DEVIATION
from jaxdist.models.transformer import rotate

Scaling = tuple[float, float, float, int]

_PRESET = ("width", "depth", "heads", "kv_heads", "mlp_width", "rope_base", "rope_scaling", "tied")
SIZES: dict[str, tuple[Any, ...]] = {
    "tiny": (128, 4, 4, 2, 384, 1e4, None, True),
    "135M": (576, 30, 9, 3, 1536, 1e5, None, True),
    "1B": (2048, 16, 32, 8, 8192, 5e5, (32.0, 1.0, 4.0, 8192), True),
    "8B": (4096, 32, 32, 8, 14336, 5e5, (8.0, 1.0, 4.0, 8192), False),
    "70B": (8192, 80, 64, 8, 28672, 5e5, (8.0, 1.0, 4.0, 8192), False),
}
"""Width, depth, heads, key/value heads, MLP width, RoPE base and scaling, and whether the head is
tied. 135M is SmolLM2's shape (vocabulary 49,152), 1B is Llama 3.2's, and 8B and 70B are Llama 3.1's
(vocabulary 128,256)."""


@dataclasses.dataclass(frozen=True)
class Architecture:
    """The options of `llama` that decide what it computes, with the preset filled in."""

    width: int
    depth: int
    heads: int
    kv_heads: int
    head_size: int
    mlp_width: int
    rope_base: float
    rope_scaling: Scaling | None
    tied: bool
    attention_bias: str
    mlp_bias: bool
    qk_norm: bool
    epsilon: float

    @classmethod
    def of(cls, size: str, **options: Any) -> "Architecture":
        """The architecture with these fields, and the preset's in place of None.

        Raises:
            ValueError: as `llama`.
        """
        checks.check_choice("size", size, tuple(SIZES))
        preset = dict(zip(_PRESET, SIZES[size], strict=True))
        fields = preset | {name: value for name, value in options.items() if value is not None}
        for name in _PRESET[:5]:
            checks.check_integer(name, fields[name], 1)
        width, heads = fields["width"], fields["heads"]
        if "head_size" not in fields and width % heads:
            raise ValueError(f"heads={heads} must divide width={width}, unless head_size is given")
        return cls(**{"head_size": width // heads} | fields)

    def __post_init__(self) -> None:
        checks.check_integer("head_size", self.head_size, 2)
        if self.head_size % 2:
            raise ValueError(f"head_size={self.head_size} must be even, because RoPE rotates pairs")
        if self.heads % self.kv_heads:
            raise ValueError(f"kv_heads={self.kv_heads} must divide heads={self.heads}")
        checks.check_above("rope_base", self.rope_base)
        checks.check_above("epsilon", self.epsilon)
        checks.check_choice("attention_bias", self.attention_bias, ("none", "qkv", "all"))
        if (scaling := self.rope_scaling) is not None:
            if len(scaling) != 4 or not all(x > 0 for x in scaling) or scaling[1] >= scaling[2]:
                raise ValueError(
                    f"rope_scaling={scaling} must be four positive numbers (factor, low, high, "
                    f"original length) with low < high"
                )
            object.__setattr__(self, "rope_scaling", tuple(scaling))

    def frequencies(self) -> np.ndarray:
        """RoPE's angle per position for each pair of a head's features."""
        f = float(self.rope_base) ** (-np.arange(0, self.head_size, 2) / self.head_size)
        if self.rope_scaling is None:
            return f
        factor, low, high, length = self.rope_scaling
        kept = np.clip((length * f / (2 * math.pi) - low) / (high - low), 0, 1)
        return kept * f + (1 - kept) * f / factor


class Block(stack.Block):
    """x + attention(rms(x)), then x + down(silu(gate(h)) up(h)) with h = rms(x)."""

    def __init__(self, a: Architecture, dropout: float, rngs: nnx.Rngs):
        self.architecture = a
        first = functools.partial(layers.dense, a.width, rngs=rngs, deviation=DEVIATION)
        residual = DEVIATION / math.sqrt(2 * a.depth)
        last = functools.partial(layers.dense, features_out=a.width, rngs=rngs, deviation=residual)
        norm = functools.partial(nnx.RMSNorm, epsilon=a.epsilon, rngs=rngs)
        self.norm1 = norm(a.width)
        self.query = first(a.heads * a.head_size, bias=a.attention_bias != "none")
        self.key = first(a.kv_heads * a.head_size, bias=a.attention_bias != "none")
        self.value = first(a.kv_heads * a.head_size, bias=a.attention_bias != "none")
        if a.qk_norm:
            self.query_norm, self.key_norm = norm(a.head_size), norm(a.head_size)
        self.out = last(a.heads * a.head_size, bias=a.attention_bias == "all")
        self.norm2 = norm(a.width)
        self.gate = first(a.mlp_width, bias=a.mlp_bias)
        self.up = first(a.mlp_width, bias=a.mlp_bias)
        self.down = last(a.mlp_width, bias=a.mlp_bias)
        self.dropout = layers.dropout(dropout, rngs)

    def transform(
        self, x: jax.Array, mask: jax.Array | None, attention: Attention = UNCACHED
    ) -> jax.Array:
        x = x + self.dropout(self.out(self.attend(self.norm1(x), mask, attention)))
        x = layers.split_examples(x)
        h = self.norm2(x)
        return x + self.dropout(self.down(jax.nn.silu(self.gate(h)) * self.up(h)))

    def attend(self, x: jax.Array, segments: jax.Array | None, attention: Attention) -> jax.Array:
        a, tokens = self.architecture, x.shape[:2]
        projections = self.query, self.key, self.value
        q, k, v = (project(x).reshape(*tokens, -1, a.head_size) for project in projections)
        if a.qk_norm:
            q, k = self.query_norm(q), self.key_norm(k)
        q, k = (rotate(each, a.frequencies(), attention.start) for each in (q, k))
        return attention(q, k, v, segments).reshape(*tokens, -1)


class Llama(stack.Decoder):
    """Embedding, pre-norm blocks, RMSNorm, and a head that may be the embedding's transpose."""

    def __init__(
        self,
        a: Architecture,
        vocabulary: int,
        rngs: nnx.Rngs,
        *,
        dropout: float,
        end_token: int | None,
        remat: bool,
        scan: bool,
    ):
        self.end_token = end_token
        self.embed = layers.embedding(vocabulary, a.width, rngs, deviation=DEVIATION)
        self.positions = None
        self.dropout = layers.dropout(dropout, rngs)
        self.stack(lambda: Block(a, dropout, rngs), a.depth, remat=remat, scan=scan)
        self.norm = nnx.RMSNorm(a.width, epsilon=a.epsilon, rngs=rngs)
        self.head = (
            None
            if a.tied
            else layers.dense(a.width, vocabulary, rngs, deviation=DEVIATION, bias=False)
        )


def llama(
    input_shape: tuple[int, ...],
    num_classes: int,
    *,
    size: Literal["tiny", "135M", "1B", "8B", "70B"] = "tiny",
    width: int | None = None,
    depth: int | None = None,
    heads: int | None = None,
    kv_heads: int | None = None,
    head_size: int | None = None,
    mlp_width: int | None = None,
    rope_base: float | None = None,
    rope_scaling: tuple[float, float, float, int] | None = None,
    tied: bool | None = None,
    attention_bias: Literal["none", "qkv", "all"] = "none",
    mlp_bias: bool = False,
    qk_norm: bool = False,
    epsilon: float = 1e-5,
    max_length: int | None = None,
    end_token: int | None = None,
    dropout: float = 0.0,
    remat: bool = False,
    scan: bool = False,
) -> Model:
    """A Llama decoder: RMSNorm, rotary positions, grouped-query attention and a SwiGLU MLP.

    Qwen2 is `attention_bias="qkv"` and Qwen3 is `qk_norm=True`. Weights are initialised as in
    `transformer`; `jaxdist.pretrained` reads published ones.

    Args:
        input_shape: (T,), the number of tokens in an example.
        num_classes: size of the vocabulary, at least 2.
        size: preset for the options that are None: "tiny", "135M" (SmolLM2), "1B" (Llama 3.2), "8B"
            or "70B" (Llama 3.1). The vocabulary is not part of it.
        width: embedding dimension; None takes it from `size`.
        depth: number of blocks; None takes it from `size`.
        heads: query heads per block; None takes it from `size`.
        kv_heads: key/value heads per block, a divisor of `heads`; None takes it from `size`.
        head_size: features per head, an even number; None is `width / heads`.
        mlp_width: hidden size of a block's MLP; None takes it from `size`.
        rope_base: the base of RoPE's wavelengths (theta); None takes it from `size`.
        rope_scaling: Llama 3's RoPE scaling: factor, low and high frequency factors, and original
            context length. None takes it from `size`; a factor of 1 disables it.
        tied: tie the output layer's weights to the token embedding; None takes it from `size`.
        attention_bias: which attention projections have biases: "qkv" leaves out the output's.
        mlp_bias: give the MLP's layers biases.
        qk_norm: apply RMSNorm to each head's queries and keys, before RoPE.
        epsilon: added to the mean square in each RMSNorm.
        max_length: the longest sequence that the model is meant for, at least T; None sets no
            limit.
        end_token: the id that ends a document; attention then stays within documents. None lets
            each token attend to all earlier ones.
        dropout: probability of dropping a value of the embedding or of a residual branch in
            training, in [0, 1).
        remat: rematerialise each block's activations in the backward pass (gradient checkpointing).
        scan: scan over blocks with stacked parameters, so that only one block is compiled. This
            changes the parameter tree, the initial values and the dropout masks.

    Returns:
        The `Model`: x int32 tokens [B, T] to logits [B, T, num_classes].

    Raises:
        ValueError: for a bad shape, an unknown size, a number out of range, heads that do not fit
            together, T above `max_length`, or an end token outside the vocabulary.

    Example:
        >>> model = llama((8192,), 128256, size="8B", scan=True)
        >>> params, _ = jax.eval_shape(model.init, jax.random.key(0))
        >>> f"{sum(leaf.size for leaf in jax.tree.leaves(params)):,}"
        '8,030,261,248'

    Reference: the Llama, Qwen2 and Qwen3 models of transformers 5.27, whose logits it reproduces.
    The sizes 1B, 8B and 70B are from memory.
    """
    stack.check_decoder(input_shape, num_classes, max_length, end_token)
    checks.check_fraction("dropout", dropout, "[0, 1)")
    architecture = Architecture.of(
        size,
        width=width,
        depth=depth,
        heads=heads,
        kv_heads=kv_heads,
        head_size=head_size,
        mlp_width=mlp_width,
        rope_base=rope_base,
        rope_scaling=rope_scaling,
        tied=tied,
        attention_bias=attention_bias,
        mlp_bias=mlp_bias,
        qk_norm=qk_norm,
        epsilon=epsilon,
    )
    options: dict[str, Any] = {"dropout": dropout, "end_token": end_token, "remat": remat}
    return functional(lambda rngs: Llama(architecture, num_classes, rngs, scan=scan, **options))
