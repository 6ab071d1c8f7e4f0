"""The real Cloud Storage clients, which must never run outside a loopback-only namespace."""

import os
import shutil
import signal
import subprocess
import sys
from importlib.machinery import PathFinder
from pathlib import Path

import pytest

from tests.processes import python_path

ISOLATED = ["unshare", "--map-root-user", "--net"]


@pytest.mark.slow
def test_two_hosts_are_killed_in_a_save_resume_and_export(tmp_path):
    """`scenario.py` holds the checks, including those of bad input and of conditional writes."""
    if not all(map(PathFinder.find_spec, ["gcsfs", "gcp_storage_emulator"])):
        pytest.skip("needs the extra gcs and gcp-storage-emulator")
    if not shutil.which("unshare") or subprocess.run([*ISOLATED, "true"]).returncode:
        pytest.skip("cannot create a network namespace, outside which no cloud client may run")
    with subprocess.Popen(
        [*ISOLATED, sys.executable, Path(__file__).with_name("scenario.py")],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": python_path(), "XDG_CACHE_HOME": str(tmp_path)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    ) as scenario:
        try:
            output = scenario.communicate(timeout=600)[0]
        except BaseException:
            os.killpg(scenario.pid, signal.SIGKILL)
            raise
    assert scenario.returncode == 0, output[-4000:]
    assert "one winner in each" in output
