"""A rule in linen's TrainState with jax.pmap. Usage: python linen_pmap.py [RULE]."""

import sys
import tempfile

import flax.linen as nn
import jax
import numpy as np
import optax
import orbax.checkpoint as ocp
from flax.training.train_state import TrainState

import jaxdist

RULE = sys.argv[1] if len(sys.argv) > 1 else "mgrawa"
W = 4
jaxdist.workers.force_host_devices(W)  # on a CPU; accelerators are unaffected

# Linear regression. A worker's 32 examples are too few to determine the 64 weights.
rng = np.random.default_rng(0)
truth = rng.normal(size=(64, 1)) / 8
x, x_test = rng.normal(size=(W, 32, 64)), rng.normal(size=(256, 64))
y, y_test = x @ truth, x_test @ truth

model = nn.Dense(1)
tx = jaxdist.rules.compose(optax.sgd(0.1), RULE, "batch", period=4)  # CHANGED: was optax.sgd(0.1)


def create():
    params = model.init(jax.random.key(0), x_test)["params"]  # the same seed for all workers
    return TrainState.create(apply_fn=model.apply, params=params, tx=tx)


def loss_fn(params, x, y):
    return ((model.apply({"params": params}, x) - y) ** 2).mean()


def train_step(state, x, y):
    loss, grads = jax.value_and_grad(loss_fn)(state.params, x, y)
    # CHANGED: removed grads = jax.lax.pmean(grads, "batch")
    return state.apply_gradients(grads=grads), loss


create_all = jax.pmap(lambda _: create())
step = jax.pmap(train_step, axis_name="batch")
state = create_all(np.arange(W))
for _ in range(200):
    state, loss = step(state, x, y)
    loss.block_until_ready()

with tempfile.TemporaryDirectory() as folder, ocp.StandardCheckpointer() as checkpointer:
    checkpointer.save(f"{folder}/state", state)  # CHANGED: save all workers, not only the first
    checkpointer.wait_until_finished()
    restored = checkpointer.restore(f"{folder}/state", create_all(np.arange(W)))

averaged = jaxdist.stacked.mean(restored.params)  # CHANGED: was the first worker's parameters
print(f"{RULE}: test loss {loss_fn(averaged, x_test, y_test):.4f}")
