"""The operations and the bytes of a function's matrix products and convolutions, as traced."""

import math
from collections.abc import Callable
from typing import Any

import jax
from jax.interpreters import partial_eval

_FUSED = "dot_product_attention"  # what the names of the fused kernels' equations begin with
_FORWARD, _BACKWARD = 2, 5  # products of [T, T] and D in attention, and in its gradient


def flops(jaxpr: Any) -> float:
    """Those of a jaxpr and of all that it calls, as often as that runs.

    A product of [m, k] and [k, n] has 2 m k n of them; a convolution 2 for each number of its
    result and each number of the kernel that makes one. A scan counts as often as it is long, of a
    conditional the branch with the most, the body of another loop once.

    Example:
        >>> import jax, jax.numpy as jnp
        >>> flops(jax.make_jaxpr(lambda x: x @ x)(jnp.zeros((10, 10))))
        2000.0
    """
    return _sum(jaxpr, _operations)


def product_bytes(jaxpr: Any) -> float:
    """The bytes of the operands and results of the same products, as often as they run.

    Example:
        >>> import jax, jax.numpy as jnp
        >>> product_bytes(jax.make_jaxpr(lambda x: x @ x)(jnp.zeros((10, 10), jnp.bfloat16)))
        600.0
    """
    return _sum(jaxpr, _bytes)


def needed(jaxpr: Any) -> Any:
    """The jaxpr without what its results do not need, such as the gradients of frozen weights."""
    inner = getattr(jaxpr, "jaxpr", jaxpr)
    return partial_eval.dce_jaxpr(inner, [True] * len(inner.outvars))[0]


def _sum(jaxpr: Any, measure: Callable[[Any], float | None]) -> float:
    inner = getattr(jaxpr, "jaxpr", jaxpr)
    return float(sum(_of_equation(equation, measure) for equation in inner.eqns))


def _of_equation(equation: Any, measure: Callable[[Any], float | None]) -> float:
    name, params = equation.primitive.name, equation.params
    if (own := measure(equation)) is not None:
        return own
    if name == "cond":
        return max(_sum(branch, measure) for branch in params["branches"])
    times = params["length"] if name == "scan" else 1
    manual = params.get("newly_manual_axes", ())
    if name == "shard_map" and "worker" not in manual:  # over a worker's devices
        times = math.prod(params["mesh"].shape[axis] for axis in manual)
    return times * sum(_sum(part, measure) for part in _called(params))


def _operations(equation: Any) -> float | None:
    name, params = equation.primitive.name, equation.params
    if name == "dot_general":
        left = equation.invars[0].aval.shape
        (contracted, _), _ = params["dimension_numbers"]
        return 2 * equation.outvars[0].aval.size * math.prod(left[i] for i in contracted)
    if name == "conv_general_dilated":
        kernel = equation.invars[1].aval
        features = kernel.shape[params["dimension_numbers"].rhs_spec[0]]
        return 2 * equation.outvars[0].aval.size * kernel.size / features
    if name.startswith(_FUSED):
        queries, keys = (variable.aval.shape for variable in equation.invars[:2])
        products = _FORWARD if "fwd" in name else _BACKWARD
        return 2 * products * math.prod(queries) * keys[-3]
    if name == "pallas_call":  # its body runs at each point of a grid; splash skips the masked half
        share = 0.5 if "splash" in str(params["name"]) else 1
        return (
            share
            * math.prod(n for n in params["grid_mapping"].grid if isinstance(n, int))
            * flops(params["jaxpr"])
        )
    return None


def _bytes(equation: Any) -> float | None:
    if _operations(equation) is None:
        return None
    arrays = [variable.aval for variable in (*equation.invars, *equation.outvars)]
    return float(sum(aval.size * aval.dtype.itemsize for aval in arrays))


def _called(params: dict[str, Any]) -> list[Any]:
    """The functions among an equation's parameters."""
    leaves = jax.tree.leaves(
        list(params.values()), is_leaf=lambda x: hasattr(x, "eqns") or hasattr(x, "jaxpr")
    )
    return [x for x in leaves if hasattr(x, "eqns") or hasattr(x, "jaxpr")]
