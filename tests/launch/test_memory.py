"""The host memory that a process may still take."""

import math

import pytest

from jaxdist.launch.memory import available_memory

LINUX = {
    "proc/meminfo": "MemTotal:  900 kB\nMemFree:  10 kB\nMemAvailable:  500 kB\n",
    "proc/self/status": "VmHWM:\t  300 kB\nVmRSS:\t  100 kB\n",
}


@pytest.mark.parametrize(
    ("files", "kilobytes"),
    [
        ({}, math.inf),
        (LINUX, 500),
        (LINUX | {"sys/fs/cgroup/memory.max": "max\n"}, 500),
        (LINUX | {"sys/fs/cgroup/memory.max": f"{400 * 1024}\n"}, 300),
        (LINUX | {"sys/fs/cgroup/memory/memory.limit_in_bytes": f"{250 * 1024}\n"}, 150),
        (LINUX | {"sys/fs/cgroup/memory/memory.limit_in_bytes": f"{2**63 - 4096}\n"}, 500),
    ],
)
def test_the_lower_of_the_machines_and_the_containers_room(tmp_path, files, kilobytes):
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert available_memory(tmp_path) == 1024 * kilobytes
