"""Format versions of the files that jaxdist stores and reads back.

Writers call `stamped` and readers call `opened`. A file without a version was written by jaxdist
0.1.0 (format 1) or 0.2.0 (format 2). See docs/stored_formats.md.
"""

import contextlib
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from jaxdist._version import __version__

KEY = "jaxdist_format"
"""The key under which a file records its format version."""

VERSIONS = {
    "checkpoint": 3,
    "config": 3,
    "log": 3,
    "summary": 3,
    "diverged": 3,
    "lock": 3,
    "wandb": 3,
    "comparison": 3,
    "sharpness": 3,
    "robustness": 3,
    "export": 3,
    "labels": 3,
    "continual": 3,
    "study": 3,
    "clients": 1,
    "labelling": 1,
}
"""For each kind of file, the version that is written, which is also the newest that can be read."""


class NewerFormatError(ValueError):
    """A file was written by a newer jaxdist, in a format that this one cannot read."""


def stamped(kind: str, content: Mapping[str, Any]) -> dict[str, Any]:
    """A copy of `content` with the current format version of its kind.

    Example:
        >>> stamped("summary", {"steps": 10})
        {'steps': 10, 'jaxdist_format': 3}
    """
    return {**content, KEY: VERSIONS[kind]}


def opened(kind: str, content: Any, where: object) -> Any:
    """What was read from a file, without its format version, once that has been checked.

    Args:
        kind: a key of `VERSIONS`.
        content: the file's content. Anything without a version is returned as it is.
        where: the file, for error messages.

    Raises:
        NewerFormatError: if the version is newer than this jaxdist can read.
        ValueError: if the version is not an integer.

    Example:
        >>> opened("summary", {"steps": 10, "jaxdist_format": 3}, "summary.json")
        {'steps': 10}
    """
    if not isinstance(content, Mapping) or KEY not in content:
        return content
    version = str(content[KEY])  # archives and safetensors metadata hold it as an array or as text
    if not version.isdecimal():
        raise ValueError(
            f"{where} has {KEY}={version[:40]!r}, which is not a version. Nothing was changed"
        )
    if int(version) > VERSIONS[kind]:
        raise NewerFormatError(
            f"{where} was written by a newer jaxdist ({kind} format {version}; jaxdist "
            f"{__version__} reads up to format {VERSIONS[kind]}). Nothing was changed; upgrade "
            f"jaxdist to open it"
        )
    return {key: value for key, value in content.items() if key != KEY}


def check_file(kind: str, path: Path) -> None:
    """Raises a `NewerFormatError` if a newer jaxdist wrote a JSON file that may be replaced.

    A file that is missing or cannot be parsed passes; whoever needs its content reports that.
    """
    with contextlib.suppress(OSError, json.JSONDecodeError, UnicodeDecodeError):
        if path.is_file():
            opened(kind, json.loads(path.read_text()), path)
