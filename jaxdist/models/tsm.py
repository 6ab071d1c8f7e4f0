"""A network for clips, in which each frame sees those beside it (TSM)."""

from typing import Literal

import jax
import jax.numpy as jnp
from flax import nnx

from jaxdist import checks
from jaxdist.models import layers
from jaxdist.models.functional import Model, functional


def temporal_shift(x: jax.Array, *, fold: int = 8, causal: bool = False) -> jax.Array:
    """Moves some channels of each frame to the frames beside it.

        y_t = (x_{t+1}[:n], x_{t-1}[n:2n], x_t[2n:]),  n = C // fold

    with zeros beyond the first and the last frame. A convolution of single frames that follows sees
    three of them, for no parameter and no multiplication more.

    Args:
        x: clips, `[B, T, H, W, C]`.
        fold: the part of the channels that goes each way is 1 / fold.
        causal: y_t = (x_{t-1}[:n], x_t[n:]), for clips whose next frame is not there yet.

    Raises:
        ValueError: if x are no clips, or `fold` is not from 2 to C.

    Example:
        >>> x = jnp.arange(1, 25).reshape(1, 3, 1, 1, 8)
        >>> temporal_shift(x)[0, :, 0, 0, :3].tolist()
        [[9, 0, 3], [17, 2, 11], [0, 10, 19]]

    Reference: Lin, Gan, Han, TSM: Temporal shift module for efficient video understanding, 2019.
    READ in the authors' source code.
    """
    if x.ndim != 5:
        checks.reject("x.shape", list(x.shape), "clips [B, T, H, W, C]")
    checks.check_integer("fold", fold, 2, x.shape[-1], ", the channels")
    n = x.shape[-1] // fold
    padded = jnp.pad(x, [(0, 0), (1, 1), (0, 0), (0, 0), (0, 0)])
    last, coming = padded[:, :-2], padded[:, 2:]
    if causal:
        return jnp.concatenate([last[..., :n], x[..., n:]], -1)
    return jnp.concatenate([coming[..., :n], last[..., n : 2 * n], x[..., 2 * n :]], -1)


class ShiftedBlock(nnx.Module):
    """relu(x + body(x) / 2), with the channels shifted for the body alone."""

    def __init__(self, width, shift, rngs):
        self.shift = shift
        self.conv1 = layers.conv(width, width, 3, rngs, bias=True)
        self.conv2 = layers.conv(width, width, 3, rngs, bias=True)

    def __call__(self, x):
        y = self.conv2(jax.nn.relu(self.conv1(self.shift(x))))
        return jax.nn.relu(x + y / 2)


class TSM(layers.Chain):
    """A convolution, shifted blocks, a wider convolution, and the mean over all frames."""

    def __init__(self, channels, num_classes, width, blocks, shift, rngs):
        self.stem = layers.conv(channels, width, 3, rngs, bias=True)
        self.blocks = nnx.List([ShiftedBlock(width, shift, rngs) for _ in range(blocks)])
        self.wide = layers.conv(width, 2 * width, 1, rngs, bias=True)
        self.head = layers.head(2 * width, num_classes, rngs)

    def chain(self):
        return {
            "stem": lambda x: jax.vmap(layers.max_pool)(jax.nn.relu(self.stem(x))),
            **{f"block_{i}": block for i, block in enumerate(self.blocks)},
            "wide": lambda x: jax.nn.relu(self.wide(x)).mean((1, 2, 3)),
            "head": self.head,
        }


def tsm(
    input_shape: tuple[int, ...],
    num_classes: int,
    *,
    width: int = 16,
    blocks: int = 3,
    shift: Literal["both", "past", "none"] = "both",
    fold: int = 8,
) -> Model:
    """A small residual video network with a temporal shift module (TSM) in each block.

    conv 3x3, ReLU, pool 2, then blocks relu(x + conv(relu(conv(shift(x)))) / 2), conv 1x1 to twice
    the width, ReLU, and the mean over positions and frames before the dense layer: the logits are
    the mean of those of the frames. He normal initialisation.

    Args:
        input_shape: (frames, height, width, channels) of one clip, sides of at least 2 pixels.
        num_classes: number of classes, at least 2.
        width: channels of the blocks.
        blocks: number of residual blocks.
        shift: "both" gives each frame features of the previous and the next frame, "past" only of
            the previous one. "none" processes frames independently, ignoring their order.
        fold: 1 / fold of the channels is shifted in each direction.

    Returns:
        The `Model`: x [B, T, H, W, C] to logits [B, num_classes].

    Raises:
        ValueError: for a bad shape, fewer than 2 classes, a size below 1, an unknown shift, or a
            `fold` that is not from 2 to the width, or without a shift.

    Example:
        >>> model = tsm((8, 20, 20, 1), 8)
        >>> params, state = jax.eval_shape(model.init, jax.random.key(0))
        >>> x = jax.ShapeDtypeStruct((5, 8, 20, 20, 1), "float32")
        >>> jax.eval_shape(lambda p, x: model.apply(p, {}, x, False)[0], params, x).shape
        (5, 8)

    Reference: as `temporal_shift`, where the shift stands in a ResNet-50; this network is ours.
    """
    checks.check_sizes("input_shape", input_shape)
    if len(input_shape) != 4 or min(input_shape[1:3]) < 2:
        allowed = "(frames, height, width, channels) with height and width from 2"
        checks.reject("input_shape", input_shape, allowed)
    checks.check_integer("num_classes", num_classes, 2)
    checks.check_integer("width", width, 1)
    checks.check_integer("blocks", blocks, 1)
    checks.check_choice("shift", shift, ("both", "past", "none"))
    if shift == "none":
        checks.check_unused(tsm, f"{shift=}", fold=fold)
        moved = lambda x: x
    else:
        checks.check_integer("fold", fold, 2, width, ", the width")
        moved = lambda x: temporal_shift(x, fold=fold, causal=shift == "past")
    sizes = input_shape[3], num_classes, width, blocks
    return functional(lambda rngs: TSM(*sizes, moved, rngs))
