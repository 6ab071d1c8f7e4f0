"""Unrolled keys give the numbers of JAX's own, whatever it is set to."""

import jax
import jax.numpy as jnp
import numpy as np
import pytest

from jaxdist.flatness.threefry import FEWEST, unrolled

SHAPE = (3, FEWEST // 2 + 1)


def same(draw, key):
    np.testing.assert_array_equal(jax.jit(lambda key: draw(unrolled(key)))(key), draw(key))


@pytest.mark.parametrize("dtype", [jnp.uint16, jnp.uint32])
@pytest.mark.parametrize("partitionable", [True, False])
def test_bits(dtype, partitionable):
    with jax.threefry_partitionable(partitionable):
        keys = jax.random.split(jax.random.key(0))
        same(jax.vmap(lambda key: jax.random.bits(key, SHAPE, dtype)), keys)


@pytest.mark.parametrize(
    "make", [jax.random.key, jax.random.PRNGKey, lambda seed: jax.random.key(seed, impl="rbg")]
)
def test_normal_numbers_of_any_key(make):
    same(lambda key: jax.random.normal(key, SHAPE), make(7))


def test_there_is_no_loop():
    draw = jax.jit(lambda key: jax.random.normal(unrolled(key), SHAPE))
    assert "stablehlo.while" not in draw.lower(jax.random.key(0)).as_text()
