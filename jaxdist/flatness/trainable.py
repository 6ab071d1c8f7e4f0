"""Parameter trees with leaves that have no gradient: integers, keys, functions, frozen arrays.

The methods see `None` in place of such a leaf, so they neither perturb it nor count it in a norm.
The loss and `grad_fn` always get the whole tree.
"""

import functools
from collections.abc import Callable
from typing import Any, Concatenate, ParamSpec

import jax
import jax.numpy as jnp

from jaxdist.flatness.base import Loss, Oracle, Params, arrays

Options = ParamSpec("Options")
GradFn = Callable[[Params, Any], Params]


def for_any_leaves(
    factory: Callable[Concatenate[Loss, Options], Oracle],
) -> Callable[Concatenate[Loss, Options], Oracle]:
    """Lets the oracles of a factory take parameters with leaves that are not floating-point.

    The gradient of an integer or boolean array is zero, and that of any other such leaf is None.
    """

    @functools.wraps(factory)
    def make(loss: Loss, *args: Options.args, **options: Options.kwargs) -> Oracle:
        plain = factory(loss, *args, **options)

        def value_and_grad(params, batch, *, key, step=0, noise_key=None):
            if all(map(_is_float, jax.tree.leaves(params))):
                return plain(params, batch, key=key, step=step, noise_key=noise_key)
            floats = jax.tree.map(lambda p: p if _is_float(p) else None, params)
            whole = lambda floats, batch, key: loss(_fill(floats, params), batch, key)
            oracle = factory(whole, *args, **options)
            value, grads = oracle(floats, batch, key=key, step=step, noise_key=noise_key)
            return value, _fill(grads, params, _no_gradient)

        return value_and_grad

    return make


def estimate(
    method: Callable[[Params, Params, GradFn], Params],
    updates: Params,
    params: Params,
    grad_fn: GradFn,
) -> Params:
    """`method(updates, params, grad_fn)` on the floating-point leaves whose update is not None.

    Returns:
        `updates`, with the method's gradient in place of those leaves.
    """
    trained = lambda p, u: p if u is not None and _is_float(p) else None
    floats = jax.tree.map(trained, params, updates, is_leaf=_is_none)
    keep = lambda f, x: None if f is None else x
    select = lambda tree: arrays(jax.tree.map(keep, floats, tree, is_leaf=_is_none))
    of_floats = lambda at, i: select(grad_fn(_fill(at, params), i))
    return _fill(method(select(updates), arrays(floats), of_floats), updates)


def _fill(tree: Params, rest: Params, convert: Callable[[Any], Any] = lambda x: x) -> Params:
    """`tree`, with the converted leaves of `rest` where it has None."""
    return jax.tree.map(lambda x, r: convert(r) if x is None else x, tree, rest, is_leaf=_is_none)


def _no_gradient(x: Any) -> Any:
    dtype = getattr(x, "dtype", None)
    if dtype is None or jnp.issubdtype(dtype, jax.dtypes.prng_key):
        return None
    return jnp.zeros_like(x)


def _is_float(x: Any) -> bool:
    if hasattr(x, "dtype"):
        return jnp.issubdtype(x.dtype, jnp.inexact)
    return isinstance(x, float | complex)


def _is_none(x: Any) -> bool:
    return x is None
