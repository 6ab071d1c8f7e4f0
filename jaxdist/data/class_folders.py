"""Lists data sets that have a folder per class, and reports the files that are left out."""

import logging
import os
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TypeVar

import numpy as np

from jaxdist.checks import local_path
from jaxdist.data.interfaces import Source

log = logging.getLogger(__name__)
S = TypeVar("S", bound=Source)

TOOL_FOLDERS = frozenset(
    {"__MACOSX", "__pycache__", "@eaDir", "$RECYCLE.BIN", "System Volume Information", "lost+found"}
)
"""Skipped, like everything whose name starts with a dot."""


def sources_in(
    path: str,
    parts: Mapping[str, str],
    make: Callable[[str, Path, list[str]], S],
    endings: tuple[str, ...],
    *,
    legacy: bool = False,
) -> tuple[list[S], list[str]]:
    """A source for each part of a folder, and the classes, which are the folders in "train".

    Args:
        path: the folder.
        parts: the folders in it, by the options "train" and "test" that name them.
        make: `make(part, folder, classes)`, a source of the files in a folder per class.
        endings: of these files.
        legacy: as of `labelled_files`.

    Raises:
        ValueError: if a folder is missing or without files, or a class has none to train on.
    """
    root = local_path("path", path)
    if not root.is_dir():
        raise ValueError(
            f"path={str(path)!r} is not a folder: allowed is one with a folder a class"
        )
    classes = _classes(_inside(root, "train", str(parts["train"])), legacy)
    sources = []
    for option, name in zip(parts, map(str, parts.values()), strict=True):
        part = _inside(root, option, name)
        if unknown := sorted({*_classes(part, legacy)} - {*classes}):
            raise ValueError(f"{option}={name!r}: class {unknown[0]!r} has no training files")
        sources.append(make(option, part, classes))
        if not len(sources[-1]):
            raise ValueError(
                f"{option}={name!r}: {str(part)!r} holds no file in a folder a class: allowed are "
                f"those that end in {', '.join(endings)}"
            )
    if empty := sorted({*range(len(classes))} - {*sources[0].labels.tolist()}):
        raise ValueError(f"train={str(parts['train'])!r}: class {classes[empty[0]]!r} has no files")
    return sources, classes


def labelled_files(
    folder: Path, classes: list[str], endings: tuple[str, ...], *, legacy: bool = False
) -> tuple[list[str], np.ndarray, Counter[str]]:
    """The files of each class, with one warning that counts all other files.

    Args:
        folder: holds a folder per class.
        classes: their names.
        endings: of the files to list, in lower case; capitals match too.
        legacy: list as jaxdist 0.2.0 did, which entered hidden and tool folders, but no linked
            folder within a class.

    Returns:
        The files' paths relative to `folder`, sorted within each class; their classes, `[N]` int32;
        and the number of skipped files by cause.

    Raises:
        OSError: if a folder cannot be listed.
    """
    skipped: dict[str, list[str]] = {}
    files: dict[str, list[str]] = {name: [] for name in classes}
    for entry in sorted(os.scandir(folder), key=lambda entry: entry.name):
        if not entry.is_dir():
            skipped.setdefault("outside the class folders", []).append(entry.name)
        elif entry.name in files or _hidden(entry.name):
            for file, cause in _walk(folder, entry.name, endings, legacy):
                if cause:
                    skipped.setdefault(cause, []).append(file)
                elif entry.name in files:
                    files[entry.name].append(file)
    counts = _report(folder, skipped)
    sizes = [len(files[name]) for name in classes]
    labels = np.repeat(np.arange(len(classes), dtype=np.int32), sizes)
    return [file for name in classes for file in sorted(files[name])], labels, counts


def all_files(folder: Path, endings: tuple[str, ...]) -> list[str]:
    """The sorted paths, with "/", of the files below a folder; one warning counts the others."""
    found: dict[str, list[str]] = {}
    for file, cause in _walk(folder, ".", endings, False):
        found.setdefault(cause or "", []).append(Path(file).as_posix())
    files = sorted(found.pop("", []))
    _report(folder, found)
    return files


def subfolders(folder: Path) -> list[str]:
    """The sorted names of the folders in a folder, without hidden and tools' folders."""
    return _classes(folder, False)


def _report(folder: Path, skipped: Mapping[str, list[str]]) -> Counter[str]:
    counts = Counter({cause: len(each) for cause, each in skipped.items()})
    if counts:
        causes = (f"{n} {cause}, such as {min(skipped[cause])!r}" for cause, n in counts.items())
        log.warning("Skipped %d files in %s: %s", counts.total(), folder, "; ".join(causes))
    return counts


def _walk(
    folder: Path, name: str, endings: tuple[str, ...], legacy: bool
) -> Iterator[tuple[str, str | None]]:
    """Every file below `folder / name`, with the cause for skipping it or None."""

    def unreadable(error: OSError) -> None:
        if not any(map(_hidden, Path(os.path.relpath(error.filename, folder)).parts)):
            raise error

    visited = set()
    for place, folders, files in os.walk(folder / name, onerror=unreadable, followlinks=not legacy):
        inside = os.path.relpath(place, folder)
        if (real := os.path.realpath(place)) in visited:
            folders.clear()
            yield inside, "linking to a folder that is already listed"
            continue
        visited.add(real)
        folders.sort()
        hidden = not legacy and any(map(_hidden, Path(inside).parts))
        for file in files:
            cause = None
            if hidden or file.startswith("."):
                cause = "hidden or in a tool's folder"
            elif not file.lower().endswith(endings):
                cause = f"not ending in {', '.join(endings)}"
            yield os.path.join(inside, file), cause


def _classes(part: Path, legacy: bool) -> list[str]:
    folders = (entry.name for entry in os.scandir(part) if entry.is_dir())
    return sorted(name for name in folders if legacy or not _hidden(name))


def _hidden(name: str) -> bool:
    return name.startswith(".") or name in TOOL_FOLDERS


def _inside(root: Path, option: str, folder: str) -> Path:
    part = root / folder
    if not part.is_dir():
        there = ", ".join(sorted(entry.name for entry in root.iterdir())[:8]) or "nothing"
        raise ValueError(f"{option}={folder!r} is no folder in {str(root)!r}, which holds {there}")
    return part
