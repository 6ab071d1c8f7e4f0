"""A small U-Net, which gives a class to each pixel."""

import jax
import jax.numpy as jnp
from flax import nnx

from jaxdist import checks
from jaxdist.models import layers
from jaxdist.models.functional import Model, functional


class UNet(nnx.Module):
    """Three convolutions on the way down, two on the way up, which see those from before again."""

    def __init__(self, channels, num_classes, width, rngs):
        conv = lambda a, b: layers.conv(a, b, 3, rngs, bias=True)
        self.down1, self.down2 = conv(channels, width), conv(width, 2 * width)
        self.middle = conv(2 * width, 2 * width)
        self.up2, self.up1 = conv(4 * width, 2 * width), conv(3 * width, width)
        self.head = layers.conv(width, num_classes, 1, rngs, bias=True)

    def __call__(self, x):
        wide = jax.nn.relu(self.down1(x))
        half = jax.nn.relu(self.down2(layers.max_pool(wide)))
        y = jax.nn.relu(self.middle(layers.max_pool(half)))
        y = jax.nn.relu(self.up2(_joined(y, half)))
        return self.head(jax.nn.relu(self.up1(_joined(y, wide))))


def _joined(y, x):
    """Twice as large, beside what there was at that size."""
    return jnp.concatenate([y.repeat(2, 1).repeat(2, 2), x], -1)


def unet(input_shape: tuple[int, ...], num_classes: int, *, width: int = 12) -> Model:
    """A U-Net with three resolutions and He normal initialisation, for semantic segmentation.

    conv w, pool, conv 2w, pool, conv 2w, up, conv 2w, up, conv w, all 3 x 3 with ReLU, then 1 x 1.
    On the way up each convolution sees the map of that size from the way down, too.

    Args:
        input_shape: (height, width, channels) of one image, both sides multiples of 4.
        num_classes: number of classes, at least 2.
        width: channels at full resolution, w.

    Returns:
        The `Model`: x [B, H, W, C] to logits [B, H, W, num_classes].

    Raises:
        ValueError: for a bad shape, fewer than 2 classes, or a width below 1.

    Example:
        >>> import jax
        >>> model = unet((8, 12, 1), 3, width=2)
        >>> params, state = jax.eval_shape(model.init, jax.random.key(0))
        >>> x = jax.ShapeDtypeStruct((5, 8, 12, 1), "float32")
        >>> jax.eval_shape(lambda p, x: model.apply(p, {}, x, False)[0], params, x).shape
        (5, 8, 12, 3)

    Reference: Ronneberger, Fischer, Brox 2015 (arXiv 1505.04597), much reduced. RECONSTRUCTED.
    """
    checks.check_image("input_shape", input_shape, 4)
    if input_shape[0] % 4 or input_shape[1] % 4:
        checks.reject("input_shape", input_shape, "heights and widths that 4 divides")
    checks.check_integer("num_classes", num_classes, 2)
    checks.check_integer("width", width, 1)
    return functional(lambda rngs: UNet(input_shape[2], num_classes, width, rngs))
