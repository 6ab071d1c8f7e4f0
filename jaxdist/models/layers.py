"""Layers that several networks share, with the initialisations and constants of the field."""

import abc
import dataclasses
import math
from collections.abc import Callable
from typing import Any

import jax
import jax.numpy as jnp
from flax import nnx
from jax import lax
from jax.sharding import PartitionSpec

from jaxdist.models.convolution import convolve
from jaxdist.trees import once


class Chain(nnx.Module):
    """A network that is its layers one after the other."""

    @abc.abstractmethod
    def chain(self) -> dict[str, Callable[[jax.Array], jax.Array]]:
        """The layers by name, in their order, each a function of the output of the one before."""

    def __call__(self, x: jax.Array) -> jax.Array:
        """All layers."""
        for layer in self.chain().values():
            x = layer(x)
        return x


@dataclasses.dataclass(frozen=True)
class Stage:
    """A layer of a `Staged` network with a feature map inside: `after(map(x))`.

    Attributes:
        map: gives the feature map, `[B, h, w, C]` after the ReLU and before any pooling.
        after: what the layer makes of it; None for a layer that ends there.
    """

    map: Callable[[jax.Array], jax.Array]
    after: Callable[[jax.Array], jax.Array] | None = None

    def __call__(self, x: jax.Array) -> jax.Array:
        """The whole layer."""
        return self.finish(self.map(x))

    def finish(self, h: jax.Array) -> jax.Array:
        """What the layer gives for a feature map."""
        return h if self.after is None else self.after(h)


class Staged(Chain):
    """A network for images: some layers of its chain are a `Stage`."""

    def maps(self, x: jax.Array) -> tuple[jax.Array, ...]:
        """The feature maps, from the shallowest to the deepest."""
        layers, last = self._deepest()
        found = []
        for layer in layers[:last]:
            if isinstance(layer, Stage):
                found.append(layer.map(x))
                x = layer.finish(found[-1])
            else:
                x = layer(x)
        return *found, layers[last].map(x)

    def finish(self, h: jax.Array) -> jax.Array:
        """What the network gives for the deepest feature map."""
        layers, last = self._deepest()
        h = layers[last].finish(h)
        for layer in layers[last + 1 :]:
            h = layer(h)
        return h

    def _deepest(self) -> tuple[list[Any], int]:
        """The layers, and the place of the last `Stage` among them."""
        layers = list(self.chain().values())
        return layers, max(i for i, layer in enumerate(layers) if isinstance(layer, Stage))


def conv(
    features_in: int,
    features_out: int,
    size: int,
    rngs: nnx.Rngs,
    *,
    stride: int = 1,
    padding: int | None = None,
    bias: bool = False,
) -> nnx.Conv:
    """A square convolution, He normal, padded by `size // 2` by default."""
    return nnx.Conv(
        features_in,
        features_out,
        (size, size),
        strides=stride,
        padding=size // 2 if padding is None else padding,
        use_bias=bias,
        conv_general_dilated=convolve,
        kernel_init=nnx.initializers.zeros,
        kernel_metadata={"deviation": math.sqrt(2 / (size * size * features_in))},
        rngs=rngs,
    )


def dense(
    features_in: int,
    features_out: int,
    rngs: nnx.Rngs,
    *,
    deviation: float | None = None,
    bias: bool = True,
) -> nnx.Linear:
    """A dense layer, He normal unless given the standard deviation of its weights."""
    return nnx.Linear(
        features_in,
        features_out,
        use_bias=bias,
        kernel_init=nnx.initializers.zeros,
        kernel_metadata={"deviation": deviation or math.sqrt(2 / features_in)},
        rngs=rngs,
    )


def head(features_in: int, num_classes: int, rngs: nnx.Rngs, *, bias: bool = True) -> nnx.Linear:
    """The dense layer before the softmax, LeCun normal: its inputs' scale is its outputs' scale."""
    return dense(features_in, num_classes, rngs, deviation=math.sqrt(1 / features_in), bias=bias)


def embedding(num: int, features: int, rngs: nnx.Rngs, *, deviation: float) -> nnx.Embed:
    """A table of `num` normal vectors."""
    return nnx.Embed(
        num,
        features,
        embedding_init=nnx.initializers.zeros,
        embedding_metadata={"deviation": deviation},
        rngs=rngs,
    )


def batch_norm(features: int, rngs: nnx.Rngs) -> nnx.BatchNorm:
    """BatchNorm whose running statistics keep 0.9 of themselves per step; epsilon 1e-5."""
    return nnx.BatchNorm(features, momentum=0.9, epsilon=1e-5, rngs=rngs)


