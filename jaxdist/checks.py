"""Validation of numeric and path arguments."""

import inspect
import numbers
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, NoReturn

import jax
import numpy as np

from jaxdist._compat import flags as old_flags
from jaxdist._compat.table import UNUSED_OPTIONS

LARGEST = 2**31 - 1
"""Of the integers of JAX, which have 32 bits."""


def reject(name: str, value: Any, allowed: str) -> NoReturn:
    """Raises the ValueError for an argument: its name, its value, and what is allowed."""
    shown = repr(value) if isinstance(value, str) else value
    raise ValueError(f"{name}={shown}: allowed are {allowed}")


def check_above(name: str, value: Any, low: float = 0) -> None:
    """Raises a ValueError unless `value` is a finite number above `low`."""
    if not _real(value) or not low < value < np.inf:
        reject(name, value, f"finite numbers above {low}")


def check_least(name: str, value: Any, low: float = 0) -> None:
    """Raises a ValueError unless `value` is a finite number of at least `low`."""
    if not _real(value) or not low <= value < np.inf:
        reject(name, value, f"finite numbers from {low}")


def check_integer(
    name: str, value: Any, least: int, most: int | None = None, note: str = ""
) -> None:
    """Raises a ValueError unless `value` is an integer from `least` to `most`.

    Args:
        name: of the argument, for the error.
        value: the argument.
        least: the smallest that is allowed.
        most: the largest; None for that of 32 bits.
        note: what the error says of the bound: of `most`, or of `least` without it.

    Example:
        >>> check_integer("rank", 6, 1, 6)  # both bounds are inclusive
        >>> check_integer("rank", 7, 1, 6, ", the parameters")
        Traceback (most recent call last):
        ValueError: rank=7: allowed are integers to 6, the parameters
    """
    integer = isinstance(value, numbers.Integral) and not isinstance(value, bool)
    if integer and int(value) > (LARGEST if most is None else most):
        bound = f"to {LARGEST}" if most is None else f"to {most}{note}"
    elif not integer or int(value) < least:
        bound = f"from {least}{note if most is None else ''}"
    else:
        return
    reject(name, value, f"integers {bound}")


def check_sizes(name: str, values: Any) -> None:
    """Raises a ValueError unless `values` is a tuple or a list of integers from 1."""
    sizes = isinstance(values, tuple | list)
    if not sizes or not all(isinstance(v, numbers.Integral) and int(v) >= 1 for v in values):
        reject(name, values, "tuples of integers from 1")


def check_image(name: str, shape: Any, least: int = 1) -> None:
    """Raises a ValueError unless `shape` is of an image with sides of at least `least` pixels."""
    check_sizes(name, shape)
    if len(shape) != 3 or min(shape[:2]) < least:
        reject(name, shape, f"(height, width, channels) with height and width from {least}")


def check_seed(seed: Any) -> None:
    """Raises a ValueError unless NumPy's generators take `seed`: an integer of 63 bits."""
    check_integer("seed", seed, 0, 2**63 - 1)


def check_key(key: jax.Array | None, what: str) -> jax.Array:
    """The PRNG key; raises a ValueError without one, and says `what` draws random numbers."""
    if key is None:
        raise ValueError(f"key=None: allowed is a PRNG key, as {what} draws random numbers")
    return key


def check_steps(name: str, value: Any, last: int = LARGEST) -> np.ndarray:
    """The array of one or several steps; raises a ValueError unless they are from 0 to `last`."""
    steps = np.asarray(value)
    if steps.dtype.kind not in "iu" or ((steps < 0) | (steps > last)).any():
        reject(name, value, f"integers from 0{f' to {last}' if last < LARGEST else ''}")
    return steps


def check_scalar(name: str, value: Any) -> None:
    """Raises a ValueError unless `value` is one number, traced or not."""
    if shape := np.shape(value):
        raise ValueError(f"{name} of shape {list(shape)}: allowed is a scalar")


def check_period(name: str, value: Any) -> None:
    """Raises a ValueError unless `value` is a Python integer of at least 1."""
    if isinstance(value, bool) or not isinstance(value, numbers.Integral) or value < 1:
        hint = "(with optax.inject_hyperparams, name it in static_args)"
        reject(name, value, f"integers from 1 {hint}")


