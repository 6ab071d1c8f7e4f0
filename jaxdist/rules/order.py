"""Warnings about transformations that undo or distort a sync, given where they stand."""

from collections import OrderedDict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import jax
import numpy as np
import optax

from jaxdist.rules import enclosing
from jaxdist.traffic import Due

RESCALING = ("scale", "clip", "add_", "trace", "ema", "apply_every", "reduce_on_plateau")
"""Prefixes of the names of optax transformations that change the size of an update."""

_OWN_COPY = {
    optax.contrib.ScheduleFreeState: "a schedule-free optimizer",
    optax.contrib.COCOBState: "COCOB",
    optax.contrib.MadgradState: "MADGRAD",
}
_OWN_RATE = {
    optax.contrib.ProdigyState: "Prodigy",
    optax.contrib.DoWGState: "DoWG",
    optax.contrib.MechanicState: "mechanize",
}
_LOOKAHEAD = (
    "optax.lookahead(sync_period={0}) is around a rule, and resets the parameters at steps on "
    "which the rule does not sync, which partly undoes the syncs. Make sync_period a multiple of "
    "the rule's period, or wrap only the optimizer"
)
_SAM_CYCLE = (
    "optax.contrib.sam(sync_period={0}) comes before a rule that syncs in the middle of SAM's "
    "cycle, and SAM then undoes the sync. Make the rule's period a multiple of {0}, or set "
    "opaque_mode=True"
)
_STEPS = np.arange(2**16)
"""The steps at which the schedules of a rule and a wrapper are compared."""
_AFTER = (
    "a transformation comes after a rule, so that workers will not agree on the parameters;"
    " a rule goes last in a chain: optax.chain(optimizer, rule), as rules.compose does"
)
_MULTI_STEPS = (
    "optax.MultiSteps is around a rule, which then communicates at every micro-step of a step that "
    "is due, and syncs at the wrong steps if step= counts micro-steps. Wrap only the optimizer, "
    "and give the period in micro-steps: rules.compose(optax.MultiSteps(optimizer, k), rule, axis, "
    "period=k * period)"
)
_IF_FINITE = (
    "optax.apply_if_finite is around a rule. A worker that skips a step would miss the collective, "
    "which hangs on several devices. Wrap only the optimizer: "
    "rules.compose(optax.apply_if_finite(optimizer, n), rule, axis)"
)
_RESCALED = (
    "optax.contrib.{0} is around a rule and rescales its syncs, so workers will not agree on the "
    "parameters. {1}"
)
_REMEDY = "Use the rule 'average_gradients', or rules.compose(..., reset_inner=True)"
# By optax's name: the wrapper's state, the warning, and whether `average_gradients` is affected.
_AROUND = {
    "MultiSteps": (optax.MultiStepsState, _MULTI_STEPS, True),
    "apply_if_finite": (optax.ApplyIfFiniteState, _IF_FINITE, True),
    "schedule_free": (
        optax.contrib.ScheduleFreeState,
        _RESCALED.format("schedule_free", f"Put the schedule-free optimizer first. {_REMEDY}"),
        False,
    ),
    "mechanize": (
        optax.contrib.MechanicState,
        _RESCALED.format("mechanize", "Wrap only the optimizer"),
        False,
    ),
}


def is_rule(state: Any) -> bool:
    """Whether this part of an optimizer state is a rule's, as `rules.base.State` describes it."""
    named = isinstance(state, tuple) and {"count", "metrics"} <= {*getattr(state, "_fields", ())}
    return named and isinstance(state.metrics, Mapping)


def holds_rule(state: Any, last: bool = False) -> bool:
    """Whether an optimizer state contains a rule; with `last`, one that must end its chain."""
    parts = filter(is_rule, jax.tree.leaves(state, is_leaf=is_rule))
    return any(not last or getattr(rule, "last", True) for rule in parts)


