"""Few numbers, or one bit a number: top-k, random-k, and sign with scale."""

import dataclasses
import math
from typing import Any, ClassVar

import jax
import jax.numpy as jnp
import numpy as np
from jax import lax

from jaxdist import collectives, within
from jaxdist.checks import check_fraction, check_integer
from jaxdist.collectives import Axis
from jaxdist.compression import base
from jaxdist.compression.base import Compressor, Tree
from jaxdist.parts import Names, messages, parts_along, read
from jaxdist.trees import cut, join

_PLACES = np.arange(8, dtype=np.uint8)[:, None]


@dataclasses.dataclass(frozen=True, kw_only=True)
class TopK(Compressor):
    """top_k: of each leaf the k entries of the largest magnitude.

    C(v)_i = v_i if |v_i| is among the k largest of the leaf, else 0;  ties as in `lax.top_k`: the
    lowest index. ||v - C(v)||^2 <= (1 - k/d) ||v||^2.

    Where a worker is split over devices, each looks for the largest of its own part of a leaf, k
    over the number of parts or the fraction of it: the entries are others than on one device, and
    the bound is the same.

    Message: k float32 values and k int32 indices a leaf, 8 k bytes. The mean is an all-gather of
    the messages.

    Args:
        k: entries to keep of each leaf.
        fraction: the share of each leaf to keep, k = ceil(fraction size), in place of `k`; 0.01 if
            neither is given.

    Raises:
        ValueError: if both are given, `k` < 1 or `fraction` is not in (0, 1]; in `init`, if a leaf
            is smaller than `k` or has more than 2^31 - 1 elements.

    Example:
        >>> import jax.numpy as jnp
        >>> compressor, v = TopK(k=2), jnp.array([1.0, -3.0, 2.0])
        >>> compressor.decode(compressor.encode(v, (), 0)[0], v, 0).tolist()
        [0.0, -3.0, 2.0]

    Reference:
        Top-k with error feedback, from memory.
    """

    feedback: ClassVar[bool] = True

    k: int | None = None
    fraction: float | None = None

    def __post_init__(self):
        if self.k is not None and self.fraction is not None:
            raise ValueError(
                f"k={self.k}, fraction={self.fraction}: allowed is only one of them; the other None"
            )
        if self.k is not None:
            check_integer("k", self.k, 1)
        elif self.fraction is None:
            object.__setattr__(self, "fraction", 0.01)
        else:
            check_fraction("fraction", self.fraction)

    def init(self, params: Tree) -> Tree:
        for path, x in jax.tree_util.tree_leaves_with_path(params):
            base.check_size("top_k", size := math.prod(x.shape))
            if self.k is not None:
                leaf = jax.tree_util.keystr(path) or "params"
                note = f", the elements of the leaf {leaf}; or give fraction in its place"
                check_integer("k", self.k, 1, size, note)
        return ()

    def encode(self, tree: Tree, state: Tree, step: jax.Array) -> tuple[Tree, Tree]:
        del step

        def make(leaves, axes):
            values, indices = [], []
            for x in map(jnp.ravel, leaves):
                at = lax.top_k(jnp.abs(x), self._kept(x, axes))[1]
                values.append(x[at])
                indices.append(at)
            return {"values": join(values), "indices": join(indices)}

        return messages(make, tree), state

    def decode(self, message: Tree, like: Tree, step: jax.Array) -> Tree:
        del step

        def put(message, leaves, axes):
            kept = [self._kept(x, axes) for x in leaves]
            pieces = (cut(message[name], kept) for name in ("values", "indices"))
            return [
                jnp.zeros(x.size, values.dtype)
                .at[at]
                .set(values, unique_indices=True)
                .reshape(x.shape)
                for x, values, at in zip(leaves, *pieces, strict=True)
            ]

        return read(put, message, like)

    def _kept(self, x: Any, axes: Names = ()) -> int:
        """Of a leaf, or of a device's part of one that is split over some axes."""
        if self.k is not None:
            return math.ceil(self.k / parts_along(axes))
        assert self.fraction is not None
        return base.part(self.fraction, math.prod(x.shape))


