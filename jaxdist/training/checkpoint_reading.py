"""Reads a checkpoint's note, and explains why a checkpoint cannot be read."""

import contextlib
import gc
import json
import logging
import re
import sys
import time
import zlib
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from jaxdist import formats, storage
from jaxdist.training import migration
from jaxdist.training.checkpoint_folders import steps_in

_NOTE = {"config": dict, "digest": list, "workers": int, "log": dict}

_LOST = re.compile(r"^(DATA_LOSS|OUT_OF_RANGE|NOT_FOUND)|ZSTD_decompress|Truncated Zstd")
"""How TensorStore reports a file that is corrupt, truncated or missing."""


class DamagedError(ValueError):
    """A checkpoint fails one of its own checks."""


def checksum(note: Mapping[str, Any]) -> int:
    """A number by which a damaged note is noticed; it is no signature."""
    return zlib.crc32(json.dumps(note, sort_keys=True).encode())


def read_note(directory: storage.Location, step: int) -> tuple[int, dict[str, Any]]:
    """A checkpoint's format version, and its note in the current format."""
    with readable(directory, step, "note"):
        note = json.loads(storage.read(directory / str(step) / "note" / "metadata").decode())
        formats.opened("checkpoint", note, f"checkpoint {directory / str(step)}")
        if not isinstance(note, dict) or note.pop("checksum", None) != checksum(note):
            raise DamagedError("its note is not the one that was saved")
        version = note.get(formats.KEY, 1 if "told" in note else 2)
        if version == 1:
            note |= {"log": note["told"], "config": migration.pinned(note["config"])}
        if odd := [key for key, kind in _NOTE.items() if not isinstance(note.get(key), kind)]:
            raise ValueError(f"its note has no valid {', '.join(odd)}")
    return version, {key: note[key] for key in _NOTE}


@contextlib.contextmanager
def readable(directory: storage.Location, step: int, item: str) -> Iterator[None]:
    """Turns whatever goes wrong in reading into one error that names the checkpoint."""
    try:
        with _quiet():
            yield
    except formats.NewerFormatError:
        raise
    except Exception as error:
        folder = directory / str(step)
        earlier = [s for s in steps_in(directory) if s < step]
        instead = f"resume from step {earlier[-1]}" if earlier else "restart from step 0"
        advice = (
            f"It is damaged: move it out of {directory.name}/ to {instead}"
            if _is_damage(error, folder / item)
            else "It may be intact, so keep it: check that its files are readable, and that "
            "the model, optimizer and rule are the ones that saved it. A copy of the workdir "
            f"without it would {instead}"
        )
        reason = next(iter(str(error).splitlines()), type(error).__name__)
        raise ValueError(
            f"checkpoint {folder} cannot be restored ({reason[:120]}). Nothing was changed. "
            f"{advice}"
        ) from None


def _is_damage(error: BaseException | None, item: Path) -> bool:
    """Whether a failure to read `item` proves damage, rather than a mismatch or an I/O problem."""
    try:
        if not storage.is_remote(item):
            item.stat()
        elif not storage.files(item):
            return True
    except OSError as missing:
        return isinstance(missing, FileNotFoundError)
    while error is not None:
        if isinstance(error, DamagedError | json.JSONDecodeError | UnicodeDecodeError):
            return True
        if _LOST.search(str(error)):
            return True
        error = error.__cause__ or error.__context__
    return False


@contextlib.contextmanager
def _quiet() -> Iterator[None]:
    """Keeps what the readers' threads print about a failed read off the console."""
    before, sys.unraisablehook = sys.unraisablehook, lambda _: None
    loggers = [logging.getLogger(name) for name in ("asyncio", "absl")]
    levels = [logger.level for logger in loggers]
    for logger in loggers:
        logger.setLevel(logging.CRITICAL)
    try:
        yield
    except Exception:
        time.sleep(0.2)  # other reads of the same checkpoint are still failing
        gc.collect()
        raise
    finally:
        sys.unraisablehook = before
        for logger, level in zip(loggers, levels, strict=True):
            logger.setLevel(level)
