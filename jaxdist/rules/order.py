"""Where rules stand in a chain, as its state shows it, and warnings about wrong orders."""

import warnings
from itertools import pairwise
from typing import Any

import jax
import optax


def is_rule(state: Any) -> bool:
    """Whether this part of an optimizer state is a rule's, as `rules.base.State` describes it."""
    return isinstance(state, tuple) and {"count", "metrics"} <= {*getattr(state, "_fields", ())}


def check_order(state: optax.OptState) -> None:
    """Looks at where rules stand in a chain, as its state shows it.

    Warns:
        UserWarning: if a transformation comes after a rule, which then works on what is not yet the
            change of the parameters; or if `optax.MultiSteps` is around one, where it communicates
            at every micro-step and the extra argument `step` is wrong.

    Example:
        >>> import warnings, jax.numpy as jnp, jaxdist, optax
        >>> tx = optax.chain(jaxdist.rules.local_sgd("w"), optax.adam(0.1))
        >>> with warnings.catch_warnings(record=True) as caught:
        ...     warnings.simplefilter("always")
        ...     jaxdist.rules.check_order(tx.init(jnp.ones(3)))
        >>> str(caught[0].message)[:39]
        'a transformation comes after a rule, so'
    """
    parts = jax.tree.leaves(state, is_leaf=lambda s: s is not state and isinstance(s, tuple))
    parts = [part for part in parts if isinstance(part, tuple)]
    ruled = [_holds_rule(part) for part in parts]
    last = [_holds_rule(part, last=True) for part in parts]
    if type(state) is tuple and any(before and not after for before, after in pairwise(last)):
        warnings.warn(
            "a transformation comes after a rule, so that workers will not agree on the parameters;"
            " a rule goes last in a chain: optax.chain(optimizer, rule), as rules.compose does",
            stacklevel=3,
        )
    if isinstance(state, optax.MultiStepsState) and any(ruled):
        warnings.warn(
            "optax.MultiSteps is around a rule, which then communicates at every micro-step of a "
            "step that is due; leave out step=..., which would count micro-steps, or accumulate "
            "gradients before the chain",
            stacklevel=3,
        )
    for part in parts:
        if not is_rule(part):
            check_order(part)


def _holds_rule(state: Any, last: bool = False) -> bool:
    parts = filter(is_rule, jax.tree.leaves(state, is_leaf=is_rule))
    return any(not last or getattr(rule, "last", True) for rule in parts)


def check_update(state: optax.OptState) -> None:
    """Warns about the transformations around the rule whose `update` is running."""
