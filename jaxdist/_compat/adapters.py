"""The entries of `table.ADAPTED`, with the arguments that they had."""

import functools
import importlib
import inspect
from collections.abc import Callable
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


def means(
    axis: Any,
    compress: Any,
    kind: str = "increments",
    *,
    reference: bool = True,
    aggregate: Any = None,
) -> Any:
    """Means and sums over all workers. Increments without a reference are now called changes."""
    kind = "changes" if kind == "increments" and not reference else kind
    exchange = importlib.import_module("jaxdist.exchange")
    return exchange.means(axis, compress, kind, aggregate=aggregate)


@functools.cache
def clock() -> type:
    """`Clock` with the positional arguments that it had before `spread` became the fourth."""
    new = importlib.import_module("jaxdist.config").Clock
    parameters = dict(inspect.signature(new).parameters)
    spread = parameters.pop("spread").replace(kind=inspect.Parameter.KEYWORD_ONLY)
    signature = inspect.Signature([*parameters.values(), spread])

    class MakesNew(type):
        def __call__(cls, *args: Any, **options: Any) -> Any:
            if cls is not old:  # a subclass of the user's
                return super().__call__(*args, **options)
            return new(**signature.bind(*args, **options).arguments)

        def __instancecheck__(cls, value: Any) -> bool:
            return isinstance(value, new) if cls is old else super().__instancecheck__(value)

    old = MakesNew("Clock", (new,), {"__signature__": signature})
    return old


ADAPTERS: dict[str, Callable[[], Any]] = {
    "Clock": clock,
    "Means": lambda: means,
    "check_budget": lambda: check_budget,
    "choice": lambda: choice,
    "chunk_shapes": lambda: importlib.import_module("jaxdist._compat.evaluation").chunk_shapes,
    "image": lambda: image,
    "integer": lambda: integer,
    "integers": lambda: integers,
    "placed": lambda: importlib.import_module("jaxdist._compat.evaluation").placed,
    "rate": lambda: rate,
}
"""By old name, a function that returns the adapter, so that JAX is imported only on use."""


def _checks() -> Any:
    return importlib.import_module("jaxdist.checks")  # which imports JAX, and this package
