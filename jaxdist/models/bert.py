"""BERT and DistilBERT: bidirectional encoders with the usual heads."""

import dataclasses
import functools
from collections.abc import Callable
from typing import Any, Literal

import jax
import jax.numpy as jnp
from flax import nnx

from jaxdist import checks
from jaxdist.models import layers, stack
from jaxdist.models.functional import Model, functional
from jaxdist.models.stack import DEVIATION

HEADS = ("masked", "sequence", "tokens", "span", "hidden")
SIZES = {"tiny": (128, 2, 2), "base": (768, 12, 12), "large": (1024, 24, 16)}
"""Width, depth and heads."""
VOCABULARY = 30522
"""The size of the uncased English BERT's vocabulary."""


@dataclasses.dataclass(frozen=True)
class Architecture:
    """The options of `bert` that decide what it computes, with the preset filled in."""

    variant: str
    head: str
    width: int
    depth: int
    heads: int
    mlp_width: int
    token_types: int
    epsilon: float
    pad_token: int | None

    @classmethod
    def of(cls, size: str, **options: Any) -> "Architecture":
        """The architecture with these fields, and the preset's in place of None.

        Raises:
            ValueError: as `bert`.
        """
        checks.check_choice("size", size, tuple(SIZES))
        for name, preset in zip(("width", "depth", "heads"), SIZES[size], strict=True):
            options[name] = preset if options[name] is None else options[name]
            checks.check_integer(name, options[name], 1)
        if options["mlp_width"] is None:
            options["mlp_width"] = 4 * options["width"]
        if options["token_types"] is None:
            options["token_types"] = 2 if options["variant"] == "bert" else 0
        return cls(**options)

    def __post_init__(self) -> None:
        checks.check_choice("variant", self.variant, ("bert", "distilbert"))
        checks.check_choice("head", self.head, HEADS)
        checks.check_integer("mlp_width", self.mlp_width, 1)
        checks.check_integer("token_types", self.token_types, 0)
        checks.check_above("epsilon", self.epsilon)
        if self.width % self.heads:
            raise ValueError(f"heads={self.heads} must divide width={self.width}")


class Block(stack.Block):
    """norm(x + attention(x)), then norm(x + mlp(x))."""

    def __init__(self, a: Architecture, dropout: float, rngs: nnx.Rngs):
        self.heads = a.heads
        dense = functools.partial(layers.dense, rngs=rngs, deviation=DEVIATION)
        self.query, self.key, self.value, self.out = (dense(a.width, a.width) for _ in range(4))
        self.norm1 = _norm(a, rngs)
        self.up, self.down = dense(a.width, a.mlp_width), dense(a.mlp_width, a.width)
        self.norm2 = _norm(a, rngs)
        self.dropout = layers.dropout(dropout, rngs)

    def transform(self, x: jax.Array, mask: jax.Array | None) -> jax.Array:
        projections = self.query, self.key, self.value
        q, k, v = (project(x).reshape(*x.shape[:2], self.heads, -1) for project in projections)
        keys = None if mask is None else mask[:, None, None, :]
        attended = jax.nn.dot_product_attention(q, k, v, mask=keys).reshape(x.shape)
        x = layers.split_examples(self.norm1(x + self.dropout(self.out(attended))))
        return self.norm2(x + self.dropout(self.down(_gelu(self.up(x)))))


