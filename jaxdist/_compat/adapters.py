"""The functions of `table.ADAPTED`, with the arguments that they had."""

import importlib
from typing import Any


def check_budget(budget: float) -> None:
    """Requires a number in (0, 1]."""
    _checks().check_fraction("budget", budget)


def choice(name: str, value: Any, allowed: tuple[str, ...]) -> None:
    """Requires one of the `allowed` names."""
    _checks().check_choice(name, value, allowed)


def image(input_shape: Any, minimum: int = 1) -> None:
    """Requires a shape (height, width, channels) with sides of at least `minimum` pixels."""
    _checks().check_image("input_shape", input_shape, minimum)


def integer(name: str, value: Any, minimum: int = 1) -> None:
    """Requires an integer of at least `minimum`."""
    _checks().check_integer(name, value, minimum)


def integers(name: str, values: Any) -> None:
    """Requires a tuple of positive integers."""
    _checks().check_sizes(name, values)


def rate(name: str, value: Any) -> None:
    """Requires a number in [0, 1)."""
    _checks().check_fraction(name, value, "[0, 1)")


def _checks() -> Any:
    return importlib.import_module("jaxdist.checks")  # which imports JAX, and this package
