"""Trains a student with teachers of its own on this machine, as many as it asks for.

`jaxdist distill --teacher RUN --teachers 1 --most 4 -- jaxdist train
--config distill_digits --workdir DIR` starts a coordinator and teachers of the run, and the
command with `--teacher.coordinator HOST:PORT`. A teacher that is lost is replaced. All end with the
command, whose status is its own. `--import` is for the teachers; the command takes its own.
"""

import argparse
import contextlib
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence

from jaxdist.cli import Parser, add_import, clean_errors, path
from jaxdist.cli.arguments import POSITIVE

PROG = "jaxdist distill"
_LOOK_SECONDS = 0.5
_RETRIES = 2  # for each teacher that is killed before any teacher has started


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the command line, runs the processes, and ends with the command's status."""
    argv = sys.argv[1:] if argv is None else list(argv)
    cut = argv.index("--") if "--" in argv else len(argv)
    parser = Parser(
        prog=PROG,
        usage=f"{PROG} --teacher RUN [options] -- COMMAND ...",
        description="Run a student's training command together with local teacher processes.",
    )
    parser.add_argument(
        "--teacher",
        nargs="+",
        type=path,
        required=True,
        metavar="RUN",
        help="the teacher's run folder; several runs form an ensemble",
    )
    parser.add_argument(
        "--teachers",
        type=POSITIVE,
        default=1,
        metavar="N",
        help="minimum number of teacher processes (default: %(default)s)",
    )
    parser.add_argument(
        "--most",
        type=POSITIVE,
        metavar="N",
        help="maximum number, used when the student needs more (default: --teachers)",
    )
    parser.add_argument(
        "--traceback", action="store_true", help="show the full traceback of an error"
    )
    add_import(parser)
    arguments, command = parser.parse_args(argv[:cut]), argv[cut + 1 :]
    command = parser.command(command)
    arguments.most = arguments.most or arguments.teachers
    if arguments.most < arguments.teachers:
        parser.error(f"--most {arguments.most}: allowed are from --teachers {arguments.teachers}")
    with clean_errors(arguments.traceback):
        raise SystemExit(_distill(arguments, command))


def _distill(arguments: argparse.Namespace, command: Sequence[str]) -> int:
    from jaxdist.distillation import Coordinator
    from jaxdist.launch.children import Children, signal_group

    teach = [sys.executable, "-m", "jaxdist", "teacher", "--workdir", *arguments.teacher]
    teach += ["--import", *arguments.imports] if arguments.imports else []
    teach += ["--traceback"] if arguments.traceback else []
    with Coordinator() as coordinator, Children() as children:
        start = lambda: children.start([*teach, "--coordinator", coordinator.address])
        teachers = [start() for _ in range(arguments.teachers)]
        student = children.start([*command, "--teacher.coordinator", coordinator.address])
        taught, retries = False, _RETRIES * arguments.teachers
        with _passed_on(student):
            while (status := student.poll()) is None:
                time.sleep(_LOOK_SECONDS)
                there = coordinator.status()
                taught = taught or bool(there["teachers"])
                for lost in [teacher for teacher in teachers if teacher.poll() is not None]:
                    teachers.remove(lost)
                    if not taught and (lost.returncode >= 0 or not retries):
                        _say(f"error: a teacher {_how(lost)} during start-up; stopping the student")
                        signal_group(student.pid, signal.SIGKILL)
                        student.wait()
                        return _shell_status(lost.returncode) or 1
                    retries -= not taught
                    _say(f"a teacher {_how(lost)}: another one is started")
                    teachers.append(start())
                if len(teachers) < min(there["wanted"], arguments.most):
                    _say(f"the student asks for {there['wanted']} teachers: one more is started")
                    teachers.append(start())
        return _shell_status(status)


def _shell_status(status: int) -> int:
    return 128 - status if status < 0 else status


@contextlib.contextmanager
def _passed_on(student: subprocess.Popen) -> Iterator[None]:
    """Ctrl-C and SIGTERM are the student's, which saves its state."""
    from jaxdist.launch.children import signal_group

    pass_on = lambda number, _: signal_group(student.pid, signal.Signals(number))
    before = {n: signal.signal(n, pass_on) for n in (signal.SIGINT, signal.SIGTERM)}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _how(ended: subprocess.Popen) -> str:
    status = ended.returncode
    if status >= 0:
        return f"ended with status {status}"
    return f"was killed by {signal.Signals(-status).name}"


def _say(line: str) -> None:
    print(f"distill: {line}", file=sys.stderr, flush=True)
