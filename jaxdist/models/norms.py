"""NNX's normalisation layers, rearranged so that their gradients are faster on a CPU."""

from typing import Any

import jax
import jax.numpy as jnp
from flax import nnx
from jax import lax

from jaxdist.models.kernel import device
from jaxdist.trees import wide


class BatchNorm(nnx.BatchNorm):
    """BatchNorm over the last axis, computed in training as `a x + b` with a and b per channel.

    The gradient of `(x - mean) a + bias` needs a third reduction and two more arrays like x.
    """

    def __init__(self, features: int, rngs: nnx.Rngs):
        super().__init__(features, momentum=0.9, epsilon=1e-5, rngs=rngs)

    def __call__(self, x: jax.Array, use_running_average: bool | None = None, **given: Any) -> Any:
        """Normalises x; in training it also updates the running statistics."""
        is_plain = use_running_average is None and not given and device().platform == "cpu"
        if self.use_running_average or not is_plain:
            return super().__call__(x, use_running_average, **given)
        assert self.scale is not None
        assert self.bias is not None
        scale, bias, axes = self.scale[...], self.bias[...], tuple(range(x.ndim - 1))
        dtype, x = self.dtype or jnp.result_type(x, scale, self.mean[...]), wide(x)
        mean = x.mean(axes)
        variance = jnp.maximum(0, jnp.square(x).mean(axes) - jnp.square(mean))
        for running, new in ((self.mean, mean), (self.var, variance)):
            running[...] = self.momentum * running[...] + (1 - self.momentum) * new
        a = lax.rsqrt(variance + self.epsilon) * scale
        b = bias - mean * a
        return (x * jnp.expand_dims(a, axes) + jnp.expand_dims(b, axes)).astype(dtype)


class LayerNorm(nnx.LayerNorm):
    """LayerNorm that drops a batch axis of length 1, with which XLA's CPU reductions are slow."""

    def __call__(self, x: jax.Array, *, mask: jax.Array | None = None) -> Any:
        """Normalises x over its last axis."""
        if x.ndim == 3 and len(x) == 1 and mask is None and device().platform == "cpu":
            return super().__call__(x[0])[None]
        return super().__call__(x, mask=mask)