def check_order(state: optax.OptState) -> None:
    """Checks an optimizer state for transformations that undo or distort a sync.

    The `init` of `compose` and `rules.metrics` call this, and a rule's `update` detects most of the
    same mistakes by itself.

    Warns:
        UserWarning: if a transformation comes after a rule; if `MultiSteps`, `apply_if_finite`,
            `schedule_free` or `mechanize` is around a rule; or if the optimizer before a rule
            recomputes the parameters from its own state (schedule-free, COCOB, MADGRAD) or tunes
            a learning rate for each worker that biases the average (Prodigy, DoWG, `mechanize`).

    Example:
        >>> import warnings, jax.numpy as jnp, jaxdist, optax
        >>> tx = optax.chain(jaxdist.rules.local_sgd("w"), optax.adam(0.1))
        >>> with warnings.catch_warnings(record=True) as caught:
        ...     warnings.simplefilter("always")
        ...     jaxdist.rules.check_order(tx.init(jnp.ones(3)))
        >>> str(caught[0].message)[:39]
        'a transformation comes after a rule, so'
    """
    for problem in dict.fromkeys(_problems(state)):
        enclosing.warn(problem)


def check_update(state: optax.OptState, syncs: Sequence[Due | None] = ()) -> None:
    """Warns about the transformations around the rule whose `update` is running.

    Args:
        state: the rule's own state.
        syncs: when each of its syncs is due; None for every step.
    """
    around, last = enclosing.surroundings(), getattr(state, "last", True)
    problems = [
        message
        for name, (_, message, always) in _AROUND.items()
        if name in around.wrappers and (always or last)
    ]
    if last:
        problems += _own_copies([stage.state for stage in around.before])
        problems += _misaligned(around, syncs)
        later = (n for stage in around.after for n in enclosing.names(stage.update, masked=False))
        if any(name.startswith(RESCALING) for name in later):
            problems.append(_AFTER)
    for problem in dict.fromkeys(problems):
        enclosing.warn(problem)


def _misaligned(around: enclosing.Surroundings, syncs: Sequence[Due | None]) -> Iterator[str]:
    """A warning for each wrapper whose own cycle does not line up with the rule's syncs."""
    cycles = [n for stage in around.before for n in enclosing.sam_cycles(stage.update)]
    if not syncs or not (cycles or around.lookaheads):
        return
    due = np.zeros(len(_STEPS), bool)
    with jax.ensure_compile_time_eval():
        for sync in syncs:
            due |= True if sync is None else np.asarray(sync(_STEPS))
    for period in around.lookaheads:
        if not due[period - 1 :: period].all():
            yield _LOOKAHEAD.format(period)
    for period in cycles:
        if (due & ((_STEPS + 1) % period != 0)).any():
            yield _SAM_CYCLE.format(period)


def _problems(state: Any) -> Iterator[str]:
    if is_rule(state) or not holds_rule(state):
        return
    parts = _parts(state)
    if type(state) in (tuple, OrderedDict):  # of optax.chain and optax.named_chain
        parts = [p for p in parts if not isinstance(p, optax.SnapshotState | optax.MonitorState)]
        ruled = [i for i, part in enumerate(parts) if holds_rule(part, last=True)]
        if ruled:
            yield from _own_copies(parts[: ruled[-1]])
            if len(ruled) < len(parts) - ruled[0]:
                yield _AFTER
    for kind, message, always in _AROUND.values():
        if isinstance(state, kind) and holds_rule(state, last=not always):
            yield message
    for part in parts:
        yield from _problems(part)


def _own_copies(state: Any) -> Iterator[str]:
    """A warning for each optimizer in this state that would undo or bias a sync."""
    if name := _OWN_COPY.get(type(state)):
        yield (
            f"{name} comes before a rule. It recomputes the parameters from its own state, which "
            f"is not synced, so each worker undoes the syncs. {_REMEDY}"
        )
    elif name := _OWN_RATE.get(type(state)):
        yield (
            f"{name} comes before a rule and tunes a separate learning rate on each worker. If the "
            f"workers' data differ, their average can end far from the common optimum. Use the "
            f"rule 'average_gradients', or an optimizer with a fixed learning rate"
        )
    elif type(state).__name__ != "ResetEveryState":  # which restarts from the synced parameters
        for part in _parts(state):
            yield from _own_copies(part)


def _parts(state: Any) -> list[Any]:
    """The optimizer states directly inside this one."""
    is_state = lambda node: node is not state and isinstance(node, tuple | OrderedDict)
    return [part for part in jax.tree.leaves(state, is_leaf=is_state) if is_state(part)]
