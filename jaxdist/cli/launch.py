"""Starts a command in several processes of this machine that join into one JAX program.

`jaxdist launch --processes 4 -- jaxdist train --config digits_mgrawa --workdir runs/a` relays their
output, forwards signals, and leaves no process behind. With `--elastic` it continues when processes
are lost or added. `--template NAME` prints a script that starts a run on a cluster instead.
"""

import argparse
import os
import re
import socket
import sys
from collections.abc import Sequence
from pathlib import Path

from jaxdist._compat import flags as old_flags
from jaxdist.cli import BAD_INPUT, DIVERGED, Parser
from jaxdist.cli.arguments import NATURAL, POSITIVE, at_least
from jaxdist.cli.flags import split

PROG = "jaxdist launch"
TEMPLATES = Path(__file__).with_name("templates")
_TIMEOUT = "--xla_cpu_collective_timeout_seconds"
_LONGEST_PAUSE = 60
_FINAL = (BAD_INPUT, DIVERGED)  # a restart would only repeat these


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the command line, runs the processes, and ends with their status."""
    argv = sys.argv[1:] if argv is None else list(argv)
    cut = argv.index("--") if "--" in argv else len(argv)
    parser = _parser()
    arguments, command = parser.parse_args(argv[:cut]), argv[cut + 1 :]
    if arguments.template:
        if len(split(argv[:cut])) > 1 or command:
            parser.error("--template takes no other options and no command: edit what it prints")
        print((TEMPLATES / arguments.template).read_text(), end="")
        return
    if arguments.processes is None:
        parser.error("the following arguments are required: --processes")
    if arguments.elastic and arguments.restarts:
        parser.error("--elastic starts again by itself; leave out --restarts")
    if arguments.elastic:
        _check_elastic(parser, command)
    elif arguments.min_processes is not None:
        old_flags.ignored("--min-processes", "it is for --elastic")
    arguments.min_processes = arguments.min_processes or 1
    if arguments.min_processes > arguments.processes:
        parser.error(f"--min-processes {arguments.min_processes}: allowed are up to --processes")
    command = parser.command(command)
    try:
        free_port(arguments.address)
    except OSError as error:
        reason = error.strerror
        parser.error(f"--address {arguments.address}: allowed are this machine's own: {reason}")
    raise SystemExit((generations if arguments.elastic else launch)(arguments, command))


def _check_elastic(parser: argparse.ArgumentParser, command: Sequence[str]) -> None:
    """Refuses a training that could not go on with another number of processes."""
    for i, word in enumerate(command):
        installed = word == "train" and Path(command[i - 1]).name == "jaxdist"
        if not (installed or word == "experiments.train"):
            continue
        given = {flag.name: flag.values for flag in split(command[i + 1 :])}
        if given.get("workers") != ["0"] or given.get("base_workers", ["0"]) == ["0"]:
            parser.error(
                "--elastic: the command needs --workers 0, a worker for each device there is, and "
                "--base_workers N, without which a run keeps its number of workers"
            )


def _unfinished_status(command: Sequence[str]) -> int:
    """The value of the command's `--unfinished_status`, or 0."""
    given = re.findall(r"--unfinished[_-]status[ =](\d+)", " ".join(command))
    return int(given[-1]) if given else 0


def launch(arguments: argparse.Namespace, command: Sequence[str]) -> int:
    """Runs the command until it succeeds or was restarted often enough.

    Bad input (status 2) and divergence (status 3) are not restarted.

    Returns:
        The status to end with.
    """
    from jaxdist.launch.processes import Launcher

    with Launcher(command, arguments.grace, unfinished=_unfinished_status(command)) as launcher:
        for restart in range(arguments.restarts + 1):
            status = launcher.run(environments(arguments, arguments.processes))
            if status == 0 or launcher.stopped or restart == arguments.restarts:
                return status
            if status in _FINAL:
                launcher.log(f"no restart: status {status} means bad input or divergence")
                return status
            seconds = min(2**restart, _LONGEST_PAUSE)
            launcher.log(f"restart {restart + 1} of {arguments.restarts} in {seconds} s")
            if not launcher.pause(seconds):
                return 128 + launcher.stopped