@dataclasses.dataclass(frozen=True, kw_only=True)
class RandomK(Compressor):
    """random_k: a random share of all entries, the same ones on all workers.

    C(v)_i = v_i if i is in the set drawn from (seed, step), else 0

    The set has k = ceil(fraction d) of the d entries of all leaves: one at random from each of k
    equal stretches, which begin at a random entry and go round. All entries are as likely, and
    nothing is sorted. Values are not rescaled, since error feedback sends the others later.
    E ||v - C(v)||^2 = (1 - k/d) ||v||^2. Where a worker is split over devices, each draws of its
    own part.

    Message: k float32 values, 4 k bytes; every worker draws the indices itself. The mean is one
    all-reduce of the values.

    Args:
        fraction: the share of the entries to send.
        seed: what the sets are drawn from.

    Raises:
        ValueError: if `fraction` is not in (0, 1], or `seed` is no integer of at least 0; in
            `init`, if there are more than 2^31 - 1 elements.

    Example:
        >>> import jax.numpy as jnp
        >>> compressor, v = RandomK(fraction=0.25), jnp.ones(8)
        >>> compressor.decode(compressor.encode(v, (), 0)[0], v, 0).sum().item()
        2.0

    Reference:
        Random-k with shared randomness, from memory; the draw by stretches is this library's own.
    """

    feedback: ClassVar[bool] = True

    fraction: float = 0.01
    seed: int = 0

    def __post_init__(self):
        check_fraction("fraction", self.fraction)
        check_integer("seed", self.seed, 0)

    def init(self, params: Tree) -> Tree:
        base.check_size("random_k", base.size_of(params))
        return ()

    def encode(self, tree: Tree, state: Tree, step: jax.Array) -> tuple[Tree, Tree]:
        def make(leaves, axes, step):
            return base.flatten(leaves)[self._drawn(leaves, axes, step)]

        return messages(make, tree, step), state

    def decode(self, message: Tree, like: Tree, step: jax.Array) -> Tree:
        def put(message, leaves, axes, step):
            flat = jnp.zeros(base.size_of(leaves), message.dtype)
            drawn = self._drawn(leaves, axes, step)
            return base.unflatten(flat.at[drawn].set(message, unique_indices=True), leaves)

        return read(put, message, like, step)

    def mean(self, tree: Tree, state: Tree, axis: Axis, step: jax.Array) -> tuple[Tree, Tree, Tree]:
        message, state = self.encode(tree, state, step)
        total, num = collectives.sum(message, axis), collectives.size(axis)
        average = jax.tree.map(lambda x: x / num, total)
        return self.decode(average, tree, step), self.decode(message, tree, step), state

    def _drawn(self, like: Tree, axes: Names, step: jax.Array) -> jax.Array:
        size = base.size_of(like)
        kept = base.part(self.fraction, size)
        stretch = size // kept
        key = jax.random.fold_in(jax.random.key(self.seed), step)
        key = jax.random.fold_in(key, lax.axis_index(axes)) if axes else key
        first, within = jax.random.split(key)
        first = jax.random.randint(first, (), 0, size, jnp.uint32)
        within = jax.random.randint(within, (kept,), 0, stretch, jnp.uint32)
        return (first + jnp.arange(kept, dtype=jnp.uint32) * stretch + within) % size


@dataclasses.dataclass(frozen=True, kw_only=True)
class Sign(Compressor):
    """sign: one bit an entry, and one scale a leaf.

    C(v) = sign(v) ||v||_1 / d, with sign(0) = 1;  ||v - C(v)||^2 = ||v||_2^2 - ||v||_1^2 / d

    Message: the bits of all leaves, eight to a uint8, and a float32 a leaf: ceil(d / 8) + 4 leaves
    bytes, of what each device has if a worker is split over some. The mean is an all-gather of the
    messages.

    Example:
        >>> import jax.numpy as jnp
        >>> compressor, v = Sign(), jnp.array([1.0, -3.0, 0.0, 2.0])
        >>> compressor.decode(compressor.encode(v, (), 0)[0], v, 0).tolist()
        [1.5, -1.5, 1.5, 1.5]

    Reference:
        Read in code: the scaled sign of ErrorFeedbackSGD and BytePS's EFSignSGDCompressor.
    """

    feedback: ClassVar[bool] = True

    def encode(self, tree: Tree, state: Tree, step: jax.Array) -> tuple[Tree, Tree]:
        del step

        def make(leaves, axes):
            size = lambda x: float(max(x.size * parts_along(axes), 1))
            lengths = jnp.stack([jnp.abs(x).sum() / size(x) for x in leaves])
            bits = _packed(base.flatten(leaves) >= 0)
            return {"bits": bits, "scales": within.over_devices(lengths, axes)}

        return messages(make, tree), state

    def decode(self, message: Tree, like: Tree, step: jax.Array) -> Tree:
        del step

        def put(message, leaves, axes):
            positive = base.unflatten(_unpacked(message["bits"]), leaves)
            positive = jax.lax.optimization_barrier(positive)  # else XLA reshapes floats, not these
            scales = cut(message["scales"], [1] * len(leaves))
            pairs = zip(positive, scales, strict=True)
            return [jnp.where(x, scale[0], -scale[0]) for x, scale in pairs]

        return read(put, message, like)


def _packed(x: jax.Array) -> jax.Array:
    """Booleans as the bits of uint8: the first of each from the first eighth of `x`, and so on.

    `jnp.packbits` makes rows of eight, each of which takes 128 numbers on a TPU.
    """
    eighths = base.pad_last(x, 8).reshape(8, -1).astype(jnp.uint8)
    return (eighths << _PLACES).sum(0, dtype=jnp.uint8)


def _unpacked(bits: jax.Array) -> jax.Array:
    return ((bits[None] >> _PLACES) & 1).ravel() == 1
