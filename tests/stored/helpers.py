"""What the tests of stored files share."""

import importlib
import json
import warnings
from pathlib import Path
from typing import Any


def command(name: str, *argv: str) -> None:
    """Runs `jaxdist NAME ...` in this process; the names of 0.1.0 are deprecated but work."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        importlib.import_module(f"jaxdist.cli.{name}").main(argv)


def read(path: Path) -> Any:
    """The content of a JSON file."""
    return json.loads(path.read_text())


def snapshot(folder: Path) -> dict[Path, bytes]:
    """The content of every file in a folder."""
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}
