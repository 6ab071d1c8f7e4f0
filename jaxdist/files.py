"""Atomic file writes: the old file stays in place until the new one is complete."""

import io
import os
from pathlib import Path
from typing import Any

from jaxdist import storage
from jaxdist.storage import naming as naming
from jaxdist.storage import replaceable as replaceable


def write_atomically(path: str | os.PathLike[str], content: str | bytes) -> None:
    """Writes a file so that it is the old one or the new one at any time.

    Only a regular file is ever replaced. A link to one stays, and what it leads to is replaced.

    Args:
        path: the file or a `gs://` address; its folder is created if it is missing.
        content: the whole of it; text is written in UTF-8.

    Raises:
        OSError: if it cannot be written, with its name, or is a folder, a device, a pipe or a
            socket; what was there stays.
        ValueError: if the path is empty, or an address that `storage.path` refuses.

    Example:
        >>> import pathlib, tempfile
        >>> with tempfile.TemporaryDirectory() as folder:
        ...     path = pathlib.Path(folder) / "table.md"
        ...     write_atomically(path, "new")
        ...     path.read_text()
        'new'
    """
    storage.write(storage.path("path", os.fspath(path)), content)


def write_figure(path: str | os.PathLike[str], figure: Any) -> None:
    """Draws a figure of matplotlib into a file, in the format that the path's ending names.

    Args:
        path: the file; its folder is created if it is missing.
        figure: the figure.

    Raises:
        OSError: as from `write_atomically`.
        ValueError: if matplotlib knows no such format.
    """
    drawn, suffix = io.BytesIO(), Path(path).suffix
    figure.savefig(drawn, dpi=max(120, figure.dpi), format=suffix.removeprefix(".") or "png")
    write_atomically(path, drawn.getvalue())
