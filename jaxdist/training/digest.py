"""A checksum of each array of a state, computed on its devices and the same in every layout."""

import functools
from typing import Any

import jax
import jax.numpy as jnp

from jaxdist.training.run import Run
from jaxdist.training.state import TrainState, abstract


def digest(state: TrainState) -> list[int]:
    """For each leaf the sum of its bit patterns modulo 2^32."""
    return _program(state.step.sharding)(state).tolist()


def programs(run: Run) -> dict[str, jax.stages.Lowered]:
    """The program that a save and a restore execute, lowered without any data."""
    state = abstract(run)
    return {"digest": _program(state.step.sharding).lower(state)}


@functools.cache
def _program(sharding: jax.sharding.Sharding) -> jax.stages.Wrapped:
    options = None
    device: Any = next(iter(sharding.device_set))
    if device.platform == "cpu":
        # This pass keeps the bitcast out of the sum, which takes a copy of the whole state.
        options = {"xla_disable_hlo_passes": "tree_reduction_rewriter"}
    return jax.jit(_bit_sums, out_shardings=sharding, compiler_options=options)


def _bit_sums(tree: Any) -> jax.Array:
    def one(x: jax.Array) -> jax.Array:
        if jnp.issubdtype(x.dtype, jax.dtypes.prng_key):
            x = jax.random.key_data(x)
        x = x.astype(jnp.uint8) if x.dtype == bool else x
        bits = jax.lax.bitcast_convert_type(x, f"uint{8 * x.dtype.itemsize}")
        return bits.astype(jnp.uint32).sum(dtype=jnp.uint32)

    return jnp.stack([one(x) for x in jax.tree.leaves(tree)])
