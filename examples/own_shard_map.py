"""A rule in your own jax.shard_map. Usage: python own_shard_map.py [RULE]."""

import sys
import tempfile

import jax
import jax.numpy as jnp
import numpy as np
import optax
import orbax.checkpoint as ocp

import jaxdist

RULE = sys.argv[1] if len(sys.argv) > 1 else "mgrawa"
W = 4
jaxdist.workers.force_host_devices(W)  # on a CPU; accelerators are unaffected

# Linear regression. A worker's 32 examples are too few to determine the 64 weights.
rng = np.random.default_rng(0)
truth = rng.normal(size=(64, 1)) / 8
x, x_test = rng.normal(size=(W, 32, 64)), rng.normal(size=(256, 64))
y, y_test = x @ truth, x_test @ truth

mesh = jax.make_mesh((W,), ("batch",), (jax.sharding.AxisType.Auto,))
rows = jax.P("batch")  # CHANGED: also the spec of the state, which was jax.P()
tx = jaxdist.rules.compose(optax.sgd(0.1), RULE, "batch", period=4)  # CHANGED: was optax.sgd(0.1)


def create_all():
    params = {"kernel": jnp.zeros((64, 1)), "bias": jnp.zeros((1, 1))}
    state = jaxdist.stacked.replicate((params, tx.init(params)), W)  # CHANGED: one copy per worker
    return jax.device_put(state, jax.NamedSharding(mesh, rows))


def loss_fn(params, x, y):
    return optax.squared_error(x @ params["kernel"] + params["bias"], y).mean()


def train_step(*blocks):
    (params, opt_state), x, y = jax.tree.map(lambda a: a[0], blocks)  # CHANGED: drop the [1] axis
    grads = jax.grad(loss_fn)(params, x, y)  # CHANGED: no pmean, of the loss or of the gradient
    updates, opt_state = tx.update(grads, opt_state, params)
    state = optax.apply_updates(params, updates), opt_state
    return jax.tree.map(lambda a: a[None], state)  # CHANGED: put the axis back


step = jax.jit(jax.shard_map(train_step, mesh=mesh, in_specs=rows, out_specs=rows))
state = create_all()
for _ in range(200):
    state = jax.block_until_ready(step(state, x, y))

with tempfile.TemporaryDirectory() as folder, ocp.StandardCheckpointer() as checkpointer:
    checkpointer.save(f"{folder}/state", state)
    checkpointer.wait_until_finished()
    restored = checkpointer.restore(f"{folder}/state", create_all())

averaged = jaxdist.stacked.mean(restored[0])  # CHANGED: was the replicated parameters
print(f"{RULE}: test loss {loss_fn(averaged, x_test, y_test):.4f}")
