"""Keeping freed memory in glibc's allocator."""

import os
import platform
import subprocess
import sys
from types import SimpleNamespace

import pytest

from jaxdist.launch import allocator

PROGRAM = """
import resource, threading
from jaxdist.launch.allocator import keep_freed_memory

def faults():
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    bytearray(2**26)
    return resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before

print(faults() and faults())
assert keep_freed_memory()
thread = threading.Thread(target=lambda: print(faults() and faults()))
thread.start()
"""


@pytest.fixture
def unconfigured(monkeypatch):
    for name in list(os.environ):
        if name.startswith(("MALLOC_", "GLIBC_TUNABLES", "LD_PRELOAD")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("JAX_PLATFORMS", "cpu")


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
def test_a_thread_reuses_a_large_block_without_page_faults(unconfigured):
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True)
    after_import, after_the_call = map(int, output.split())
    assert after_import >= 32  # the block's pages, even if they are huge pages
    assert after_the_call < 16


@pytest.mark.parametrize(
    ("environment", "libc", "changed"),
    [
        ({}, "glibc", True),
        ({"GLIBC_TUNABLES": "glibc.pthread.rseq=0"}, "glibc", True),
        ({"GLIBC_TUNABLES": "glibc.pthread.rseq=0:glibc.malloc.hugetlb=1"}, "glibc", False),
        ({"MALLOC_ARENA_MAX": "8"}, "glibc", False),
        ({"JAX_PLATFORMS": "tpu,cpu"}, "glibc", False),
        ({}, "", False),
    ],
)
def test_when_the_allocator_is_left_alone(unconfigured, monkeypatch, environment, libc, changed):
    calls = []
    library = SimpleNamespace(mallopt=lambda *setting: calls.append(setting) or 1)
    monkeypatch.setattr(allocator, "ctypes", SimpleNamespace(CDLL=lambda name: library))
    monkeypatch.setattr(allocator, "platform", SimpleNamespace(libc_ver=lambda: (libc, "")))
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    assert allocator.keep_freed_memory() is changed
    assert bool(calls) is changed
