"""The end of a failed command that a thread would keep alive."""

import subprocess
import sys

import pytest

PROGRAM = """
import threading
from jaxdist.launch.deadline import exit_within

if {stuck}:
    threading.Thread(target=threading.Event().wait).start()
print("buffered")
exit_within({seconds}, 7)
"""


@pytest.mark.parametrize(("stuck", "seconds", "status"), [(True, 0, 7), (False, 10**6, 0)])
def test_only_a_process_that_is_stuck_is_ended(stuck, seconds, status):
    command = [sys.executable, "-c", PROGRAM.format(stuck=stuck, seconds=seconds)]
    ended = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=120)
    assert (ended.returncode, ended.stdout) == (status, "buffered\n")
