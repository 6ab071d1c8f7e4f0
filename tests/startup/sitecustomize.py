"""What pytest's processes and all that they start have compiled they find again, also each other's.

Python runs this at its start, as this folder is in PYTHONPATH. JAX's cache lacks two things: that
an entry is written at once, for processes that read it meanwhile or are killed, and that processes
other than the first of several write entries. The processes of an index share a folder.

Both need patches of JAX's private modules, which only save time. The patches apply to the releases
in `PATCHED`. With any other release the tests run without a cache: more slowly, but they run.

And runs draw their plots only where TESTS_DRAW is set, as that takes longer than a small run.
"""

import contextlib
import functools
import gc
import importlib.abc
import importlib.machinery
import os
import sys
import threading
import types

PATCHED = ("0.10", "0.12")
"""The releases of JAX with which the patches have been tested."""


def _at_once(lru_cache):
    """An entry is there as a whole or, as on a full disk, not at all."""

    def put(self, key, value):
        path = self.path / f"{key}{lru_cache._CACHE_SUFFIX}"
        part = path.with_name(f"{path.name}.{os.getpid()}")
        with contextlib.suppress(OSError):
            part.write_bytes(value)
            part.replace(path)

    lru_cache.LRUCache.put = put


def _from_all(compiler):
    """Every process writes."""

    def write(key, seconds, module, backend, executable, host_callbacks=()):  # 0.12 passes none
        if not host_callbacks:
            compiler.compilation_cache.put_executable_and_time(
                key, module, executable, backend, int(seconds)
            )

    compiler._cache_write = write


def _as_it_is(compilation_cache):
    """Compressing what is read once or twice takes longer than it saves."""
    compilation_cache.compress_executable = lambda executable: executable
    compilation_cache.decompress_executable = lambda executable: executable


def _one_context(mlir):
    """A thread keeps its MLIR context. Making one is a fifth of the cost of a small program.

    A program that is compiled while another is being lowered gets its own, or it would end up
    inside the other.
    """
    make = mlir.make_ir_context
    of_thread = functools.cache(lambda thread: make())
    idle = lambda: mlir.ir.Context.current is None
    mlir.make_ir_context = lambda: of_thread(threading.get_ident()) if idle() else make()


def _drawn_if_asked(loop):
    plots = loop.plots
    draw = lambda *args: plots.draw(*args) if "TESTS_DRAW" in os.environ else []
    loop.plots = types.SimpleNamespace(draw=draw)


CHANGES = {"jaxdist.training.loop": _drawn_if_asked}
OF_JAX = {
    "jax._src.lru_cache": _at_once,
    "jax._src.compiler": _from_all,
    "jax._src.compilation_cache": _as_it_is,
    "jax._src.interpreters.mlir": _one_context,
}


class _Changing(importlib.abc.MetaPathFinder):
    """Changes modules when they are imported, lest a process that needs no JAX imports it."""

    def find_spec(self, name, path, target=None):
        if name not in CHANGES:
            return None
        spec = importlib.machinery.PathFinder.find_spec(name, path, target)
        run = spec.loader.exec_module

        def changed(module):
            run(module)
            CHANGES[name](module)

        spec.loader.exec_module = changed
        return spec


if folder := os.environ.get("TESTS_COMPILED"):
    gc.set_threshold(100_000)  # importing and tracing make many objects, and little garbage
    os.environ.setdefault("JAX_TRACEBACK_IN_LOCATIONS_LIMIT", "0")  # lowering is quicker without
    if os.environ.get("TESTS_JAX") in PATCHED:
        CHANGES |= OF_JAX
        os.environ["JAX_COMPILATION_CACHE_DIR"] = os.path.join(
            folder, os.environ.get("JAX_PROCESS_ID", "alone")
        )
        os.environ["JAX_PERSISTENT_CACHE_MIN_COMPILE_TIME_SECS"] = "0"
    sys.meta_path.insert(0, _Changing())
