"""The wheel without extras: every rule runs, and the command says what training needs."""

import importlib.metadata
import importlib.util
import subprocess
import sys
from pathlib import Path

import jax
import jax.numpy as jnp
import optax

import jaxdist

assert "site-packages" in Path(jaxdist.__file__).parts, jaxdist.__file__
assert (Path(jaxdist.__file__).parent / "py.typed").is_file()
for name in ("flax", "orbax", "tensorflow_datasets", "matplotlib", "sklearn", "experiments"):
    assert importlib.util.find_spec(name) is None, f"{name} is installed; it must not be needed"

workers = jaxdist.Workers.create(8, devices=jax.devices()[:1])
targets = workers.put(jnp.arange(8.0))
MORE: dict[str, dict] = {
    "hierarchical_sgd": {"periods": {2: 2, 4: 8}},
    "streaming_diloco": {"fragments": 1},
}
for name in jaxdist.rules.RULES:
    tx = jaxdist.rules.compose(optax.adam(0.1), name, workers.axis, **MORE.get(name, {}))

    def step(t, x, state, target, tx=tx):
        grad = x - target
        extra = {"value": jnp.square(grad).sum(), "grad": grad, "probe_grad": grad}
        updates, state = tx.update(grad, state, x, step=t, **extra)
        return t + 1, (optax.apply_updates(x, updates), state)

    step, x = workers.spmd(step), workers.put(jnp.zeros(8))
    state = workers.put(jax.vmap(tx.init)(x))
    for t in range(4):
        _, (x, state) = step(t, x, state, targets)
    assert jnp.isfinite(x).all(), name

try:
    needs: object = jaxdist.load
except ModuleNotFoundError as error:
    needs = error
assert "jaxdist[train]" in str(needs), needs


def command(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Runs the installed `jaxdist` in the current folder."""
    program = Path(sys.executable).with_name("jaxdist")
    return subprocess.run([program, *arguments], capture_output=True, text=True, timeout=120)


done = command()
assert done.returncode == 0, done
assert {"train", "sweep", "export"} <= {*done.stdout.split()}, done
done = command("--version")
assert done.returncode == 0, done
assert done.stdout == f"jaxdist {importlib.metadata.version('jaxdist')}\n", done
done = command("train", "--config", "digits_mgrawa", "--workdir", "r")
assert (done.returncode, done.stdout, done.stderr.count("\n")) == (2, "", 1), done
assert "pip install 'jaxdist[train] @ file://" in done.stderr, done
assert not Path("r").exists()
print(f"{len(jaxdist.rules.RULES)} rules run with the wheel alone")