class Bert(stack.Stack):
    """Embeddings, post-norm blocks and one head.

    Each kind of head has parameters of its own name, so that one is never loaded into another.
    """

    def __init__(
        self,
        a: Architecture,
        vocabulary: int,
        length: int,
        classes: int,
        rngs: nnx.Rngs,
        *,
        dropout: float,
        remat: bool,
        scan: bool,
    ):
        self.architecture = a
        table = lambda rows: layers.embedding(rows, a.width, rngs, deviation=DEVIATION)
        dense = lambda outputs: layers.dense(a.width, outputs, rngs, deviation=DEVIATION)
        self.embed, self.positions = table(vocabulary), table(length)
        self.types = table(a.token_types) if a.token_types else None
        self.embed_norm = _norm(a, rngs)
        self.dropout = layers.dropout(dropout, rngs)
        self.stack(lambda: Block(a, dropout, rngs), a.depth, remat=remat, scan=scan)
        if a.head == "masked":
            self.transform, self.transform_norm = dense(a.width), _norm(a, rngs)
            self.masked = _Bias(vocabulary)
        elif a.head == "sequence":
            self.pooler, self.classifier = dense(a.width), dense(classes)
        elif a.head == "tokens":
            self.tagger = dense(classes)
        elif a.head == "span":
            self.span = dense(2)

    def chain(self) -> dict[str, Callable[[Any], Any]]:
        """As `Stack.chain`; a sequence classifier has the layer "pool" before its head."""
        chain = super().chain()
        if self.architecture.head != "sequence":
            return chain
        head = chain.pop("head")
        return chain | {"pool": self.pooled, "head": head}

    def embedded(self, tokens: jax.Array) -> stack.Hidden:
        tokens, types = jnp.unstack(tokens, axis=2) if tokens.ndim == 3 else (tokens, None)
        x = layers.look_up(self.embed, tokens) + stack.position_rows(self.positions, tokens)
        if self.types is not None:
            x = x + layers.look_up(self.types, jnp.zeros_like(tokens) if types is None else types)
        x = self.dropout(self.embed_norm(layers.split_examples(x)))
        padding = self.architecture.pad_token
        return x if padding is None else stack.Masked(x, tokens != padding)

    def pooled(self, x: jax.Array) -> jax.Array:
        """The summary `[B, E]` of each sequence, from its first token."""
        activation = jnp.tanh if self.architecture.variant == "bert" else jax.nn.relu
        return activation(self.pooler(x[:, 0]))

    def logits(self, x: jax.Array) -> jax.Array:
        match self.architecture.head:
            case "masked":
                x = self.embed.attend(self.transform_norm(_gelu(self.transform(x))))
                return layers.split_logits(x + self.masked.bias[...].astype(x.dtype)[None, None])
            case "sequence":
                return layers.split_examples(self.classifier(self.dropout(x)))
            case "tokens":
                return layers.split_logits(self.tagger(self.dropout(x)))
            case "span":
                return layers.split_examples(self.span(x))
        return x


class _Bias(nnx.Module):
    def __init__(self, size: int):
        self.bias = nnx.Param(jnp.zeros(size, jnp.float32))


def _norm(a: Architecture, rngs: nnx.Rngs) -> nnx.LayerNorm:
    return nnx.LayerNorm(a.width, epsilon=a.epsilon, rngs=rngs)


def _gelu(x: jax.Array) -> jax.Array:
    return jax.nn.gelu(x, approximate=False)


def vocabulary_of(head: str, num_classes: int, vocabulary: int | None) -> int:
    """The number of rows in the token embedding, from the arguments of `bert`."""
    if head == "masked" and vocabulary not in (None, num_classes):
        raise ValueError(
            f"head='masked' predicts the {vocabulary} tokens of the vocabulary, but the data have "
            f"{num_classes} classes: choose head='sequence' or 'tokens' to classify"
        )
    if vocabulary is None:
        return num_classes if head == "masked" else VOCABULARY
    return vocabulary


