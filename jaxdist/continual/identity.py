"""What identifies a continual-learning run across versions of JAX and jaxdist.

Arguments that are values are recorded as they are. The model and the optimizer are functions, so
they are recorded by what they compute from fixed inputs, and compared up to rounding.
"""

import functools
import hashlib
import inspect
import json
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import jax
import jax.numpy as jnp
import numpy as np
import optax

from jaxdist.continual.methods import METHODS, Method
from jaxdist.continual.stream import Stream
from jaxdist.names import parse

if TYPE_CHECKING:  # penalties do without Flax
    from jaxdist.models import Model

TOLERANCE = 1e-4
"""The relative difference up to which two probes are taken for the same computation."""


def describe(
    model: "Model",
    stream: Stream,
    method: str | Method,
    optimizer: optax.GradientTransformation,
    **arguments: Any,
) -> dict[str, Any]:
    """The identity of a run in JSON types.

    Args:
        model: the model.
        stream: the tasks.
        method: a name with options, or a `Method`, which cannot be recorded.
        optimizer: the optimizer.
        **arguments: the other arguments of `learn` that decide its numbers, "steps" among them.
    """
    data = hashlib.sha256(repr([float(x) for x in (*stream.mean, *stream.std)]).encode())
    for leaf in jax.tree.leaves(stream):
        data.update(np.asarray(leaf).tobytes())
    try:
        probes = _probes(model, stream, optimizer, arguments["steps"])
    except (TypeError, ValueError):  # an optimizer that needs the method's extra arguments
        probes = {}
    arguments |= {"stream": data.hexdigest()[:16]} | _method(method)
    identity = {"arguments": arguments, "probes": probes}
    return json.loads(json.dumps(identity, default=lambda x: np.asarray(x).tolist()))


def is_complete(identity: Mapping[str, Any] | None) -> bool:
    """Whether an identity covers the method, the model and the optimizer."""
    return identity is not None and "method" in identity["arguments"] and bool(identity["probes"])


def differences(saved: Mapping[str, Any], now: Mapping[str, Any]) -> list[str]:
    """How two identities differ. What only one records, such as a new option, does not count."""
    old, new = saved["arguments"], now["arguments"]
    found = [
        f"{name}: {old[name]} there, {new[name]} here"
        for name in new
        if name in old and old[name] != new[name]
    ]
    old, new = saved["probes"], now["probes"]
    differs = [name for name in new if name in old and not _close(old[name], new[name])]
    if "random numbers" in differs:  # JAX draws other dropout masks: they cannot be compared
        differs = [name for name in differs if name not in ("random numbers", "model in training")]
    return found + [f"another {name}" for name in differs]


def _method(method: str | Method) -> dict[str, Any]:
    if not isinstance(method, str):
        return {}
    ((name, options),) = parse(METHODS, method, "method")
    defaults = {p.name: p.default for p in inspect.signature(METHODS[name]).parameters.values()}
    return {"method": name} | {f"{name}.{key}": x for key, x in (defaults | options).items()}


def _probes(
    model: "Model", stream: Stream, optimizer: optax.GradientTransformation, steps: int
) -> dict[str, Any]:
    """The model's outputs, and the length of each of the optimizer's steps, on fixed inputs."""
    shapes, _ = jax.eval_shape(model.init, jax.random.key(0))
    rng = np.random.RandomState(0)  # the generator whose numbers NumPy never changes
    draw = lambda x: rng.normal(0, np.prod(x.shape[:-1] or 10) ** -0.5, x.shape).astype(x.dtype)
    params, gradient = (jax.tree.map(draw, shapes) for _ in range(2))
    x = rng.normal(size=(2, *stream.x.shape[2:])).astype(np.float32)
    tx = optax.with_extra_args_support(optimizer)

    @jax.jit
    def probe(params, gradient, x):
        def step(scale, state, number):
            size = scale * 4.0 ** (number % 3 - 1)  # varies, so that clipping and moments show
            grad = jax.tree.map(lambda g: g * size.astype(g.dtype), gradient)
            updates, state = tx.update(grad, state, params, value=jnp.float32(1), grad=grad)
            squares = (jnp.square(u.astype(jnp.float32)).sum() for u in jax.tree.leaves(updates))
            return state, jnp.sqrt(sum(squares))

        def lengths(scale):
            steps_of = functools.partial(step, scale)
            return jax.lax.scan(steps_of, tx.init(params), jnp.arange(steps))[1]

        key = jax.random.key(0)
        without_gradient, with_gradient = jax.lax.map(lengths, jnp.arange(2.0))
        return {
            "model": model.apply(params, {}, x, False, None)[0].astype(jnp.float32),
            "model in training": model.apply(params, {}, x, True, key)[0].astype(jnp.float32),
            "optimizer": with_gradient,
            "weight decay": without_gradient,
            "random numbers": jax.random.uniform(jax.random.split(key)[0], (4,)),
        }

    with jax.default_matmul_precision("highest"):
        return probe(params, gradient, x)


def _close(old: Any, new: Any) -> bool:
    old, new = np.nan_to_num(old), np.nan_to_num(new)
    return old.shape == new.shape and np.abs(old - new).max() <= TOLERANCE * np.abs(old).max()
