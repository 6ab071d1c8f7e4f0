"""Checks of the model outputs in a `View`, before labels are spent on them."""

import warnings
from collections.abc import Iterable, Iterator
from typing import Any

import jax.numpy as jnp
import numpy as np

_AXES = {"probs": 0, "features": 0, "deviations": 0, "committee": 1, "rankings": 1}
"""The fields that hold model outputs, each with the axis of its examples."""
_SLACK = 0.05
"""How far probabilities may sum from 1: enough for bfloat16, and for rounding in a text file."""


def not_finite(view: Any, needs: Iterable[str]) -> np.ndarray:
    """Which examples have NaN or infinite outputs, in the shape of `view.allowed`."""
    found = np.zeros(np.shape(view.allowed), bool)
    for name, x in _fields(view, needs):
        found |= _broken(name, x, found.ndim)
    return found


def check(view: Any, needs: Iterable[str], k: int, strategy: str) -> None:
    """Checks the outputs of the examples that can affect the selection.

    Warns if all allowed examples look the same, so that only their order decides.

    Raises:
        ValueError: if outputs are not finite, or are not probabilities where they must be.
    """
    allowed = np.asarray(view.allowed, bool)
    for name, x in _fields(view, needs):
        used = allowed
        if name == "features" and view.labels is not None:
            used = allowed | (np.asarray(view.labels) >= 0)
        if (wrong := used & _broken(name, x, allowed.ndim)).any():
            raise ValueError(
                f"view.{name} is NaN or infinite for {wrong.sum()} examples, first for example "
                f"{np.argwhere(wrong)[0, -1]}. Check whether the model has diverged, or exclude "
                f"these examples from view.allowed"
            )
        pools = zip(x, allowed, strict=True) if allowed.ndim > 1 else [(x, allowed)]
        for values, may in pools:
            if name in ("probs", "committee"):
                _check_probabilities(name, values, may)
            if may.sum() > k and (why := _uninformative(name, values, may)):
                warnings.warn(
                    f"{strategy}: view.{name} {why}, so the selection may just follow the order "
                    f"of the pool. Check the model, or use the strategy random()",
                    stacklevel=3,
                )


def _fields(view: Any, needs: Iterable[str]) -> Iterator[tuple[str, np.ndarray]]:
    """The outputs that a strategy needs, in float32 or wider, with the examples' axis first."""
    shape = np.shape(view.allowed)
    for name in (name for name in needs if name in _AXES):
        x, axis = np.asarray(getattr(view, name)), len(shape) - 1 + _AXES[name]
        if x.ndim <= axis or x.shape[axis] != shape[-1]:
            raise ValueError(
                f"view.{name} has shape {list(x.shape)}: expected the {shape[-1]} examples of "
                f"view.allowed on axis {axis}"
            )
        x = x.astype(jnp.promote_types(x.dtype, np.float32), copy=False)
        yield name, np.moveaxis(x, axis, len(shape) - 1)


def _broken(name: str, x: np.ndarray, leading: int) -> np.ndarray:
    """Strategies compute in float32, so larger numbers count as infinite."""
    axes, largest = tuple(range(leading, x.ndim)), np.finfo(np.float32).max
    fine = x.max(axes) <= largest
    if name != "rankings":  # where -inf marks a missing document
        fine &= x.min(axes) >= -largest
    return ~fine


def _check_probabilities(name: str, x: np.ndarray, allowed: np.ndarray) -> None:
    if x.ndim < 2:
        return  # the strategy names the shape that it needs
    with np.errstate(invalid="ignore", over="ignore"):  # rows that are not allowed hold anything
        least, sums = x.min(-1), x.sum(-1)
    wrong = (least < -1e-6) | (np.abs(sums - 1) > _SLACK)
    wrong[~allowed] = False
    if wrong.any():
        at = tuple(np.argwhere(wrong)[0])
        raise ValueError(
            f"view.{name} must hold probabilities, but the values of example {at[0]} sum to "
            f"{sums[at]:.4g} and the smallest is {least[at]:.4g}. Apply jax.nn.softmax to logits"
        )


def _uninformative(name: str, x: np.ndarray, allowed: np.ndarray) -> str | None:
    """Why the outputs of one pool cannot rank its allowed examples, or None if they can."""
    rows = np.flatnonzero(allowed)

    def holds(test: Any) -> bool:  # a few examples usually settle it, without a copy of the pool
        return all(test(x[some]).all() for some in (rows[:8], rows))

    if name == "committee" and holds(lambda some: some == some[:, :1]):
        return "is the same for all members"
    if holds(lambda some: some == some[:1]):
        return "is the same for all allowed examples"
    if name == "probs" and holds(lambda some: some.max(-1) == 1):
        return "is certain of every allowed example"
    return None