def dropout(rate: float, rngs: nnx.Rngs) -> nnx.Dropout:
    """Dropout that holds no random stream where its rate is 0, so that no key is asked for."""
    return nnx.Dropout(rate, rngs=rngs if rate else None)


@jax.custom_jvp
def max_pool(x: jax.Array) -> jax.Array:
    """The maximum over windows of 2 x 2 that do not overlap; an odd last row or column is dropped.

    The gradient goes to the first of a window's maxima, as that of `nnx.max_pool` does; theirs
    takes several times longer on CPU.

    Args:
        x: images [B, H, W, C].

    Returns:
        [B, H // 2, W // 2, C].
    """
    a, b, c, d = _corners(_windows(x))
    return jnp.maximum(jnp.maximum(a, b), jnp.maximum(c, d))


@max_pool.defjvp
def _max_pool_jvp(primals, tangents):
    (x,), (dx,) = primals, tangents
    # XLA's CPU compiler would find them anew for each pixel, which is cheap only in whole vectors.
    y, first = once(_maxima, x) if x.shape[-1] % 8 else _maxima(x)
    here = first[:, :, None, :, None] == jnp.arange(4).reshape(1, 1, 2, 1, 2, 1)
    return y, jnp.where(here, _windows(dx), 0).sum((2, 4))


def _maxima(x):
    """Of each window the maximum, and the first corner that has it."""
    y = max_pool(x)
    a, b, c, _ = _corners(_windows(x))
    return y, jnp.where(a == y, 0, jnp.where(b == y, 1, jnp.where(c == y, 2, 3)))


def mean_pool(x: jax.Array) -> jax.Array:
    """The mean over windows of 2 x 2 that do not overlap, `[B, H // 2, W // 2, C]`."""
    return _windows(x).mean((2, 4))


def _windows(x):
    """[B, H // 2, 2, W // 2, 2, C]."""
    batch, height, width, channels = x.shape
    height, width = height // 2, width // 2
    return x[:, : 2 * height, : 2 * width].reshape(batch, height, 2, width, 2, channels)


def _corners(windows):
    return [windows[:, :, i, :, j] for i in (0, 1) for j in (0, 1)]


def split_examples(x: jax.Array) -> jax.Array:
    """Says that each of a worker's devices, along the axis "fsdp", has a part of the examples.

    Parameters that are split over the same devices then travel, layer by layer. Without a word XLA
    may split the features in their place, and send the activations several times in each.

    Args:
        x: [B, ...]; as it is where B does not divide, or a worker has one device.
    """
    if _axis_for("fsdp", len(x)) is None:
        return x
    return lax.with_sharding_constraint(x, PartitionSpec("fsdp"))


def look_up(embed: nnx.Embed, ids: jax.Array) -> jax.Array:
    """`embed(ids)`, also where a worker has both the axes "fsdp" and "tensor".

    With both, inside `shard_map`, XLA's partitioner (JAX 0.10) aborts the process on a gather from
    a table that is split. A product with one-hot rows gives the same numbers without a gather.
    """
    if not _has_both_axes():
        return embed(ids)
    table = embed.embedding[...].astype(embed.dtype)
    ids = ids.astype(jnp.int32)
    rows = jax.nn.one_hot(jnp.where(ids < 0, ids + len(table), ids), len(table), dtype=table.dtype)
    found = jnp.dot(rows, table, precision=lax.Precision.HIGHEST)
    is_known = (-len(table) <= ids) & (ids < len(table))
    return jnp.where(is_known[..., None], found, jnp.nan)  # as `jnp.take` treats the others


def split_logits(x: jax.Array) -> jax.Array:
    """`split_examples` of logits `[B, T, K]`; with "fsdp" and "tensor", positions are split too.

    The classes then stay whole, because a loss gathers along them; see `look_up`.
    """
    if not _has_both_axes():
        return split_examples(x)
    spec = PartitionSpec(_axis_for("fsdp", len(x)), _axis_for("tensor", x.shape[1]))
    return lax.with_sharding_constraint(x, spec)


def _has_both_axes() -> bool:
    return _devices_along("fsdp") > 1 and _devices_along("tensor") > 1


def _axis_for(name: str, length: int) -> str | None:
    """The name of a mesh axis, if it has several devices and they divide the length."""
    size = _devices_along(name)
    return name if size > 1 and length % size == 0 else None


def _devices_along(name: str) -> int:
    """The size of a mesh axis that the compiler partitions over; 1 without it."""
    mesh = jax.sharding.get_abstract_mesh()
    return 1 if name in mesh.manual_axes else mesh.shape.get(name, 1)


def flatten(x: jax.Array) -> jax.Array:
    """[B, ...] as [B, features]."""
    return x.reshape(len(x), -1)
