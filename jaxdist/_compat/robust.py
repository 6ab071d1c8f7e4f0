"""`Aggregate.combine` as in 0.1.0, which took and returned one array in place of a list."""

import dataclasses
from collections.abc import Callable
from typing import Any

from jaxdist._compat import warn

_OLD = "Aggregate.combine with one array [W, n]"
_NEW = "a list of such arrays, for which it returns a list of arrays [n]"


@dataclasses.dataclass(frozen=True)
class Combine:
    """A `combine` that is written for either convention, and can be called by either.

    Nothing but a call tells them apart. The function is traced with a list first, and with the
    array if that fails or gives a result of the wrong shape.
    """

    function: Callable[..., Any]

    @classmethod
    def of(cls, function: Callable[..., Any]) -> "Combine":
        """Wraps the function, unless it is wrapped already."""
        return function if isinstance(function, cls) else cls(function)

    def __call__(self, rows: Any, good: Any, total: Callable[[Any], Any]) -> Any:
        if not isinstance(rows, list | tuple):
            warn.replaced(_OLD, _NEW)
            return self([rows], good, lambda terms: total(terms[0]))[0]
        try:
            combined = self.function(rows, good, total)
            shapes, expected = [x.shape for x in combined[: len(rows) + 1]], _shapes(rows)
            if shapes == expected:
                return combined
            raise ValueError(f"combine must return a list of arrays of shapes {expected}")
        except (AttributeError, IndexError, TypeError, ValueError):
            if (combined := self._of_arrays(rows, good, total)) is None:
                raise
        warn.replaced(_OLD, _NEW)
        return combined

    def _of_arrays(self, rows: Any, good: Any, total: Callable[[Any], Any]) -> list[Any] | None:
        """The result by the old convention; None if the function does not follow it either."""

        def of_one(term: Any) -> Any:
            if len(rows) > 1:
                raise NotImplementedError(
                    f"{_OLD} cannot use `total` when parameters are sharded in several ways; "
                    f"make it take {_NEW}"
                )
            return total([term])

        try:
            combined = [self.function(x, good, of_one) for x in rows]
            return combined if [x.shape for x in combined] == _shapes(rows) else None
        except (AttributeError, IndexError, TypeError, ValueError):
            return None


def _shapes(rows: Any) -> list[tuple[int, ...]]:
    return [x.shape[1:] for x in rows]