def bert(
    input_shape: tuple[int, ...],
    num_classes: int,
    *,
    head: Literal["masked", "sequence", "tokens", "span", "hidden"] = "masked",
    variant: Literal["bert", "distilbert"] = "bert",
    size: Literal["tiny", "base", "large"] = "tiny",
    width: int | None = None,
    depth: int | None = None,
    heads: int | None = None,
    mlp_width: int | None = None,
    vocabulary: int | None = None,
    token_types: int | None = None,
    epsilon: float = 1e-12,
    max_length: int | None = None,
    pad_token: int | None = 0,
    dropout: float = 0.0,
    remat: bool = False,
    scan: bool = False,
) -> Model:
    """A BERT or DistilBERT encoder: post-norm blocks, bidirectional attention, exact GELU.

    Weights start normal with deviation 0.02; `jaxdist.pretrained` reads published ones. With a
    `pad_token`, the layers of `Model.chain` pass a `stack.Masked` from the embedding to the last
    block.

    Args:
        input_shape: (T,) for token ids, or (T, 2) for each token's id and type. Types are 0 where
            they are not given, and are ignored by a model without `token_types`.
        num_classes: the outputs of the heads "masked", "sequence" and "tokens".
        head: what the model returns: "masked", logits over the vocabulary [B, T, num_classes];
            "sequence", class logits [B, num_classes]; "tokens", class logits [B, T, num_classes];
            "span", start and end logits for extractive question answering [B, T, 2]; "hidden", the
            last block's output [B, T, width].
        variant: "distilbert" has no token types, and ReLU in place of tanh in the pooler.
        size: preset for width, depth and heads: "tiny", "base" or "large".
        width: embedding dimension, a multiple of `heads`; None takes it from `size`.
        depth: number of blocks; None takes it from `size`.
        heads: attention heads per block; None takes it from `size`.
        mlp_width: hidden size of a block's MLP; None is four times the width.
        vocabulary: number of token ids; None is `num_classes` with the head "masked", else 30,522.
        token_types: number of token types (segments); None is 2 for "bert" and 0 for "distilbert".
        epsilon: added to the variance in each LayerNorm.
        max_length: the number of learned positions, at least T; None is T.
        pad_token: the id of padding, to which no token attends; None masks nothing.
        dropout: probability of dropping a value of the embedding, of a residual branch or of a
            classifier's input in training, in [0, 1). Attention weights are not dropped.
        remat: rematerialise each block's activations in the backward pass (gradient checkpointing).
        scan: scan over blocks with stacked parameters, so that only one block is compiled. This
            changes the parameter tree, the initial values and the dropout masks.

    Returns:
        The `Model`: x int32 `[B, *input_shape]` to what `head` says.

    Raises:
        ValueError: for a bad shape, an unknown choice, a number out of range, heads that do not
            divide the width, or T above `max_length`.

    Example:
        >>> model = bert((128,), 3, head="sequence", size="base", max_length=512, scan=True)
        >>> params, state = jax.eval_shape(model.init, jax.random.key(0))
        >>> f"{sum(leaf.size for leaf in jax.tree.leaves(params)):,}"
        '109,484,547'

    Reference: the BERT and DistilBERT models of transformers 5.27, whose logits it reproduces.
    """
    checks.check_sizes("input_shape", input_shape)
    if not input_shape or tuple(input_shape[1:]) not in ((), (2,)):
        raise ValueError(f"input_shape={input_shape} must be (T,), or (T, 2) with token types")
    stack.check_length(input_shape[0], max_length)
    checks.check_integer("num_classes", num_classes, 1)
    checks.check_fraction("dropout", dropout, "[0, 1)")
    architecture = Architecture.of(
        size,
        variant=variant,
        head=head,
        width=width,
        depth=depth,
        heads=heads,
        mlp_width=mlp_width,
        token_types=token_types,
        epsilon=epsilon,
        pad_token=pad_token,
    )
    rows = vocabulary_of(head, num_classes, vocabulary)
    checks.check_integer("vocabulary", rows, 2)
    if pad_token is not None:
        checks.check_integer("pad_token", pad_token, 0, rows - 1)
    sizes = rows, max_length or input_shape[0], num_classes
    return functional(
        lambda rngs: Bert(architecture, *sizes, rngs, dropout=dropout, remat=remat, scan=scan)
    )
