"""What identifies a continual-learning run across versions of JAX and jaxdist.

Arguments that are values are recorded as they are. The model and the optimizer are functions, so
they are recorded by what they compute from fixed inputs, and compared up to rounding.
"""

import inspect
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import jax
import jax.numpy as jnp
import numpy as np
import optax

from jaxdist.continual import fingerprints
from jaxdist.continual.methods import METHODS, Method
from jaxdist.continual.stream import Stream
from jaxdist.names import parse

if TYPE_CHECKING:  # penalties do without Flax
    from jaxdist.models import Model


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
    arguments |= {"scale": float(stream.scale)} | _method(method)
    std = np.array(stream.std, float)  # a mean near 0 is compared on the scale of its deviation
    moments = np.concatenate([[1.0], np.divide(stream.mean, std), np.log(std)])
    data = fingerprints.of_data(stream), {"probes": {"normalisation": moments}}
    try:
        probes = _probes(model, stream, optimizer, arguments["steps"])
    except (TypeError, ValueError):  # an optimizer that needs the method's extra arguments
        probes = []
    return fingerprints.combined({"arguments": arguments}, *data, *probes)


def is_complete(identity: Mapping[str, Any] | None) -> bool:
    """Whether an identity covers the data, the method, the model and the optimizer."""
    if identity is None:
        return False
    return {"data", "method"} <= identity["arguments"].keys() and "model" in identity["probes"]


def had_noisy_targets(identity: Mapping[str, Any]) -> bool:
    """Whether jaxdist 0.2.0 may have trained this run on replay targets with dropout noise."""
    probes, method = identity["probes"], identity["arguments"].get("method")
    has_dropout = probes.get("model") != probes.get("model in training")
    return has_dropout and method in (None, "derpp", "dgr", "lgr")


def _method(method: str | Method) -> dict[str, Any]:
    if not isinstance(method, str):
        return {}
    ((name, options),) = parse(METHODS, method, "method")
    defaults = {p.name: p.default for p in inspect.signature(METHODS[name]).parameters.values()}
    return {"method": name} | {f"{name}.{key}": x for key, x in (defaults | options).items()}


def _probes(
    model: "Model", stream: Stream, optimizer: optax.GradientTransformation, steps: int
) -> list[fingerprints.Identity]:
    """The model's outputs, and the length of each of the optimizer's steps, on fixed inputs."""
    shapes, _ = jax.eval_shape(model.init, jax.random.key(0))
    rng = np.random.RandomState(0)
    params, gradient = (fingerprints.drawn(shapes, rng) for _ in range(2))
    x = rng.normal(size=(2, *stream.x.shape[2:])).astype(np.float32)

    @jax.jit
    def probe(params, x):
        key = jax.random.key(0)
        return fingerprints.initialisation(model.init(key)[0]) | {
            "model": model.apply(params, {}, x, False, None)[0].astype(jnp.float32),
            "model in training": model.apply(params, {}, x, True, key)[0].astype(jnp.float32),
        }

    of_optimizer = fingerprints.of_optimizer(optimizer, params, gradient, steps)
    return [fingerprints.probed(probe, params, x), of_optimizer]
