"""Gradients turned so that they do not increase the loss on remembered examples."""

from collections.abc import Callable
from typing import Any

import jax
import jax.numpy as jnp
import optax
from jax import lax

from jaxdist.checks import check_between, check_integer, check_positive
from jaxdist.rules.base import PARTS, parts
from jaxdist.trees import check_alike, wide

_DAMPING = 1e-3
"""The part by which the diagonal of GEM's problem grows."""


def agem(*, eps: float = 1e-7) -> optax.GradientTransformationExtraArgs:
    """A-GEM: takes out of the gradient what goes against that of a memory.

    g <- g - <g, r> / (||r||^2 + eps) r  where <g, r> < 0

    A link of a chain, before the optimizer; with workers it stands after their mean gradient.

    Args:
        eps: what keeps the quotient finite, above 0.

    Returns:
        The transformation; `update(grads, state, params, ref_grad=r)`.

    Raises:
        ValueError: if `eps` is not above 0; in `update`, if `ref_grad` is missing or does not fit.

    Example:
        >>> tx, g = agem(), jnp.array([1.0, -2.0])
        >>> tx.update(g, tx.init(g), ref_grad=jnp.array([1.0, 1.0]))[0].round(2).tolist()
        [1.5, -1.5]

    Reference: Chaudhry et al. 2019, from memory.
    """
    check_positive("eps", eps)

    def turned(g, r):
        against = jnp.asarray(optax.tree.vdot(g, r))
        share = jnp.minimum(against, 0) / (optax.tree.norm(r, squared=True) + eps)
        return against < 0, jax.tree.map(lambda g, r: g - share * r, g, r)

    return _link(turned, "ref_grad", lambda g: g)


def gem(*, margin: float = 0.0, sweeps: int = 50) -> optax.GradientTransformationExtraArgs:
    """GEM: the nearest gradient that goes against that of no earlier task.

    g <- g + M^T v  where an <g, m_i> < 0,  v = argmin_{v >= margin} 1/2 v^T (M M^T + D) v +
    (M g)^T v,  D = 0.001 diag(M M^T)

    The authors' D is 0.001 I, the same for rows of norm 1; it leaves small gradients as they are.

    Args:
        margin: at least 0; above it the loss on earlier tasks is to fall.
        sweeps: rounds of coordinate descent for v, from 1.

    Returns:
        The transformation; `update(grads, state, params, ref_grads=M)`, a tree of `[m, ...]`. Rows
        of zeros do nothing.

    Raises:
        ValueError: for other numbers; in `update`, if `ref_grads` is missing or does not fit.

    Example:
        >>> tx, g = gem(), jnp.array([1.0, -2.0])
        >>> M = jnp.array([[1.0, 1.0], [1.0, 0.0]])
        >>> tx.update(g, tx.init(g), ref_grads=M)[0].round(2).tolist()
        [1.5, -1.5]

    Reference: Lopez-Paz and Ranzato 2017, from memory; coordinate descent is ours.
    """
    check_between("margin", margin, 0, jnp.inf)
    check_integer("sweeps", sweeps, 1)

    def turned(g, M):
        flat = lambda x: x.reshape(len(x), -1)
        over: Callable[..., Any] = lambda f, *trees: sum(jax.tree.leaves(jax.tree.map(f, *trees)))
        Mg = over(lambda m, g: flat(m) @ g.reshape(-1), M, g)
        gram = over(lambda m: flat(m) @ flat(m).T, M)
        gram += jnp.diag(_DAMPING * gram.diagonal() + 1e-30)

        def one(i, v):
            i = i % len(v)
            return v.at[i].set(jnp.maximum(v[i] - (gram[i] @ v + Mg[i]) / gram[i, i], margin))

        v = lax.fori_loop(0, sweeps * len(Mg), one, jnp.full_like(Mg, margin))
        add = lambda g, m: g + jnp.tensordot(v.astype(m.dtype), m, 1)
        return (Mg < 0).any(), jax.tree.map(add, g, M)

    return _link(turned, "ref_grads", lambda M: jax.tree.map(lambda m: m[0], M))


def _link(turned, name, like) -> optax.GradientTransformationExtraArgs:
    """The link that uses `turned(g, reference) -> (whether, new g)` with the argument `name`."""

    def update(updates, state, params=None, *, only=PARTS, **extra):
        del params
        if not parts(only).local:  # a rule's sync without a step, as in rules.base
            return updates, state
        if (reference := extra.get(name)) is None:
            raise ValueError(
                f"{name}=None: allowed is tx.update(grads, state, params, {name}=...), the "
                f"gradient on remembered examples"
            )
        check_alike(like(reference), updates, name, "the gradient")
        against, new = turned(wide(updates), wide(reference))
        choose = lambda g, n: jnp.where(against, n.astype(g.dtype), g)
        return jax.tree.map(choose, updates, new), state

    return optax.GradientTransformationExtraArgs(lambda params: optax.EmptyState(), update)
