"""Pruning against numpy, and what rules do to what is pruned."""

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

from jaxdist import rules
from jaxdist.pruning import keep, magnitude_masks, sparsity

RNG = np.random.default_rng(0)
PARAMS = {
    "a": {"kernel": jnp.asarray(RNG.normal(size=(4, 5)), jnp.float32), "bias": jnp.zeros(5)},
    "b": {"kernel": jnp.asarray(RNG.normal(size=(5, 3)), jnp.float32), "bias": jnp.ones(3)},
}


def test_the_smallest_go():
    """1 and 0.5 of 3, 1, 2, 5 and 0.5; biases stay; of equals the first."""
    masks = magnitude_masks([np.array([[3.0, 1, 2]]), np.array([[5.0, 0.5]])], 0.4)
    np.testing.assert_array_equal(np.concatenate(masks, 1), [[1, 0, 1, 1, 0]])
    for fraction in (0.0, 0.3, 0.9):
        whole = magnitude_masks(PARAMS, fraction)
        sizes = np.concatenate([np.abs(PARAMS[x]["kernel"]).ravel() for x in "ab"])
        least = np.sort(sizes)[round(fraction * 35)]
        for name in "ab":
            wanted = np.abs(PARAMS[name]["kernel"]) >= least
            np.testing.assert_array_equal(whole[name]["kernel"], wanted)
            assert (whole[name]["bias"] == 1).all()
        each = magnitude_masks(PARAMS, fraction, per_leaf=True)
        assert sparsity(each["a"]["kernel"]) == round(fraction * 20) / 20
    only = magnitude_masks(PARAMS, 0.5, include=lambda path, leaf: path == "b/kernel")
    assert (only["a"]["kernel"] == 1).all()
    np.testing.assert_array_equal(magnitude_masks(jnp.ones((1, 4)), 0.5), [[0, 0, 1, 1]])


@pytest.mark.slow
def test_workers_that_share_a_mask_keep_it():
    """Eight, under averages, with momentum from before."""
    masks = magnitude_masks(PARAMS, 0.5)
    local = optax.chain(optax.sgd(0.1, momentum=0.9), keep(masks))
    tx = optax.chain(local, rules.local_sgd("worker", period=2))

    def run(key):
        params, state = PARAMS, tx.init(PARAMS)
        for step in range(3):
            key, own = jax.random.split(key)
            grads = jax.tree.map(lambda w, key=own: jax.random.normal(key, w.shape), params)
            updates, state = tx.update(grads, state, params, step=jnp.int32(step))
            params = optax.apply_updates(params, updates)
        return params

    found = jax.vmap(run, axis_name="worker")(jax.random.split(jax.random.key(0), 8))
    for name in "ab":
        pruned = np.asarray(masks[name]["kernel"]) == 0
        assert (np.asarray(found[name]["kernel"])[:, pruned] == 0).all()
        assert (np.asarray(found[name]["kernel"])[:, ~pruned] != 0).all()


def test_wrong_arguments():
    with pytest.raises(ValueError, match=r"fraction=1.0: allowed are numbers in \[0, 1\)"):
        magnitude_masks(PARAMS, 1.0)
    tx = keep(jnp.ones(2))
    with pytest.raises(ValueError, match="params=None"):
        tx.update(jnp.ones(2), tx.init(jnp.ones(2)))
    with pytest.raises(ValueError, match="allowed is that of the masks"):
        tx.update(jnp.ones(3), tx.init(jnp.ones(3)), jnp.ones(3))


def test_nan_has_no_magnitude():
    with pytest.raises(ValueError, match="NaN in 'a'"):
        magnitude_masks({"a": jnp.array([[1.0, jnp.nan]])}, 0.5)
