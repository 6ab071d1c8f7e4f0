"""Serves soft labels of trained runs: `jaxdist teacher --workdir RUN --port 0`.

Several runs are an ensemble, whose labels are the mean of their probabilities. Students ask it
directly (`--with "teacher=service(teachers=('HOST:PORT',))"`) or find it at a coordinator
(`--coordinator`, `jaxdist coordinator`). With `--out FILE.npz` it writes the labels of the
training set into a file instead, for `--with "teacher=file(path='FILE.npz')"`.
"""

import argparse
import hashlib
import signal
import sys
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING

from jaxdist import cli
from jaxdist.cli.arguments import at_least

if TYPE_CHECKING:
    from jaxdist.training import Loaded

PROG = "jaxdist teacher"
LISTENING = ("--host", "--port", "--secret", "--coordinator")
"""The flags of what is served."""


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the command line, and serves until it is stopped."""
    argv = sys.argv[1:] if argv is None else list(argv)
    parser = cli.Parser(prog=PROG, description="Serve the soft labels of trained runs.")
    add = parser.add_argument
    add(
        "--workdir",
        nargs="+",
        type=cli.path,
        required=True,
        metavar="RUN",
        help="a run's folder; several runs form an ensemble",
    )
    add("--which", default="mean", help="mean, center, or a worker's index (default: %(default)s)")
    add("--step", type=int, help="the checkpoint's step (default: the latest)")
    add(
        "--base",
        metavar="ADDRESS",
        help="another copy of the frozen weights' source, if the recorded one has moved",
    )
    add("--out", type=cli.path, metavar="FILE", help="write the labels to a .npz file and exit")
    add("--force", action="store_true", help="overwrite an existing file")
    add("--top", type=int, help="with --out: keep each example's top K classes (default: all)")
    add(
        "--coordinator",
        metavar="HOST:PORT",
        help="register with this coordinator",
    )
    add_listening(parser)
    add("--traceback", action="store_true", help="show the full traceback of an error")
    cli.add_import(parser)
    arguments = parser.parse_args(argv)
    if arguments.out is None:
        parser.refuse(argv, ("--top", "--force"), "it is for --out")
    else:
        parser.refuse(argv, LISTENING, "--out writes a file, and nothing is served")
    folders = [path.resolve() for path in arguments.workdir]
    if twice := [path for path in folders if folders.count(path) > 1]:
        parser.error(
            f"--workdir: {twice[0]} is given {folders.count(twice[0])} times; give it once"
        )
    with cli.clean_errors(arguments.traceback):
        cli.run_imports(arguments.imports)
        (_serve if arguments.out is None else _write)(arguments)


def add_listening(parser: argparse.ArgumentParser) -> None:
    """Adds where a server of the service listens, and for whom."""
    add = parser.add_argument
    add(
        "--host",
        default="127.0.0.1",
        help="address to listen on (default: %(default)s, this machine only)",
    )
    add("--port", type=at_least(int, 0), default=0, help="port to listen on (default: any)")
    add(
        "--secret",
        type=cli.path,
        metavar="FILE",
        help="file with the shared secret, required for addresses other than loopback",
    )


def until_stopped() -> None:
    """Returns on SIGTERM or Ctrl-C."""
    received: list[int] = []
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda n, _: received.append(n))
    while not received:
        time.sleep(0.1)  # a handler runs only when this thread wakes


def _serve(arguments: argparse.Namespace) -> None:
    from jaxdist import distillation

    secret = distillation.read_secret(arguments.secret)
    runs = _load(arguments)
    with distillation.Teacher(
        *_models(arguments, runs),
        host=arguments.host,
        port=arguments.port,
        secret=secret,
        coordinator=arguments.coordinator,
        say=lambda line: print(f"teacher: {line}", flush=True),
    ) as teacher:
        print(f"teacher: {_what(arguments, runs)} at {teacher.address}", flush=True)
        until_stopped()


def _write(arguments: argparse.Namespace) -> None:
    from jaxdist import distillation
    from jaxdist.checks import check_integer

    if arguments.out.suffix != ".npz":
        raise ValueError(f"--out {arguments.out}: allowed are .npz files")
    if arguments.out.exists() and not arguments.force:
        raise ValueError(f"--out {arguments.out} is there already: allowed is a new one, --force")
    runs = _load(arguments)
    label, serves = _models(arguments, runs)
    if arguments.top is not None:
        check_integer("--top", arguments.top, 1)
        if arguments.top > serves.classes:
            raise ValueError(f"--top={arguments.top}: allowed are 1 to {serves.classes} classes")
    source, top = runs[0].run.dataset.train, arguments.top or 0
    about = {"version": serves.version}
    size = distillation.write_labels(arguments.out, source, label, top=top, about=about)
    what = _what(arguments, runs)
    print(f"{arguments.out}: {what}; {len(source):,} examples, {size:,} bytes")


def _load(arguments: argparse.Namespace) -> list["Loaded"]:
    """The runs, which must be of one kind of data."""
    from jaxdist.config import load
    from jaxdist.distillation.teacher import input_scale

    cli.check_devices()
    runs = [load(path, step=arguments.step, base=arguments.base) for path in arguments.workdir]
    kinds = {(tuple(r.run.dataset.input_shape), r.run.dataset.num_classes) for r in runs}
    if len(kinds) > 1:
        listed = ", ".join(f"{list(shape)} of {num} classes" for shape, num in sorted(kinds))
        raise ValueError(f"--workdir: runs on data of {listed}: allowed is one kind")
    if len(scales := {input_scale(r.run.dataset) or 0 for r in runs} - {0}) > 1:
        raise ValueError(
            f"--workdir: the runs were trained on inputs of the scales {sorted(scales)}; an "
            "ensemble needs one kind of data"
        )
    for path, loaded in zip(arguments.workdir, runs, strict=True):
        if loaded.task.predict is None:
            raise ValueError(f"--workdir {path}: allowed are runs of a task that predicts")
        if loaded.run.dataset.num_classes < 2:
            raise ValueError(
                f"--workdir {path}: its model has one output, but soft labels are a distribution "
                "over two or more classes"
            )
    return runs


def _models(arguments: argparse.Namespace, runs: Sequence["Loaded"]):
    """What labels examples, and what it serves."""
    import jax
    import numpy as np

    from jaxdist.distillation import Serves, make_label
    from jaxdist.distillation.teacher import input_scale

    dataset = runs[0].run.dataset
    points = [jax.device_put(r.point(arguments.which), jax.devices()[0]) for r in runs]
    for path, point in zip(arguments.workdir, points, strict=True):
        if not all(np.isfinite(np.asarray(x, np.float32)).all() for x in jax.tree.leaves(point)):
            raise ValueError(f"--workdir {path}: its {arguments.which} is not finite")
    sums = [r.portable(arguments.which).checksum for r in runs]
    version = hashlib.sha256("".join(sums).encode()).hexdigest()[:16]
    label = make_label([r.task.predict for r in runs], points)
    shape = tuple(dataset.input_shape)
    return label, Serves(version, dataset.num_classes, shape, input_scale(dataset))


def _what(arguments: argparse.Namespace, runs: Sequence["Loaded"]) -> str:
    steps = [f"{path} at step {r.step}" for path, r in zip(arguments.workdir, runs, strict=True)]
    return f"{arguments.which} of {', '.join(steps)}"
