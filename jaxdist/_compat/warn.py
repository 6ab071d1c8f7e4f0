"""Deprecation warnings that point at the user's code, and that a command-line user sees."""

import sys
import warnings
from types import FrameType
from typing import Any

_OURS = ("jaxdist", "experiments")
_MACHINERY = ("importlib", "_frozen_importlib", "runpy", "dataclasses", "functools", "tyro")
_SHOWN: dict[Any, Any] = {}  # the warnings module's record of what the commands have shown


def replaced(old: str, new: str) -> None:
    """Warns that `old` is deprecated in favour of `new`."""
    warn(f"{old} is deprecated; use {new}")


def warn(message: str) -> None:
    """Issues a `DeprecationWarning`.

    In a program, the warning belongs to the line that called into jaxdist, and Python's filters
    decide whether it is shown. Under one of the commands it counts as a warning of `__main__`,
    which Python shows by default, and takes one line of stderr. `-W` and `PYTHONWARNINGS` apply in
    both cases.
    """
    frame: FrameType | None = sys._getframe()
    level, user = 1, None
    while frame is not None and not _is_command(frame):
        if user is None and _package(frame) not in _OURS + _MACHINERY:
            user = frame
        level += user is None and not _is_import(frame)
        frame = frame.f_back
    if frame is None:
        warnings.warn(message, DeprecationWarning, stacklevel=level)
        return
    place = "" if user is None else f"{user.f_code.co_filename}, line {user.f_lineno}: "
    usual = warnings.formatwarning
    warnings.formatwarning = _one_line
    try:
        warnings.warn_explicit(
            place + message, DeprecationWarning, "jaxdist", 0, "__main__", _SHOWN
        )
    finally:
        warnings.formatwarning = usual


def _one_line(message: Warning | str, category: type[Warning], *_: Any, **__: Any) -> str:
    return f"{category.__name__}: {message}\n"


def _package(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__")).partition(".")[0]


def _is_import(frame: FrameType) -> bool:
    """Whether the frame is one of those that `warnings.warn` leaves out of its `stacklevel`."""
    return "importlib" in frame.f_code.co_filename and "_bootstrap" in frame.f_code.co_filename


def _is_command(frame: FrameType) -> bool:
    """Whether the frame is of the `jaxdist` command, or of a script of ours run by `python -m`."""
    name = frame.f_globals.get("__name__")
    module = getattr(frame.f_globals.get("__spec__"), "name", "")
    return name == "jaxdist.__main__" or (name == "__main__" and module.split(".")[0] in _OURS)
