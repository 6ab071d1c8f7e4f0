"""A rule in nnx.Optimizer. Usage: python nnx_optimizer.py [RULE]."""

import sys
import tempfile

import numpy as np
import optax
import orbax.checkpoint as ocp
from flax import nnx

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
    model = nnx.Linear(64, 1, rngs=nnx.Rngs(0))  # the same seed for all workers
    return model, nnx.Optimizer(model, tx, wrt=nnx.Param)


def loss_fn(model, x, y):
    return optax.squared_error(model(x), y).mean()


def train_step(model, optimizer, x, y):
    loss, grads = nnx.value_and_grad(loss_fn)(model, x, y)
    # CHANGED: removed grads = jax.lax.pmean(grads, "batch")
    optimizer.update(model, grads)
    return loss


create_all = nnx.pmap(lambda _: create())
step = nnx.pmap(train_step, axis_name="batch")
model, optimizer = create_all(np.arange(W))
for _ in range(200):
    step(model, optimizer, x, y).block_until_ready()

state = nnx.state((model, optimizer))
with tempfile.TemporaryDirectory() as folder, ocp.StandardCheckpointer() as checkpointer:
    checkpointer.save(f"{folder}/state", state)  # CHANGED: save all workers, not only the first
    checkpointer.wait_until_finished()
    model, optimizer = create_all(np.arange(W))
    restored = checkpointer.restore(f"{folder}/state", nnx.state((model, optimizer)))
    nnx.update((model, optimizer), restored)

averaged = jaxdist.stacked.mean(model)  # CHANGED: was the first worker's model
print(f"{RULE}: test loss {loss_fn(averaged, x_test, y_test):.4f}")
