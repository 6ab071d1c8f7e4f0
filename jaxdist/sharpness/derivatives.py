"""Jacobian-vector products of a user's function, in the fastest mode that JAX supports for it.

Forward mode cannot pass through `jax.custom_vjp`. Reverse mode can, unless it has to differentiate
a rule that is an opaque kernel; then only finite differences remain. The mode is chosen while
tracing, and the trace that decides is the one that runs, so an ordinary model is traced once.
"""

import warnings
from collections.abc import Callable, Iterator
from typing import Any

import jax
import jax.numpy as jnp
import optax
from jax.extend import core
from jax.interpreters.partial_eval import dce_jaxpr

from jaxdist.trees import Tree, is_real

Function = Callable[[Tree], Tree]

# What JAX raises for an operation without a differentiation rule. Pallas fails an assertion.
_UNSUPPORTED = (TypeError, ValueError, NotImplementedError, AssertionError)
# The least parameter size that a finite-difference step is relative to.
_SMALLEST_SCALE = 0.1


def jacobian_product(
    fn: Function, x: Tree, *, symmetric: bool = False, reused: bool = False
) -> Function:
    """The function v -> J v, where J is the Jacobian of `fn` at `x`.

    Args:
        fn: a function of a tree of floating-point arrays.
        x: where to differentiate.
        symmetric: whether `fn` is a gradient, so that reverse mode may compute J^T v instead.
        reused: whether to evaluate `fn` once and keep its intermediate values for all products.

    Raises:
        ValueError: if `fn` needs finite differences but computes in half precision.
    """
    reverse = _transposed if symmetric else _transposed_twice
    modes = (_linearized, reverse, _forward) if reused else (_forward, reverse)
    cause = None
    for mode in modes:
        try:
            if product := _runnable(mode(fn, x), x):
                return product
        except _UNSUPPORTED as error:
            cause = cause or error
    return _central_differences(fn, x, cause)


def forward_or(fn: Function, x: Tree, v: Tree, otherwise: Callable[[], Any]) -> Any:
    """`jax.jvp(fn, (x,), (v,))`, or `otherwise()` if `fn` has no forward-mode derivative."""
    try:
        forward = _runnable(lambda v: jax.jvp(fn, (x,), (v,)), v)
    except _UNSUPPORTED:
        forward = None  # an error in the user's own code is raised again by `otherwise`
    return forward(v) if forward else otherwise()


def _linearized(fn: Function, x: Tree) -> Function:
    return jax.linearize(fn, x)[1]


def _forward(fn: Function, x: Tree) -> Function:
    return lambda v: jax.jvp(fn, (x,), (v,))[1]


def _transposed(fn: Function, x: Tree) -> Function:
    _, pull = jax.vjp(fn, x)
    return lambda v: pull(v)[0]


def _transposed_twice(fn: Function, x: Tree) -> Function:
    """J v as the transpose of the linear function u -> J^T u."""
    y, pull = jax.vjp(fn, x)
    return _transposed(lambda u: pull(u)[0], optax.tree.zeros_like(y))


def _runnable(product: Function, v: Tree) -> Function | None:
    """`product`, traced once, or None if it needs the forward-mode derivative of a custom_vjp.

    JAX traces such a derivative to a placeholder, and raises only when it compiles or batches it.
    """
    jitted = jax.jit(lambda v: product(v))  # later calls reuse the trace
    traced, shape = jax.make_jaxpr(jitted, return_shape=True)(v)
    if not _has_placeholder(traced.jaxpr):
        return jitted
    # An unused placeholder is harmless, such as that for the value of a custom loss.
    live, _ = dce_jaxpr(traced.jaxpr, [True] * len(traced.out_avals), instantiate=True)
    if _has_placeholder(live):
        return None
    run = core.jaxpr_as_fun(core.ClosedJaxpr(live, traced.consts))
    return lambda v: jax.tree.unflatten(jax.tree.structure(shape), run(*jax.tree.leaves(v)))


def _has_placeholder(jaxpr: core.Jaxpr) -> bool:
    return any(equation.primitive.name == "custom_lin" for equation in _equations(jaxpr))


def _equations(jaxpr: core.Jaxpr) -> Iterator[core.JaxprEqn]:
    yield from jaxpr.eqns
    for inner in core.subjaxprs(jaxpr):
        yield from _equations(inner)


def _central_differences(fn: Function, x: Tree, cause: Exception | None) -> Function:
    """The function v -> (fn(x + h v) - fn(x - h v)) / 2h.

    The largest entry of h v is the root mean square of x times the cube root of the machine
    epsilon, which balances truncation against rounding.
    """

    @jax.jit
    def precise(x: Tree) -> Tree:
        with jax.default_matmul_precision("highest"):  # accelerators round matmuls by default
            return fn(x)

    # An error in the user's own code is raised here, unchanged.
    equations = _equations(jax.make_jaxpr(precise)(x).jaxpr)
    arrays = [var.aval for each in equations for var in each.outvars if hasattr(var.aval, "dtype")]
    coarsest = max(
        (jnp.finfo(a.dtype) for a in [*arrays, *jax.tree.leaves(x)] if is_real(a)),
        key=lambda info: float(info.eps),
    )
    reason = "jax.custom_vjp has no forward mode" if cause is None else repr(cause)
    problem = (
        "JAX cannot differentiate this model's gradient again, as happens when a jax.custom_vjp "
        f"rule calls an opaque kernel such as pallas_call or pure_callback ({reason})."
    )
    if coarsest.bits < 32:
        raise ValueError(
            f"{problem} Finite differences are too inaccurate in {coarsest.dtype}. Measure the "
            "model in float32 or without the kernel, or use a measure without curvature, such as "
            "lpf."
        ) from cause
    warnings.warn(
        f"{problem} Curvature is approximated by finite differences, which also count the kinks "
        "of activations such as ReLU. For exact values, measure the model without the kernel.",
        stacklevel=2,
    )
    scale = jnp.maximum(optax.tree.norm(x) / optax.tree.size(x) ** 0.5, _SMALLEST_SCALE)
    step = float(coarsest.eps) ** (1 / 3) * scale

    def product(v: Tree) -> Tree:
        largest = optax.tree.norm(v, ord="inf")
        h = step / jnp.where(largest > 0, largest, 1)
        ahead, behind = (precise(optax.tree.add_scale(x, each, v)) for each in (h, -h))
        return jax.tree.map(lambda a, b: ((a - b) / (2 * h)).astype(a.dtype), ahead, behind)

    return product
