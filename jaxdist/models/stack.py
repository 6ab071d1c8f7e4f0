"""What Transformers share: a stack of equal blocks, the masks it carries, and a decoder's ends."""

import abc
import functools
from collections.abc import Callable
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
from flax import nnx

from jaxdist import checks
from jaxdist.models import layers
from jaxdist.models.kv_cache import Cache, CachedAttention, KeysValues, Step
from jaxdist.models.scanned import Scanned, rematerialized

DEVIATION = 0.02
"""The standard deviation of initial weights."""

_COLUMNS = ("qkv_by_head", "query", "key", "value", "gate", "up", "head")
_ROWS = ("out/kernel", "down/kernel", "embed/embedding")


class Masked(NamedTuple):
    """What passes between the layers of `chain()` when attention depends on the tokens.

    The last block returns a plain array. To perturb a layer's output `h`, pass on
    `h._replace(values=h.values + noise)`.

    Attributes:
        values: the hidden states `[B, T, E]`.
        mask: `[B, T]`: each token's document in a decoder; in an encoder, False at padding.
    """

    values: jax.Array
    mask: jax.Array


Hidden = jax.Array | Masked


class Block(nnx.Module):
    """A block that passes its input's mask on to the next one."""

    @abc.abstractmethod
    def transform(self, x: jax.Array, mask: jax.Array | None) -> jax.Array:
        """The next hidden states `[B, T, E]`."""

    def __call__(self, h: Hidden) -> Hidden:
        """`transform`, with the mask if there is one."""
        x, mask = h if isinstance(h, Masked) else (h, None)
        x = layers.split_examples(self.transform(layers.split_examples(x), mask))
        return x if mask is None else Masked(x, mask)


class Stack(layers.Chain):
    """An embedding, equal blocks and a head."""

    embed: nnx.Embed

    def stack(self, block: Callable[[], Block], depth: int, *, remat: bool, scan: bool) -> None:
        """Creates the blocks."""
        self.remat = remat
        self.blocks: nnx.Module = (
            Scanned([block()] * depth, remat=remat)
            if scan
            else nnx.List([block() for _ in range(depth)])
        )

    @abc.abstractmethod
    def embedded(self, tokens: jax.Array) -> Hidden:
        """The input of the first block."""

    @abc.abstractmethod
    def logits(self, x: jax.Array) -> jax.Array:
        """The model's output, from the output of the last block."""

    def chain(self) -> dict[str, Callable[[Any], Any]]:
        """The layers "embed", "block_0", ... (or "blocks", if they are scanned) and "head"."""
        blocks: dict[str, Any] = {"blocks": self.blocks}
        if isinstance(self.blocks, nnx.List):
            of = lambda block: functools.partial(rematerialized, block) if self.remat else block
            blocks = {f"block_{i}": of(block) for i, block in enumerate(self.blocks)}
        name, last = blocks.popitem()
        blocks[name] = lambda h: last(h).values if isinstance(h, Masked) else last(h)
        return {"embed": self.embedded} | blocks | {"head": self.logits}

    @staticmethod
    def tensor_axis(path: str) -> int | None:
        """The axis along which tensor parallelism shards a leaf.

        Attention and the MLP shard the columns of their first matrices and the rows of their last,
        so that each needs one all-reduce of activations.

        Reference: Shoeybi et al., Megatron-LM, 2019, section 3. RECONSTRUCTED.
        """
        layer = path.rpartition("/")[0].rpartition("/")[2]
        return -1 if layer in _COLUMNS else -2 if path.endswith(_ROWS) else None


