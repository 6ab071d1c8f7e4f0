"""Periodic work: conditional branches that all workers take on the same steps."""

import contextlib
import contextvars
import warnings
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
from jax import lax

from jaxdist import traffic
from jaxdist.trees import is_real, vary

Tree = Any

_STEP: contextvars.ContextVar[int | None] = contextvars.ContextVar("step", default=None)


def current(step: Any, count: jax.Array) -> Any:
    """The step of an update as an integer: the extra argument `step`, or `count` if that is None.

    Raises:
        ValueError: if `step` is a fraction, or a float too narrow to count steps.

    Example:
        >>> current(3.0, jnp.int32(7)), current(None, jnp.int32(7)).item()
        (3, 7)
    """
    if step is None:
        if not is_real(count):
            return count
        if (dtype := jnp.result_type(count)).itemsize < 4:  # after `optax.tree.cast` of a state
            warnings.warn(
                f"the state's count was cast to {dtype}, which soon stops counting, so syncs will "
                "be mistimed. Cast only floating-point leaves, or pass step= to update",
                stacklevel=2,
            )
        return lax.convert_element_type(count, jnp.int32)
    dtype = jnp.result_type(step)
    if not jnp.issubdtype(dtype, jnp.floating):
        return step
    if dtype.itemsize < 4:
        raise ValueError(
            f"step has type {dtype}, which cannot count steps exactly; pass an integer"
        )
    if isinstance(step, jax.core.Tracer):
        return lax.convert_element_type(step, jnp.int32)
    if not float(step).is_integer():
        raise ValueError(f"step must be a whole number, got {step}")
    return int(step)


def when(
    due: traffic.Due | None, step: jax.Array, then: Callable, otherwise: Callable, *operands: Tree
) -> Tree:
    """`then(*operands)` on the steps for which `due(step)` holds, `otherwise(*operands)` on others.

    A real branch, so that nothing is sent on the other steps. It deadlocks if workers disagree,
    hence the only predicate is a function of the step that all of them share. Where the step is
    known while the program is traced, as a number or by `at_step`, there is no branch at all.

    Args:
        due: a vectorised function of the step, as `lambda t: (t + 1) % 8 == 0`; None for always.
        step: the shared int32 step.
        then: the branch that may communicate.
        otherwise: the branch that may not. Both return trees of the same shapes and types.
        *operands: what both branches are called with.
    """
    if due is None:
        with traffic.only_when():
            return then(*operands)
    return one_of([(due, then)], step, otherwise, *operands)


def one_of(
    cases: Sequence[tuple[Any, Callable]],
    step: jax.Array,
    otherwise: Callable,
    *operands: Tree,
) -> Tree:
    """`when` for pairs `(due, then)` of which at most one is due at a step.

    They are branches of one conditional: between several, XLA would keep copies of the operands.
    """
    known = _STEP.get() if isinstance(step, jax.core.Tracer) else int(step)
    if known is not None:
        with jax.ensure_compile_time_eval():
            now = next((then for due, then in cases if due(np.int64(known))), otherwise)
        return now(*operands)

    def branch(due, then, *args):
        with traffic.only_when(due):
            return vary(then(*args), operands)

    idle = lambda *args: vary(otherwise(*args), operands)
    number = sum(jnp.int32(i) * jnp.bool_(due(step)) for i, (due, _) in enumerate(cases, 1))
    return lax.switch(number, [idle, *(partial(branch, *case) for case in cases)], *operands)


@contextlib.contextmanager
def at_step(step: int) -> Iterator[None]:
    """What is traced inside is for this step, and for others on which the same is due."""
    token = _STEP.set(step)
    try:
        yield
    finally:
        _STEP.reset(token)
