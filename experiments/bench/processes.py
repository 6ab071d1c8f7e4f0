"""Real processes for benchmarks."""

import contextlib
import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from jaxdist.launch.children import Children

CHILD = "--child"
"""The flag by which a benchmark knows that it is one of the processes."""

PATIENCE = 5.0  # seconds that processes on standby have to end by themselves


class Standby:
    """Processes that do what they are asked, and sleep in between.

    Each answers every line of its standard input with one, and ends when there are no more.

    Args:
        commands: the command of each process.
    """

    def __init__(self, commands: Sequence[Sequence[str]]):
        self._commands = commands

    def __enter__(self) -> "Standby":
        self._children = Children().__enter__()
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self._processes = [self._children.start(command, **pipes) for command in self._commands]
        return self

    def __exit__(self, *error: Any) -> None:
        for process in self._processes:
            with contextlib.suppress(BrokenPipeError):
                process.stdin.close()  # which ends it
        deadline = time.monotonic() + PATIENCE
        for process in self._processes:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(max(0.0, deadline - time.monotonic()))
        self._children.__exit__(*error)

    def run(self, steps: int) -> float:
        """All take `steps` more steps; returns the seconds until the last is done."""
        start = time.perf_counter()
        self.ask(f"run {steps}")
        return time.perf_counter() - start

    def ask(self, request: str) -> list[str]:
        """What each answers.

        Raises:
            RuntimeError: if one has ended.
        """
        for process in self._processes:
            with contextlib.suppress(BrokenPipeError):
                print(request, file=process.stdin, flush=True)
        answers = [process.stdout.readline().strip() for process in self._processes]
        if not all(answers):
            raise RuntimeError(f"process {answers.index('')} has ended")
        return answers


def pinned(rank: int, num: int) -> list[str]:
    """The words before a command that give one of `num` processes its own share of the cores."""
    cores = sorted(os.sched_getaffinity(0))
    share = max(1, len(cores) // num)
    own = cores[rank * share % len(cores) :][:share]
    return ["taskset", "--cpu-list", ",".join(map(str, own))]


def free_port() -> int:
    """A port of this machine that nobody uses."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def run(
    module: str,
    num: int,
    patience: float,
    *,
    address: str = "127.0.0.1",
    port: int | None = None,
    before: Sequence[Sequence[str]] | None = None,
) -> list[dict[str, Any]]:
    """Runs this command line `num` times, with `--child`, as the processes of one JAX program.

    Each prints, last, a line of JSON with its results.

    Args:
        module: the benchmark's module.
        num: how many processes.
        patience: seconds after which they are killed.
        address: where the others reach process 0.
        port: the port there; None for a free one of this machine.
        before: for each process the words before its command; none is left at the end.

    Returns:
        The results of each process.

    Raises:
        SystemExit: if one fails, with the end of its output, or takes too long.
    """
    environment = {name: v for name, v in os.environ.items() if not name.startswith("JAX_")}
    environment |= {
        "PYTHONPATH": str(Path(__file__).parents[2]),
        "JAX_PLATFORMS": "cpu",
        "JAX_COORDINATOR_ADDRESS": f"{address}:{port or free_port()}",
        "JAX_NUM_PROCESSES": str(num),
    }
    command = [sys.executable, "-m", module, *sys.argv[1:], CHILD]
    deadline = time.monotonic() + patience
    results = []
    with Children() as children:
        processes = [
            children.start(
                [*words, *command],
                env=environment | {"JAX_PROCESS_ID": str(i)},
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
            )
            for i, words in enumerate(before or [()] * num)
        ]
        for process in processes:
            try:
                output = process.communicate(timeout=max(0.0, deadline - time.monotonic()))[0]
            except subprocess.TimeoutExpired:
                message = f"process {len(results)} of {num} took more than {patience} s"
                raise SystemExit(message) from None
            if process.returncode:
                raise SystemExit(f"a process ended with {process.returncode}:\n{output[-3000:]}")
            results.append(json.loads(output.splitlines()[-1]))
    return results
