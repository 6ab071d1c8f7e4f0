"""The optax transformations that enclose a running `update`, read from Python's call stack.

optax tells a transformation nothing about the chain or wrapper that calls it, but their `update`
functions are on the stack while it is traced. Reading them adds nothing to a compiled program.
The result is used for warnings only: if optax renames a variable, a warning is lost and no number
changes.
"""

import inspect
import warnings
from collections.abc import Iterator, Mapping, Sequence
from types import FrameType, FunctionType
from typing import Any, NamedTuple

import optax

LIBRARIES = ("jax", "jaxlib", "optax", "flax", "equinox", "jaxdist", "contextlib")


class Stage(NamedTuple):
    """One element of a chain: its `update` function and its state."""

    update: Any
    state: optax.OptState


class Surroundings(NamedTuple):
    """What encloses the running `update`.

    Attributes:
        wrappers: the names of the optax functions and classes around it, innermost first.
        before: the stages of enclosing chains that have already run.
        after: the stages of enclosing chains that are still to run.
        lookaheads: the `sync_period` of each `optax.lookahead` around it.
    """

    wrappers: list[str]
    before: list[Stage]
    after: list[Stage]
    lookaheads: list[int]


def surroundings() -> Surroundings:
    """The wrappers and chain stages around the caller.

    `MultiSteps` with one micro-step is omitted. So are chains outside a mask, because their other
    stages may act on other parameters.
    """
    found = Surroundings([], [], [], [])
    for frame in _frames():
        if _package(frame) != "optax":
            continue
        name, variables = frame.f_code.co_qualname.partition(".")[0], frame.f_locals
        if name == "MultiSteps" and not _accumulates(variables):
            continue
        found.wrappers.append(name)
        if name == "lookahead" and isinstance(period := variables.get("sync_period"), int):
            found.lookaheads.append(period)
        if name in ("chain", "named_chain") and "masked" not in found.wrappers:
            stages, running = _stages(variables), len(variables.get("new_state", ()))
            found.before.extend(stages[:running])
            found.after.extend(stages[running + 1 :])
    return found


def names(update: Any, *, masked: bool = True) -> set[str]:
    """The names of the optax and jaxdist factories that an `update` function is built from.

    Args:
        update: the `update` of a transformation.
        masked: whether to include transformations that act on only some of the parameters.

    Example:
        >>> sorted(names(optax.chain(optax.clip(1.0), optax.trace(0.9)).update))
        ['chain', 'clip', 'trace', 'with_extra_args_support']
    """
    return {each.__qualname__.partition(".")[0] for each in _built_from(update, masked)}


def sam_cycles(update: Any) -> list[int]:
    """The `sync_period` of each `optax.contrib.sam` without `opaque_mode` in an `update`."""
    found = [f for f in _built_from(update, True) if f.__name__ == "transparent_update_fn"]
    periods = (inspect.getclosurevars(f).nonlocals.get("sync_period") for f in found)
    return [period for period in periods if isinstance(period, int)]


def _built_from(update: Any, masked: bool) -> Iterator[FunctionType]:
    """An `update` function of optax or jaxdist, and all those that it calls."""
    if not isinstance(update, FunctionType):
        return
    if update.__module__.partition(".")[0] not in ("optax", "jaxdist"):
        return
    if update.__qualname__.partition(".")[0] in ("masked", "partition") and not masked:
        return
    yield update
    variables = inspect.getclosurevars(update).nonlocals
    inner = [*variables.get("update_fns", ())]
    inner += [v.update for v in variables.values() if isinstance(v, optax.GradientTransformation)]
    for each in inner:
        yield from _built_from(each, masked)


def warn(message: str) -> None:
    """Issues a `UserWarning` that points at the user's call, however deep the wrappers are."""
    outside = (i for i, frame in enumerate(_frames()) if _package(frame) not in LIBRARIES)
    warnings.warn(message, stacklevel=next(outside, 1) + 1)


def _frames() -> Iterator[FrameType]:
    """The stack, innermost first, without the frames of this module other than `warn`."""
    frame = inspect.currentframe()
    while frame is not None:
        if frame.f_globals is not globals() or frame.f_code.co_name == "warn":
            yield frame
        frame = frame.f_back


def _package(frame: FrameType) -> str:
    return frame.f_globals.get("__name__", "").partition(".")[0]


def _accumulates(variables: Mapping[str, Any]) -> bool:
    """Whether this is the frame of a `MultiSteps.update` that may take several micro-steps."""
    steps = variables.get("k_steps")
    return "should_skip_update" in variables and not (isinstance(steps, int) and steps == 1)


def _stages(variables: Mapping[str, Any]) -> Sequence[Stage]:
    """The stages of the `chain` or `named_chain` whose `update` has these local variables."""
    if (state := variables.get("state")) is None:
        return []
    if "transforms" in variables:
        return [Stage(tx.update, state[name]) for name, tx in variables["transforms"]]
    return [Stage(*pair) for pair in zip(variables.get("update_fns", ()), state, strict=False)]
