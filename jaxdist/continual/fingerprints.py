"""Fingerprints of data, models and optimizers that survive a change of machine or JAX version.

Continual and active learning share them. An identity is a dict of JSON types: "arguments" are
compared exactly, and "probes", which are numbers computed from fixed inputs, up to rounding.
"""

import functools
import hashlib
import json
from collections.abc import Mapping
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
import optax

TOLERANCE = 1e-4
"""The relative difference up to which two probes are taken for the same computation."""
HALF_TOLERANCE = 3e-2
"""The same for a computation in bfloat16 or float16."""

_RANDOM = ("random numbers", "model in training", "initialisation")
"""The probes that cannot be compared once JAX draws other random numbers from the same key."""

Identity = dict[str, Any]


def combined(*parts: Mapping[str, Any]) -> Identity:
    """One identity of several parts. "half" tells which probes were computed in half precision."""
    whole: Identity = {"arguments": {}, "probes": {}, "half": {}}
    for part in parts:
        for name, entries in part.items():
            whole[name] |= entries
    return json.loads(json.dumps(whole, default=lambda x: np.asarray(x).tolist()))


def differences(saved: Mapping[str, Any], now: Mapping[str, Any]) -> list[str]:
    """How two identities differ. What only one records, such as a new option, does not count."""
    old, new = saved["arguments"], now["arguments"]
    found = [
        f"{name}: {old[name]} there, {new[name]} here"
        for name in new
        if name in old and old[name] != new[name]
    ]

    def same(name: str) -> bool:
        half = now.get("half", {}).get(name, False)
        if saved.get("half", {}).get(name, half) != half:
            return False
        tolerance = HALF_TOLERANCE if half else TOLERANCE
        return _close(saved["probes"][name], now["probes"][name], tolerance)

    differs = [name for name in now["probes"] if name in saved["probes"] and not same(name)]
    if "random numbers" in differs:
        differs = [name for name in differs if name not in _RANDOM]
    return found + [f"another {name}" for name in differs]


def of_data(tree: Any) -> Identity:
    """A hash of the shapes and of the integer arrays, and random projections of the others.

    Floating-point inputs may have been preprocessed on another machine, so they are not hashed.
    """
    digest, projections = hashlib.sha256(), [np.ones(1)]
    for leaf in map(np.asarray, jax.tree.leaves(tree)):
        digest.update(repr(leaf.shape).encode())
        if jnp.issubdtype(leaf.dtype, jnp.floating):
            projections.append(_projections(leaf))
        else:
            digest.update(np.ascontiguousarray(leaf).data)
    probes = {"data set": np.concatenate(projections)}
    return {"arguments": {"data": digest.hexdigest()[:16]}, "probes": probes}


def of_optimizer(
    optimizer: optax.GradientTransformation, params: Any, gradient: Any, steps: int
) -> Identity:
    """The length of each of the optimizer's steps, with a gradient and without one."""
    return probed(_step_lengths, optimizer, steps, params, gradient)


def drawn(shapes: Any, rng: np.random.RandomState) -> Any:
    """Parameters of these shapes, from the one generator whose numbers NumPy never changes."""
    draw = lambda x: rng.normal(0, np.prod(x.shape[:-1] or 10) ** -0.5, x.shape).astype(x.dtype)
    return jax.tree.map(draw, shapes)


def initialisation(params: Any) -> dict[str, jax.Array]:
    """Probes of a model's initial parameters and of JAX's random numbers; traceable."""
    key = jax.random.split(jax.random.key(0))[0]
    return {"initialisation": sampled(params), "random numbers": jax.random.uniform(key, (4,))}


def sampled(tree: Any) -> jax.Array:
    """At most 16 evenly spaced values of each array of a tree, in float32; traceable."""
    some = lambda x: jnp.ravel(x)[:: max(1, -(-jnp.size(x) // 16))].astype(jnp.float32)
    return jnp.concatenate([some(x) for x in jax.tree.leaves(tree)])


def probed(function: jax.stages.Wrapped, *arguments: Any) -> Identity:
    """The probes `{name: array}` that a jitted function computes, and in which precision."""
    with jax.default_matmul_precision("highest"):
        half = "f16[" in str(function.trace(*arguments).jaxpr)  # bf16 too
        probes = function(*arguments)
    return {"probes": probes, "half": {name: half for name in probes if name != "random numbers"}}


@functools.partial(jax.jit, static_argnums=(0, 1))
def _step_lengths(
    optimizer: optax.GradientTransformation, steps: int, params: Any, gradient: Any
) -> dict[str, jax.Array]:
    tx = optax.with_extra_args_support(optimizer)

    def step(scale, state, number):
        size = scale * 4.0 ** (number % 3 - 1)  # varies, so that clipping and moments show
        grad = jax.tree.map(lambda g: g * size.astype(g.dtype), gradient)
        updates, state = tx.update(grad, state, params, value=jnp.float32(1), grad=grad)
        squares = (jnp.square(u.astype(jnp.float32)).sum() for u in jax.tree.leaves(updates))
        return state, jnp.sqrt(sum(squares))

    def lengths(scale):
        return jax.lax.scan(functools.partial(step, scale), tx.init(params), jnp.arange(steps))[1]

    without_gradient, with_gradient = jax.lax.map(lengths, jnp.arange(2.0))
    return {"optimizer": with_gradient, "weight decay": without_gradient}


def _projections(x: np.ndarray) -> np.ndarray:
    """Numbers of about 1 that depend on every value. Each column counts alike, at any scale."""
    if not x.size:
        return np.zeros(0)
    rows = x.reshape(-1, x.shape[-1] if x.ndim > 1 else 1)
    rng, columns = np.random.RandomState(0), rows.shape[1]
    sums, squares = np.zeros((8, columns)), np.zeros(columns)
    byte: Any = np.int8  # stored fingerprints depend on this type, which NumPy's stubs may omit
    for part in np.array_split(rows, min(len(rows), -(-rows.size // 2**20))):
        part = np.nan_to_num(part.astype(np.float64), nan=0, posinf=0, neginf=0)
        sums += (2.0 * rng.randint(0, 2, (8, len(part)), byte) - 1) @ part
        squares += np.square(part).sum(0)
    norms = np.sqrt(np.where(squares > 0, squares, len(rows)))
    values = np.concatenate([sums / norms, np.log(norms / np.sqrt(len(rows)))[None]])
    return (values * rng.normal(size=values.shape)).sum(1) / np.sqrt(columns)


def _close(old: Any, new: Any, tolerance: float) -> bool:
    finite = lambda x: np.nan_to_num(np.asarray(x, float), nan=0, posinf=0, neginf=0)
    old, new = finite(old), finite(new)
    return old.shape == new.shape and np.abs(old - new).max() <= tolerance * np.abs(old).max()
