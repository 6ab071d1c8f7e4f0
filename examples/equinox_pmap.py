"""A rule in an Equinox loop. Usage: python equinox_pmap.py [RULE]."""

import sys
import tempfile

import equinox as eqx
import jax
import numpy as np
import optax

import jaxdist

RULE = sys.argv[1] if len(sys.argv) > 1 else "mgrawa"
W = 4
jaxdist.workers.force_host_devices(W)  # on a CPU; accelerators are unaffected

# Linear regression. A worker's 32 examples are too few to determine the 64 weights.
rng = np.random.default_rng(0)
truth = rng.normal(size=(64, 1)) / 8
x, x_test = rng.normal(size=(W, 32, 64)), rng.normal(size=(256, 64))
y, y_test = x @ truth, x_test @ truth

tx = jaxdist.rules.compose(optax.sgd(0.1), RULE, "batch", period=4)  # CHANGED: was optax.sgd(0.1)


def create():
    model = eqx.nn.MLP(64, 1, width_size=0, depth=0, key=jax.random.key(0))  # one seed for all
    return model, tx.init(eqx.filter(model, eqx.is_array))


def loss_fn(model, x, y):
    return optax.squared_error(jax.vmap(model)(x), y).mean()


def train_step(state, x, y):
    model, opt_state = state
    loss, grads = eqx.filter_value_and_grad(loss_fn)(model, x, y)
    # CHANGED: removed grads = jax.lax.pmean(grads, "batch")
    updates, opt_state = tx.update(grads, opt_state, eqx.filter(model, eqx.is_array))
    return (eqx.apply_updates(model, updates), opt_state), loss


create_all = eqx.filter_pmap(lambda _: create())
step = eqx.filter_pmap(train_step, axis_name="batch")
state = create_all(np.arange(W))
for _ in range(200):
    state, loss = step(state, x, y)
    loss.block_until_ready()

with tempfile.TemporaryDirectory() as folder:
    eqx.tree_serialise_leaves(f"{folder}/state.eqx", state)  # CHANGED: save all workers
    restored = eqx.tree_deserialise_leaves(f"{folder}/state.eqx", create_all(np.arange(W)))

averaged = jaxdist.stacked.mean(restored[0])  # CHANGED: was the first worker's model
print(f"{RULE}: test loss {loss_fn(averaged, x_test, y_test):.4f}")