class Decoder(Stack):
    """A stack that predicts the next token; without a `head`, by the embedding's transpose."""

    positions: nnx.Embed | None
    dropout: nnx.Dropout
    norm: nnx.LayerNorm | nnx.RMSNorm
    head: nnx.Linear | None
    end_token: int | None

    def embedded(self, tokens: jax.Array) -> Hidden:
        """The embeddings, with each token's document if there is an end token."""
        x = layers.look_up(self.embed, tokens)
        if self.positions is not None:
            x = x + position_rows(self.positions, tokens)
        x, documents = self.dropout(layers.split_examples(x)), self.documents(tokens)
        return x if documents is None else Masked(x, documents)

    def documents(self, tokens: jax.Array) -> jax.Array | None:
        """The number of each token's document, `[B, T]`; None without an end token."""
        if self.end_token is None:
            return None
        ends = (tokens == self.end_token).astype(jnp.int32)
        return jnp.cumsum(ends, axis=1) - ends

    def __call__(self, x: jax.Array | Step) -> Any:
        """The logits of tokens `[B, T]`, or `decode` of a `Step`."""
        return self.decode(x) if isinstance(x, Step) else super().__call__(x)

    def decode(self, step: Step) -> tuple[jax.Array, Cache]:
        """The logits `[B, V]` at the step's position, and the cache up to that position."""
        tokens, position, cache = step
        documents = self.documents(tokens)
        places = jnp.arange(tokens.shape[1]) if cache is None else jnp.reshape(position, 1)
        x = layers.look_up(self.embed, tokens[:, places])
        if self.positions is not None:
            x = x + layers.look_up(self.positions, places)[None]

        def through(block: Any, x: jax.Array, own: KeysValues | None) -> tuple[jax.Array, Any]:
            attention = CachedAttention(own, position)
            x = block.transform(x, documents, attention)
            return x, attention.cache

        if isinstance(self.blocks, Scanned):
            x, updated = self.blocks.scan(through, x, cache)
        else:
            assert isinstance(self.blocks, nnx.List)
            earlier: Any = cache or [None] * len(self.blocks)
            updated = []
            for block, own in zip(self.blocks, earlier, strict=True):
                x, own = through(block, x, own)
                updated.append(own)
        return self.logits(x[:, position, None] if cache is None else x)[:, 0], updated

    def logits(self, x: jax.Array) -> jax.Array:
        """`[B, T, V]`."""
        x = self.norm(layers.split_examples(x))
        x = self.embed.attend(x) if self.head is None else self.head(x)
        return layers.split_logits(x)

    def hidden(self, x: jax.Array) -> tuple[jax.Array, jax.Array]:
        """The final hidden states h `[B, T, E]` and the head `[V, E]`: logits are `h @ head.T`.

        The head keeps the type of the parameters, and h has the type that the layers compute in.
        """
        for layer in list(self.chain().values())[:-1]:
            x = layer(x)
        head = self.embed.embedding[...] if self.head is None else self.head.kernel[...].T
        return self.norm(layers.split_examples(x)), head


def position_rows(positions: nnx.Embed, tokens: jax.Array) -> jax.Array:
    """The learned positions `[1, T, E]` of tokens `[B, T]`."""
    length, longest = tokens.shape[1], positions.num_embeddings
    if length > longest:
        checks.reject(
            "x.shape",
            tokens.shape,
            f"(B, T) with T at most {longest}, the number of learned positions",
        )
    return layers.look_up(positions, jnp.arange(length))[None]


def check_length(length: int, max_length: int | None) -> None:
    """Raises a ValueError if examples are longer than the model's longest sequence."""
    if max_length is not None:
        checks.check_integer("max_length", max_length, 1)
        if length > max_length:
            raise ValueError(
                f"examples of {length} tokens are longer than the model's max_length="
                f"{max_length}: use a length of at most {max_length}"
            )


def check_decoder(
    input_shape: tuple[int, ...], vocabulary: int, max_length: int | None, end_token: int | None
) -> None:
    """Raises a ValueError for a bad value of an argument that all decoders take."""
    checks.check_sizes("input_shape", input_shape)
    if len(input_shape) != 1:
        checks.reject("input_shape", input_shape, "(T,), the number of tokens in an example")
    checks.check_integer("num_classes", vocabulary, 2)
    check_length(input_shape[0], max_length)
    if end_token is not None:
        checks.check_integer("end_token", end_token, 0, vocabulary - 1)
