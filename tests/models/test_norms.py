"""Our normalisation layers against NNX's."""

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from flax import nnx

from jaxdist.models import layers, norms, precision
from tests.models.test_convolution import close

PAIRS = {
    "batch": (norms.BatchNorm, layers.batch_norm),
    "layer": (
        lambda n, rngs: norms.LayerNorm(n, rngs=rngs),
        lambda n, rngs: nnx.LayerNorm(n, rngs=rngs),
    ),
}


def results(make, dtype):
    """The output in training, its gradients, the new state, and then the output in evaluation."""
    layer = nnx.eval_shape(lambda: make(3, nnx.Rngs(0)))
    if dtype is not None:
        precision.compute_in(layer, dtype)
    graph, state = nnx.split(layer)
    draw = lambda shape: np.random.default_rng(shape).uniform(0.5, 2, shape).astype(np.float32)

    def run(state, x):
        layer = nnx.merge(graph, state, copy=True)
        y = layer(x)
        layer.eval()
        return y, (nnx.state(layer), layer(x))

    def everything(state, x):
        y, transpose, after = jax.vjp(run, state, x, has_aux=True)
        return jax.tree.leaves((y, transpose(jnp.cos(7 * x).astype(y.dtype)), after))

    state = jax.tree.map(lambda x: draw(x.shape), state)
    return jax.jit(everything)(state, draw((1, 6, 3)).astype(dtype or np.float32))


@pytest.mark.parametrize(
    ("name", "dtype"), [("batch", None), ("batch", jnp.bfloat16), ("layer", None)]
)
def test_values_gradients_and_statistics(name, dtype):
    ours, theirs = (results(make, dtype) for make in PAIRS[name])
    assert [x.dtype for x in ours] == [x.dtype for x in theirs]
    close(ours, theirs, 1e-5 if dtype is None else 0.02)
