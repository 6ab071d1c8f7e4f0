"""The rate that falls on a plateau, against a loop over the epochs."""

import jax
import jax.numpy as jnp
import numpy as np
import optax
import pytest

from jaxdist import Workers
from jaxdist.optimizers import plateau


def test_it_drops_after_epochs_without_a_gain():
    losses = np.random.default_rng(0).uniform(1, 2, (20, 3)).astype(np.float32)
    tx, one = plateau(3, factor=0.5, patience=2, rtol=0.05), jnp.ones(())
    step = lambda state, loss: tx.update(one, state, value=loss, unknown=0)[::-1]
    _, scales = jax.lax.scan(step, tx.init(one), losses.ravel())
    best, waited, scale, wanted = np.inf, 0, 1.0, []
    for mean in losses.mean(1, float):
        best, waited = (mean, 0) if mean < 0.95 * best else (best, waited + 1)
        if waited == 2:
            scale, waited = scale / 2, 0
        wanted.append(scale)
    assert scales[2::3].tolist() == wanted
    assert wanted[-1] < 0.1


@pytest.mark.parametrize("devices", [1, 2])
def test_each_worker_does_what_optax_does_with_its_losses(devices):
    workers, one = Workers.create(2, devices=jax.devices()[:devices]), jnp.ones(())
    losses = np.random.default_rng(0).uniform(1, 2, (2, 30)).astype(np.float32)
    ours = plateau(3, factor=0.5, patience=2)
    theirs = optax.contrib.reduce_on_plateau(0.5, 2, accumulation_size=3)

    def scales(tx, state, losses):
        return jax.lax.scan(lambda s, loss: tx.update(one, s, value=loss)[::-1], state, losses)[1]

    program = workers.spmd(lambda t, *own: (t, scales(ours, *own)))
    _, found = program(0, jax.vmap(ours.init)(jnp.ones(2)), losses)
    np.testing.assert_array_equal(found, [scales(theirs, theirs.init(one), of) for of in losses])


def test_a_sync_by_itself_needs_no_loss_and_a_step_does():
    tx, one = plateau(3), jnp.ones(())
    state = tx.init(one)
    assert tx.update(one, state, only=("sync",))[1] is state
    with pytest.raises(ValueError, match="value=None: allowed for plateau"):
        tx.update(one, state)


@pytest.mark.parametrize(
    ("name", "value"), [("factor", 1.0), ("patience", 0), ("rtol", 0.0), ("total_steps", 32)]
)
def test_wrong_arguments_are_named(name, value):
    with pytest.raises(ValueError, match=f"{name}={value}: allowed"):
        plateau(3, **{name: value})
