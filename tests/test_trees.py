"""What is made once."""

import jax
import jax.numpy as jnp

from jaxdist import Workers, trees


def test_once_leaves_shared_what_is_shared():
    doubled = lambda *both: trees.once(lambda a, b: (2 * a, 2 * b), *both)
    shared, own = Workers.create(2, devices=jax.devices()[:2]).spmd(doubled)(1.0, jnp.arange(2.0))
    assert (shared.tolist(), own.tolist()) == (2, [0, 2])


def test_once_is_a_branch_only_in_a_compiled_program():
    """Elsewhere the branch would be compiled anew at every call."""
    assert jax.grad(lambda x: trees.once(lambda x: x if x > 0 else -x, x))(-1.0) == -1
    compiled = jax.jit(lambda x: trees.once(jnp.sin, x)).lower(jnp.ones(2**16)).compile()
    assert " conditional(" in compiled.as_text()
