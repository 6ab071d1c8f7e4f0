"""Keeps freed memory in glibc's allocator, so that each step on a CPU does not fault it in again.

XLA allocates a program's temporaries with `malloc` on every call. By default glibc maps large
blocks afresh and unmaps them when they are freed, so the kernel zeroes every page in every step.
"""

import ctypes
import importlib.util
import os
import platform

_M_TRIM_THRESHOLD, _M_MMAP_MAX, _M_ARENA_MAX = -1, -4, -8  # from malloc.h
# One arena, because the arenas of other threads always map blocks of over 64 MiB afresh.
_SETTINGS = {_M_ARENA_MAX: 1, _M_MMAP_MAX: 0, _M_TRIM_THRESHOLD: 2**31 - 1}


def keep_freed_memory() -> bool:
    """Makes this process reuse freed memory instead of returning it to the system.

    The `jaxdist` commands that run a model call this; `import jaxdist` does not. In your own
    program, call it before JAX starts its threads. Resident memory then stays near its peak, and
    all threads share one arena. No result changes.

    Returns:
        Whether the allocator was changed. It is left alone without glibc, where JAX may use an
        accelerator, and if the environment configures it with a `MALLOC_*` variable or a
        `glibc.malloc` entry in `GLIBC_TUNABLES`.
    """
    configured = any(name.startswith("MALLOC_") for name in os.environ)
    if configured or "glibc.malloc." in os.environ.get("GLIBC_TUNABLES", ""):
        return False
    if platform.libc_ver()[0] != "glibc" or not _only_cpu():
        return False
    mallopt = ctypes.CDLL(None).mallopt
    return all(mallopt(option, value) for option, value in _SETTINGS.items())


def release_freed_memory() -> None:
    """Returns the pages of freed blocks to the system, as after a peak; nothing without glibc."""
    if platform.libc_ver()[0] == "glibc":
        ctypes.CDLL(None).malloc_trim(0)


def _only_cpu() -> bool:
    """Whether JAX will compute on the CPU, judged without starting it."""
    if platforms := os.environ.get("JAX_PLATFORMS"):
        return platforms.partition(",")[0] == "cpu"
    return not any(importlib.util.find_spec(name) for name in ("libtpu", "jax_plugins"))
