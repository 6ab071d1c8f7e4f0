"""How much host memory this process may still take."""

import math
import re
from pathlib import Path

_CONTAINER_LIMITS = ("sys/fs/cgroup/memory.max", "sys/fs/cgroup/memory/memory.limit_in_bytes")


def available_memory(root: Path = Path("/")) -> float:
    """The bytes that Linux and the container's limit leave; infinite where that is unknown.

    Args:
        root: the folder that holds `proc` and `sys`.
    """
    left = [_kilobytes(root / "proc/meminfo", "MemAvailable", math.inf)]
    resident = _kilobytes(root / "proc/self/status", "VmRSS", 0)
    for name in _CONTAINER_LIMITS:
        if (limit := _text(root / name).strip()).isdecimal():
            left.append(int(limit) - resident)
    return min(left)


def _kilobytes(file: Path, field: str, default: float) -> float:
    """A field of a file in /proc, in bytes."""
    found = re.search(rf"^{field}:\s+(\d+) kB", _text(file), re.MULTILINE)
    return 1024 * int(found[1]) if found else default


def _text(file: Path) -> str:
    try:
        return file.read_text(errors="replace")
    except OSError:
        return ""
