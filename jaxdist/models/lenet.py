"""Two small convolutional networks: LeNet-5 and the CNN of two convolutions."""

from typing import Literal

import jax
import jax.numpy as jnp

from jaxdist import checks
from jaxdist.models import layers
from jaxdist.models.functional import Model, functional
from jaxdist.names import lookup


class LeNet5(layers.Chain):
    """Two unpadded convolutions of 5 x 5, each pooled, then dense layers of 120 and 84 units."""

    def __init__(self, input_shape, num_classes, field, rngs):
        height, width, channels = input_shape
        self.field = field
        rows, columns = (((max(side, field) - 4) // 2 - 4) // 2 for side in (height, width))
        self.conv1 = layers.conv(channels, 6, 5, rngs, padding=0, bias=True)
        self.conv2 = layers.conv(6, 16, 5, rngs, padding=0, bias=True)
        self.dense1 = layers.dense(16 * rows * columns, 120, rngs)
        self.dense2 = layers.dense(120, 84, rngs)
        self.head = layers.head(84, num_classes, rngs)

    def chain(self):
        return {
            "conv1": lambda x: layers.max_pool(jax.nn.relu(self.conv1(self.padded(x)))),
            "conv2": lambda x: layers.max_pool(jax.nn.relu(self.conv2(x))),
            "dense1": lambda x: jax.nn.relu(self.dense1(layers.flatten(x))),
            "dense2": lambda x: jax.nn.relu(self.dense2(x)),
            "head": self.head,
        }

    def padded(self, x):
        missing = [max(self.field - side, 0) for side in x.shape[1:3]]
        return jnp.pad(x, [(0, 0), *((m // 2, m - m // 2) for m in missing), (0, 0)])


def lenet5(input_shape: tuple[int, ...], num_classes: int, *, field: int = 32) -> Model:
    """LeNet-5 in its usual modern form: ReLU and max-pooling, He normal initialisation.

    conv 5x5x6, pool 2, conv 5x5x16, pool 2, dense 120, dense 84, dense num_classes: 61,706
    parameters on 28x28x1 or 32x32x1 with 10 classes. As in the paper, smaller images are centred in
    a field of zeros (28x28 in 32x32).

    Args:
        input_shape: (height, width, channels) of one image.
        num_classes: number of classes, at least 2.
        field: side length in pixels to which smaller images are padded, centred; 16 suits 8x8
            digits.

    Returns:
        The `Model`: x [B, H, W, C] to logits [B, num_classes].

    Raises:
        ValueError: for a bad shape, fewer than 2 classes, or sides under 16 pixels in their field.

    Example:
        >>> import jax
        >>> params, _ = jax.eval_shape(lenet5((28, 28, 1), 10).init, jax.random.key(0))
        >>> sum(leaf.size for leaf in jax.tree.leaves(params))
        61706

    Reference: LeCun, Bottou, Bengio, Haffner, Gradient-based learning applied to document
    recognition, 1998. RECONSTRUCTED: C3 is fully connected, and S2, S4 and the last layer are
    today's.
    """
    checks.check_integer("field", field, 1)
    checks.check_image("input_shape", input_shape)
    if max(min(input_shape[:2]), field) < 16:
        checks.reject(
            "input_shape",
            input_shape,
            f"16 x 16 pixels and more, or centred in a field of 16 and more (field={field})",
        )
    checks.check_integer("num_classes", num_classes, 2)
    return functional(lambda rngs: LeNet5(input_shape, num_classes, field, rngs))


class CNN(layers.Staged):
    """Two padded convolutions of 3 x 3, each pooled, then one hidden dense layer."""

    def __init__(self, input_shape, num_classes, features, hidden, activation, pool, dropout, rngs):
        height, width, channels = input_shape
        self.activation, self.pool = activation, pool
        self.conv1 = layers.conv(channels, features[0], 3, rngs, bias=True)
        self.conv2 = layers.conv(features[0], features[1], 3, rngs, bias=True)
        self.dense = layers.dense((height // 4) * (width // 4) * features[1], hidden, rngs)
        self.dropout = layers.dropout(dropout, rngs)
        self.head = layers.head(hidden, num_classes, rngs)

    def chain(self):
        return {
            "conv1": layers.Stage(lambda x: self.activation(self.conv1(x)), self.pool),
            "conv2": layers.Stage(lambda x: self.activation(self.conv2(x)), self.pool),
            "dense": lambda x: self.dropout(self.activation(self.dense(layers.flatten(x)))),
            "head": self.head,
        }


def cnn(
    input_shape: tuple[int, ...],
    num_classes: int,
    *,
    features: tuple[int, int] = (32, 64),
    hidden: int = 128,
    activation: Literal["relu", "softplus"] = "relu",
    sharpness: float = 8.0,
    pooling: Literal["max", "mean"] = "max",
    dropout: float = 0.0,
) -> Model:
    """The two-convolution CNN of the usual MNIST examples, with He normal initialisation.

    conv 3x3x32, ReLU, pool 2, conv 3x3x64, ReLU, pool 2, dense 128, ReLU, dense num_classes; the
    convolutions are padded: 421,642 parameters on 28x28x1 with 10 classes.

    Args:
        input_shape: (height, width, channels) of one image, sides of at least 4 pixels.
        num_classes: number of classes, at least 2.
        features: channels of the first and of the second convolution.
        hidden: units of the dense hidden layer.
        activation: "relu", or "softplus", which is infinitely differentiable.
        sharpness: s in the softplus ln(1 + exp(s x)) / s, above 0; a large s approaches ReLU.
        pooling: "max" or "mean" pooling over 2 x 2 windows. Activation, sharpness and pooling do
            not change the parameters, so a network trained with smooth ones can be evaluated with
            ReLU.
        dropout: probability of dropping a unit of the hidden layer in training, in [0, 1).

    Returns:
        The `Model`: x [B, H, W, C] to logits [B, num_classes].

    Raises:
        ValueError: for a bad shape, sides under 4 pixels, fewer than 2 classes, a size below 1, an
            unknown name, a sharpness at or below 0, or for the ReLU, or a rate outside [0, 1).

    Example:
        >>> import jax, jax.numpy as jnp
        >>> model = cnn((8, 8, 1), 10, features=(4, 8), hidden=16)
        >>> params, state = model.init(jax.random.key(0))
        >>> model.apply(params, state, jnp.ones((2, 8, 8, 1)), train=True)[0].shape
        (2, 10)
    """
    checks.check_image("input_shape", input_shape, 4)
    checks.check_integer("num_classes", num_classes, 2)
    checks.check_sizes("features", features)
    if len(features) != 2:
        checks.reject("features", features, "two integers, one per convolution")
    checks.check_integer("hidden", hidden, 1)
    checks.check_above("sharpness", sharpness)
    checks.check_fraction("dropout", dropout, "[0, 1)")
    if activation == "relu":
        checks.check_unused(cnn, f"{activation=}", sharpness=sharpness)
    activations = {
        "relu": jax.nn.relu,
        "softplus": lambda x: jax.nn.softplus(sharpness * x) / sharpness,
    }
    of = lookup(activations, activation, "activation")
    pool = lookup({"max": layers.max_pool, "mean": layers.mean_pool}, pooling, "pooling")
    sizes = input_shape, num_classes, features, hidden
    return functional(lambda rngs: CNN(*sizes, of, pool, dropout, rngs))
