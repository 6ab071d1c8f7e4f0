"""The folders of a run's checkpoints: which are complete, and which an interrupted save left."""

import contextlib
import json
import logging
import shutil
from pathlib import Path

from jaxdist import formats, storage

COMMITTED = "commit_success.txt"
"""The marker that Orbax writes last into a checkpoint, as it did for jaxdist 0.1.0 and 0.2.0."""

log = logging.getLogger(__name__)


def steps_in(directory: str | Path) -> list[int]:
    """The steps of the complete checkpoints in a directory, which need not exist; ascending.

    A checkpoint is complete once it holds the file `COMMITTED`. One of format 1 or 2 needs no such
    file, since its folder got its name only when it was complete.
    """
    folders = _folders(storage.located(directory))
    return sorted(int(name) for name, complete in folders.items() if complete)


def _folders(directory: storage.Location) -> dict[str, bool]:
    """For each folder that is named after a step, whether its checkpoint is complete."""
    if storage.is_remote(directory):
        files = set(storage.files(directory))
        names = {file.partition("/")[0] for file in files if "/" in file}
        return {
            name: f"{name}/{COMMITTED}" in files or _was_renamed(directory / name)
            for name in names
            if name.isdecimal()
        }
    with contextlib.suppress(FileNotFoundError):
        folders = [each for each in directory.iterdir() if each.name.isdecimal()]
        return {folder.name: _is_committed(folder) for folder in folders}
    return {}


def _is_committed(folder: Path) -> bool:
    """Raises if it cannot be told, as an unreadable checkpoint must not be taken for incomplete."""
    try:
        (folder / COMMITTED).stat()
    except (FileNotFoundError, NotADirectoryError):
        return _was_renamed(folder)
    return True


def _was_renamed(folder: storage.Location) -> bool:
    """Whether its note is of format 1 or 2, whose saves ended by renaming the folder."""
    try:
        note = json.loads(storage.read(folder / "note" / "metadata"))
    except (FileNotFoundError, NotADirectoryError, ValueError):
        return False
    return isinstance(note, dict) and "checksum" in note and formats.KEY not in note


def remove_incomplete(directory: storage.Location) -> None:
    """Removes what interrupted saves have left, and nothing else that is in the directory."""
    left = [directory / name for name, complete in _folders(directory).items() if not complete]
    if not storage.is_remote(directory):
        left += directory.glob("*.orbax-checkpoint-tmp*")  # left by jaxdist 0.1.0 and 0.2.0
        left = [folder for folder in left if folder.is_dir() and not folder.is_symlink()]
    for folder in left:
        log.warning("removing %s, whose save was interrupted", folder)
        if storage.is_remote(folder):
            for name in storage.files(folder):
                storage.remove(folder / name)
        else:
            shutil.rmtree(folder)
