"""Wide residual networks."""

from typing import Any

import jax
from flax import nnx

from jaxdist import checks
from jaxdist.models import layers
from jaxdist.models.functional import Model, functional
from jaxdist.models.isqrt_cov import check_pooling, pooling


class WideBlock(nnx.Module):
    """BatchNorm, ReLU, conv, BatchNorm, ReLU, dropout, conv, plus x or its projection."""

    def __init__(self, features_in, features, stride, dropout, rngs):
        self.norm1 = layers.batch_norm(features_in, rngs)
        self.conv1 = layers.conv(features_in, features, 3, rngs, stride=stride)
        self.norm2 = layers.batch_norm(features, rngs)
        self.dropout = layers.dropout(dropout, rngs)
        self.conv2 = layers.conv(features, features, 3, rngs)
        self.projection = (
            None
            if features_in == features and stride == 1
            else layers.conv(features_in, features, 1, rngs, stride=stride)
        )

    def __call__(self, x):
        return self.rest(self.activated(x), x)

    def activated(self, x):
        return jax.nn.relu(self.norm1(x))

    def rest(self, activated, x=None):
        """What follows the activated map; x itself counts in blocks without a projection only."""
        y = jax.nn.relu(self.norm2(self.conv1(activated)))
        y = self.conv2(self.dropout(y))
        return y + (x if self.projection is None else self.projection(activated))


class WideResNet(layers.Staged):
    """A convolution, 3 stages of pre-activated blocks, BatchNorm, ReLU, pooling, dense head."""

    def __init__(self, channels, num_classes, depth, width, dropout, isqrt_cov, rngs):
        self.stem = layers.conv(channels, 16, 3, rngs)
        self.depth = (depth - 4) // 6  # blocks of a stage
        blocks, features_in = [], 16
        for stage in range(3):
            for i in range(self.depth):
                features = 16 * width * 2**stage
                stride = 2 if stage and not i else 1
                blocks.append(WideBlock(features_in, features, stride, dropout, rngs))
                features_in = features
        self.blocks = nnx.List(blocks)
        self.norm = layers.batch_norm(features_in, rngs)
        self.pool, features = pooling(features_in, isqrt_cov, rngs)
        self.head = layers.head(features, num_classes, rngs)

    def chain(self):
        blocks: dict[str, Any] = {f"block_{i}": block for i, block in enumerate(self.blocks)}
        for i in self.depth, 2 * self.depth:  # these project, so all they need is the activated map
            block = self.blocks[i]
            blocks[f"block_{i}"] = layers.Stage(block.activated, block.rest)
        end = layers.Stage(lambda x: jax.nn.relu(self.norm(x)), lambda h: self.head(self.pool(h)))
        return {"stem": self.stem} | blocks | {"head": end}


def wide_resnet(
    input_shape: tuple[int, ...],
    num_classes: int,
    *,
    depth: int = 28,
    width: int = 10,
    dropout: float = 0.0,
    isqrt_cov: int | None = None,
) -> Model:
    """WRN-depth-width for small images, He normal; WRN-28-10 has 36,479,194 parameters on CIFAR-10.

    Args:
        input_shape: (height, width, channels) of one image.
        num_classes: number of classes, at least 2.
        depth: number of convolutions on the longest path, of the form 6 n + 4: 10, 16, 22, 28, 40.
        width: widening factor; the stages have 16, 32 and 64 times `width` channels.
        dropout: probability of dropping a value between a block's convolutions, in [0, 1).
        isqrt_cov: number of channels for iSQRT-COV covariance pooling (see `ISqrtCov`). None uses
            global average pooling.

    Returns:
        The `Model`: x [B, H, W, C] to logits [B, num_classes].

    Raises:
        ValueError: for a bad shape, fewer than 2 classes, a depth not of the form 6 n + 4, a size
            below 1, or a rate outside [0, 1).

    Example:
        >>> import jax
        >>> params, _ = jax.eval_shape(wide_resnet((32, 32, 3), 10).init, jax.random.key(0))
        >>> sum(leaf.size for leaf in jax.tree.leaves(params))
        36479194

    Reference: Zagoruyko, Komodakis, Wide residual networks, 2016, table 1 and figure 1(d).
    RECONSTRUCTED.
    """
    checks.check_image("input_shape", input_shape)
    checks.check_integer("num_classes", num_classes, 2)
    checks.check_integer("depth", depth, 10)
    if depth % 6 != 4:
        checks.reject("depth", depth, "those of the form 6 n + 4: 10, 16, 22, 28, 40, ...")
    checks.check_integer("width", width, 1)
    checks.check_fraction("dropout", dropout, "[0, 1)")
    check_pooling(isqrt_cov)
    return functional(
        lambda rngs: WideResNet(input_shape[2], num_classes, depth, width, dropout, isqrt_cov, rngs)
    )