def check_between(name: str, value: Any, low: float, high: float) -> None:
    """Raises a ValueError if a concrete `value` is outside [low, high]; traced ones pass."""
    if isinstance(value, jax.core.Tracer):
        return
    number = _scalar(value)
    if not low <= number <= high:
        reject(name, value, f"numbers in [{low}, {high}]")


def check_positive(name: str, value: Any) -> None:
    """Raises a ValueError if a concrete `value` is not above 0 and finite; traced ones pass."""
    if isinstance(value, jax.core.Tracer):
        return
    if not 0 < _scalar(value) < np.inf:
        reject(name, value, "finite numbers above 0")


def check_fraction(name: str, value: Any, interval: str = "(0, 1]") -> None:
    """Raises a ValueError unless `value` is a number between 0 and 1.

    Args:
        name: of the argument, for the error.
        value: the argument.
        interval: "(0, 1]", "[0, 1)", "(0, 1)" or "[0, 1]": with a round bracket without that end.

    Example:
        >>> check_fraction("dropout", 0, "[0, 1)")  # the closed end is accepted
        >>> check_fraction("dropout", 1, "[0, 1)")
        Traceback (most recent call last):
        ValueError: dropout=1: allowed are numbers in [0, 1)
    """
    ends = {0: interval[0] == "[", 1: interval[-1] == "]"}
    if not _real(value) or not (0 < value < 1 or ends.get(value, False)):
        reject(name, value, f"numbers in {interval}")


def check_choice(name: str, value: Any, allowed: tuple[Any, ...]) -> None:
    """Raises a ValueError if `value` is none of `allowed`."""
    if value not in allowed:
        reject(name, value, ", ".join(map(repr, allowed)))


def check_unused(factory: Callable[..., Any], beside: str, **options: Any) -> None:
    """Raises a ValueError for an option that changes nothing beside another one.

    At the factory's default it is no mistake; traced values pass. The rules that accepted such an
    option in 0.1.0 give a `DeprecationWarning` instead.

    Args:
        factory: whose options they are.
        beside: the other option as it is, for the error.
        **options: those without an effect.

    Example:
        >>> def average(*, apply="delta", mix=0.5):
        ...     check_unused(average, f"{apply=}", mix=mix)
        >>> average(mix=0.5)  # the default is accepted
        >>> average(mix=0.2)
        Traceback (most recent call last):
        ValueError: mix=0.2 changes nothing with apply='delta': allowed is 0.5, its default
    """
    for name, value in options.items():
        default = usual = inspect.signature(factory).parameters[name].default
        if isinstance(value, jax.core.Tracer):
            continue
        if isinstance(value, jax.Array):  # of the parameters' type, by optax.inject_hyperparams
            usual = np.asarray(default, value.dtype)
        if np.asarray(value) == usual:
            continue
        if factory.__module__.startswith("jaxdist.") and factory.__name__ in UNUSED_OPTIONS:
            old_flags.ignored(f"{name}={value}", f"{factory.__name__} ignores it with {beside}")
        else:
            raise ValueError(
                f"{name}={value} changes nothing with {beside}: allowed is {default}, its default"
            )


def _scalar(value: Any) -> float:
    """A concrete number; NaN for what is none."""
    number = np.asarray(value)  # comparing a jax.Array within a trace would be a part of it
    return np.nan if number.ndim or number.dtype.kind in "OSU" else float(number)


def _real(value: Any) -> bool:
    return isinstance(value, numbers.Real) and not isinstance(value, bool)


def local_path(name: str, value: Any) -> Path:
    """The path of a file or folder that the operating system can open, with `~` expanded.

    Args:
        name: of the argument, for the error.
        value: the path.

    Raises:
        ValueError: if it is empty, an address such as `gs://bucket/run`, or of an unknown user.

    Example:
        >>> local_path("workdir", "runs/a").as_posix()
        'runs/a'
    """
    text = str(value)
    if not text.strip():
        raise ValueError(f"{name}={text!r}: allowed is a path")
    if re.match(r"[A-Za-z][A-Za-z0-9+.-]+:/", text):
        raise ValueError(
            f"{name}={text!r}: allowed is a local path: mount the storage (gcsfuse, s3fs, NFS) "
            f"and give the folder in it"
        )
    try:
        return Path(text).expanduser()
    except RuntimeError as error:
        raise ValueError(f"{name}={text!r}: allowed is ~ of a known user ({error})") from None