def generations(arguments: argparse.Namespace, command: Sequence[str]) -> int:
    """Runs the command in as many processes as there are, from one change of their number on.

    Each generation has new processes, which go on from the last checkpoint: fewer after some were
    lost, more after `JOIN`. A command that refuses its arguments (status 2), diverges (status 3)
    or fails in all processes alike is not run again.

    Returns:
        The status to end with.
    """
    from jaxdist.launch.processes import JOIN, Launcher

    num, unfinished = arguments.processes, _unfinished_status(command)
    with Launcher(command, arguments.grace, elastic=True, unfinished=unfinished) as launcher:
        launcher.log(f"kill -{JOIN.name[3:]} {os.getpid()} adds a process")
        while True:
            status = launcher.run(environments(arguments, num))
            done = not (launcher.lost or launcher.joining)
            if done or launcher.stopped or status in _FINAL:
                return status
            num += launcher.joining - launcher.lost
            if num < arguments.min_processes:
                launcher.log(f"{num} left, fewer than --min-processes {arguments.min_processes}")
                return status
            launcher.log(f"goes on with {num} process{'es' * (num > 1)} from the last checkpoint")


def environments(arguments: argparse.Namespace, num: int) -> list[dict[str, str]]:
    """The environments of `num` processes, of which `jaxdist.training.multihost` reads how to join.

    Process 0 listens on the given address alone; JAX's own default is every address.
    """
    port = free_port(arguments.address)
    host = f"[{arguments.address}]" if ":" in arguments.address else arguments.address
    flags = os.environ.get("XLA_FLAGS", "")
    if not re.search(rf"{_TIMEOUT}\b", flags):
        flags = f"{flags} {_TIMEOUT}={arguments.timeout}".lstrip()
    shared = {
        "PYTHONUNBUFFERED": "1",
        **os.environ,
        "JAX_COORDINATOR_ADDRESS": f"{host}:{port}",
        "JAX_COORDINATOR_BIND_ADDRESS": f"{host}:{port}",
        "JAX_NUM_PROCESSES": str(num),
        "XLA_FLAGS": flags,
    }
    if arguments.devices_per_process:
        shared["JAX_NUM_CPU_DEVICES"] = str(arguments.devices_per_process)
    return [shared | {"JAX_PROCESS_ID": str(i)} for i in range(num)]


def free_port(address: str) -> int:
    """A TCP port of this machine's address that nothing listens on.

    Raises:
        OSError: if the address is none of this machine's.
    """
    family, kind, _, _, place = socket.getaddrinfo(address, 0, type=socket.SOCK_STREAM)[0]
    with socket.socket(family, kind) as probe:
        probe.bind(place)
        return probe.getsockname()[1]


def _parser() -> Parser:
    parser = Parser(
        prog=PROG,
        usage=f"{PROG} --processes N [options] -- COMMAND ...\n       {PROG} --template NAME",
        description="Run a command in N processes on this machine, joined into one JAX program.",
        epilog="SIGTERM lets the processes save and exit. Ctrl-C stops them; a second Ctrl-C kills "
        "them at once.",
    )
    add = parser.add_argument
    positive, natural = POSITIVE, NATURAL
    add("--processes", type=positive, metavar="N", help="number of processes")
    add(
        "--template",
        choices=sorted(path.name for path in TEMPLATES.iterdir()),
        help="print a template for Kubernetes, Slurm or a TPU pod, and exit",
    )
    add(
        "--devices-per-process",
        type=positive,
        metavar="N",
        help="CPU devices per process (JAX's default: 1)",
    )
    add(
        "--restarts",
        type=natural,
        default=0,
        metavar="N",
        help="restart all processes, at most N times, when one fails, except with status 2 (bad "
        "input) or 3 (divergence) (default: %(default)s)",
    )
    add(
        "--elastic",
        action="store_true",
        help="resume with fewer processes when some are lost; SIGUSR1 adds a process",
    )
    add(
        "--min-processes",
        type=positive,
        metavar="N",
        help="fewest processes with which an elastic run resumes (default: 1)",
    )
    add(
        "--grace",
        type=at_least(float, 0),
        default=30,
        metavar="SECONDS",
        help="time for processes to exit after a failure or signal (default: %(default)s)",
    )
    add(
        "--timeout",
        type=positive,
        default=60,
        metavar="SECONDS",
        help="timeout of a collective on CPU devices (default: %(default)s)",
    )
    add(
        "--address",
        default="127.0.0.1",
        metavar="HOST",
        help="address on which process 0 listens (default: %(default)s, this machine only)",
    )
    return parser
