"""The command line with the real Cloud Storage clients, against the emulator.

Run it from an empty folder, in a network namespace with loopback alone:
`unshare --map-root-user --net python scenario.py`. It prints a line for each check that passes.
"""

import concurrent.futures
import contextlib
import io
import os
import re
import signal
import socket
import subprocess
import sys
import threading
from pathlib import Path

WORDS = "--config digits --rule diloco --rule.period 3 --workers 2 --no-progress --log_every 1"
WORDS += " --steps 12 --checkpoint_every 4 --checkpoint_seconds 0 --eval_every 0 --eval_models mean"

HOST = """
import sys
from jaxdist.cli.train import main
for workdir in sys.argv[2:]:
    main([*sys.argv[1].split(), "--workdir", workdir])
"""


def start_hosts(*workdirs):
    """Two processes, each with a working, temporary and home directory of its own."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        joined = {"JAX_COORDINATOR_ADDRESS": f"127.0.0.1:{probe.getsockname()[1]}"}
    hosts = []
    for index in "01":
        folder = Path(f"host{index}").absolute()
        folder.mkdir(exist_ok=True)
        own = {"JAX_PROCESS_ID": index, "TMPDIR": str(folder), "HOME": str(folder)}
        environment = {k: v for k, v in os.environ.items() if k != "JAX_COMPILATION_CACHE_DIR"}
        hosts.append(
            subprocess.Popen(
                [sys.executable, "-c", HOST, WORDS, *workdirs],
                cwd=folder,
                env=environment | joined | own | {"JAX_NUM_PROCESSES": "2"},
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
            )
        )
    return hosts


def wait_for(hosts, status):
    try:
        outputs = [host.communicate(timeout=300)[0] for host in hosts]
    finally:
        for host in hosts:
            host.kill()
    assert [host.returncode for host in hosts] == [status] * 2, outputs
    return outputs


def command(main, words, status):
    """Runs a command in this process, and returns its only line on stderr."""
    errors, code = io.StringIO(), 0
    with contextlib.redirect_stderr(errors), contextlib.redirect_stdout(io.StringIO()):
        try:
            main(words.split())
        except SystemExit as stop:
            code = stop.code
    assert code == status, (code, errors.getvalue())
    assert errors.getvalue().count("\n") == (status != 0), errors.getvalue()
    return errors.getvalue().strip()


def killed_and_resumed(emulator):
    import numpy as np

    from jaxdist import storage
    from jaxdist.cli import export
    from jaxdist.training import metrics
    from jaxdist.training.checkpoint import read_note, steps_in

    hosts, refused = start_hosts("gs://test/cut"), []

    def fault(method, name):
        if method == "POST" and "/4/state/ocdbt.process_1/" in name and not refused:
            refused.append(name)
            return 503
        if method == "POST" and name == "test/cut/checkpoints/8/state/manifest.ocdbt":
            for host in hosts:
                host.kill()
            return 503
        return None

    emulator.fault = fault
    wait_for(hosts, -signal.SIGKILL)
    emulator.fault = lambda method, name: (
        403 if "failing/checkpoints/8/state/ocdbt" in name else None
    )
    cut, whole = storage.located("gs://test/cut"), storage.located("gs://test/whole")
    assert refused
    assert steps_in(cut / "checkpoints") == [4]
    assert storage.files(cut / "checkpoints" / "8")
    assert metrics.read(cut / "metrics.jsonl")[-1]["step"] >= 8
    print("killed in the save of step 8: step 4 is complete despite a 503; metrics reach step 8")

    outputs = wait_for(start_hosts(str(cut), str(whole), "gs://test/failing"), 1)
    assert "removing gs://test/cut/checkpoints/8" in outputs[0], outputs
    assert steps_in(cut / "checkpoints") == [8, 12]
    digests = [read_note(run / "checkpoints", 12)[1]["digest"] for run in (cut, whole)]
    losses = [[x.get("loss") for x in metrics.read(run / "metrics.jsonl")] for run in (cut, whole)]
    assert digests[0] == digests[1]
    assert losses[0] == losses[1]
    assert len(losses[0]) == 13
    print(f"resumed: {len(digests[0])} state digests and all losses equal an uninterrupted run's")

    for run in (cut, whole):
        command(export.main, f"{run} {run.name}.npz", 0)
    with np.load("cut.npz") as resumed, np.load("whole.npz") as uninterrupted:
        names = [name for name in resumed.files if name.startswith("params/")]
        assert names
        assert all(resumed[name].tobytes() == uninterrupted[name].tobytes() for name in names)
    print(f"exported from the bucket: {len(names)} arrays are equal bit for bit")

    for output in outputs:
        failure = "^error: checkpoint gs://test/failing/checkpoints/8 cannot be saved: .* step 4$"
        assert re.search(failure, output, re.MULTILINE), output
        assert "Traceback" not in output, output
    assert steps_in("gs://test/failing/checkpoints") == [4]
    command(export.main, "gs://test/failing earlier.npz", 0)  # verifies the stored digests
    print(re.findall("error: .*", outputs[0])[0])


def bad_input(emulator):
    from jaxdist import storage
    from jaxdist.cli import train
    from jaxdist.training.lock import Lease

    def refused(workdir, pattern):
        line = command(train.main, f"{WORDS} --workdir {workdir}", 2)
        assert re.search(pattern, line), line
        print(line)

    refused("gs://missing/run", "cannot be written: the bucket does not exist$")
    assert list(emulator.storage.buckets) == ["test"]
    emulator.fault = lambda method, name: None if method == "GET" else 403
    refused("gs://test/new", "cannot be written: permission denied by the bucket$")
    emulator.fault = lambda method, name: None
    with Lease(storage.located("gs://test/new")):
        refused("gs://test/new", f"is in use by process {os.getpid()}")


def races():
    from jaxdist import storage

    barrier = threading.Barrier(4)

    def wins(worker):
        won = []
        for number in range(10):
            version = storage.read_versioned(f"gs://test/rounds/{number // 2}").version
            barrier.wait(60)
            if storage.write_if(f"gs://test/rounds/{number // 2}", bytes([worker]), version):
                won.append(number)
            barrier.wait(60)
        return won

    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        won = [number for each in pool.map(wins, range(4)) for number in each]
    assert sorted(won) == list(range(10)), won
    print("4 writers raced in 10 rounds of conditional writes: one winner in each")


if __name__ == "__main__":
    from emulator import serving

    os.environ["JAX_PLATFORMS"] = "cpu"
    with serving() as served:
        import jax

        jax.config.update("jax_num_cpu_devices", 2)
        killed_and_resumed(served)
        bad_input(served)
        races()
