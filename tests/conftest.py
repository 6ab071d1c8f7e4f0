"""Eight CPU devices for every test, no implicit broadcasting across ranks, and quick compiling.

Compiling is most of what the tests spend time on. So XLA's back end does not optimize unless
XLA_FLAGS says otherwise (`XLA_FLAGS= pytest` tests what users run), also not in the processes
that tests start; and what one process has compiled no other needs to (`startup/sitecustomize.py`).
"""

import functools
import gc
import importlib.metadata
import os
import runpy
import shutil
import signal
import sys
import tempfile
from pathlib import Path

JAX = os.environ["TESTS_JAX"] = ".".join(importlib.metadata.version("jax").split(".")[:2])
FLAGS = [
    "--xla_backend_optimization_level=0",
    "--xla_llvm_disable_expensive_passes=true",
    "--xla_cpu_parallel_codegen_split_count=1",
]
if JAX == "0.10":  # XLA has since removed this flag, and aborts on flags that it does not know
    FLAGS.append("--xla_cpu_use_fusion_emitters=false")
os.environ.setdefault("XLA_FLAGS", " ".join(FLAGS))
STARTUP = Path(__file__).parent / "startup"
FIRST = "TESTS_COMPILED" not in os.environ  # neither pytest-xdist nor .ci/run has made a cache
if FIRST:
    os.environ["TESTS_COMPILED"] = tempfile.mkdtemp(prefix="compiled-")
if str(STARTUP) not in (paths := os.environ.get("PYTHONPATH", "")).split(os.pathsep):
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [str(STARTUP), paths]))
if not hasattr(sys.modules.get("sitecustomize"), "CHANGES"):
    assert "jax" not in sys.modules
    runpy.run_path(str(STARTUP / "sitecustomize.py"))

sys.modules["gcsfs"] = None  # so gs:// is refused, and no test reaches Cloud Storage by mistake

import jax  # noqa: E402
import pytest  # noqa: E402

from tests import shared  # noqa: E402

collect_ignore = ["startup"]
jax.config.update("jax_num_cpu_devices", 8)
jax.config.update("jax_numpy_rank_promotion", "raise")


def pytest_sessionstart():
    """Starts all eight devices before a test asks for fewer.

    pytest captures no output here, so if XLA aborts on a flag, its message reaches the terminal.
    """
    jax.devices()
    if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:  # in the background of a shell script
        signal.signal(signal.SIGINT, signal.default_int_handler)  # or tests of Ctrl-C would hang


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """What is imported for the tests stays, so no search for garbage goes through it."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown():
    """Collects a test's garbage, and exempts what it leaves in caches from later collections.

    The caches grow to gigabytes, and each full collection through them would take seconds.
    """
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()


def _with_room(call):
    return call()


# CPython keeps frames in blocks of 16 KiB, which it maps and unmaps whenever the stack crosses from
# one to the next. JAX's deep stacks lose a tenth of their time that way. This oversized frame gets
# a block of 2 MiB, half of which is left for the frames that it calls.
_with_room.__code__ = _with_room.__code__.replace(co_stacksize=2**17)


def pytest_itemcollected(item):
    item.setup = functools.partial(_with_room, item.setup)
    item.runtest = functools.partial(_with_room, item.runtest)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Files with slow tests come first, lest one of pytest's processes is left alone with them.

    Examples of the documents and docstrings are slow ones: most compile programs of their own.
    """
    for item in items:
        if not item.nodeid.startswith("tests/"):
            item.add_marker(pytest.mark.slow)
    slow = {item.path for item in items if item.get_closest_marker("slow")}
    items.sort(key=lambda item: item.path not in slow)


def pytest_unconfigure():
    if FIRST:
        shutil.rmtree(os.environ["TESTS_COMPILED"], ignore_errors=True)


@pytest.fixture(scope="session", autouse=True)
def shared_programs():
    """Runs of the same parts (see `tiny_runs`) trace and compile their steps once in a process."""
    with pytest.MonkeyPatch.context() as patch:
        for module, name, instead in shared.PATCHES:
            patch.setattr(module, name, instead)
        yield


@pytest.fixture
def programs_of_its_own(monkeypatch):
    """A test of how a run starts compiles all that a run alone compiles."""
    for module, name, instead in shared.PATCHES:
        monkeypatch.setattr(module, name, instead.__wrapped__)


@pytest.fixture
def with_plots(monkeypatch):
    """Runs draw their plots, which takes longer than a small run; without this they do not."""
    monkeypatch.setenv("TESTS_DRAW", "1")
