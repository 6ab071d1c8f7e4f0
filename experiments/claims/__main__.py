"""Tests claims, and writes the page: `python -m experiments.claims --run NAME --workdir DIR`.

The command of that name runs in DIR/NAME, where it goes on if it was interrupted, and what the
claims need of its numbers is kept in `experiments/claims/found/NAME.json`. `--table` writes
CLAIMS.md from these.
"""

import json
import resource
import shlex
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np

from experiments.claims.evidence import EVIDENCE
from experiments.claims.page import FOUND, PAGE, page
from jaxdist import cli, files
from jaxdist.recipes.base import FASHION_MNIST
from jaxdist.training import record


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the command line, and runs or writes what it asks for."""
    parser = cli.Parser(
        prog="python -m experiments.claims", description="Tests the papers' claims."
    )
    parser.add_argument(
        "--run",
        nargs="+",
        choices=EVIDENCE,
        default=[],
        metavar="NAME",
        help="runs to repeat, replacing their stored numbers; CLAIMS.md lists the names",
    )
    parser.add_argument(
        "--workdir", type=cli.path, help="folder for the runs; interrupted runs resume"
    )
    parser.add_argument("--data", default=FASHION_MNIST, help="folder of Fashion-MNIST's files")
    parser.add_argument(
        "--table", action="store_true", help="write CLAIMS.md from the stored numbers"
    )
    args = parser.parse_args(argv)
    if bool(args.run) != bool(args.workdir) or not (args.run or args.table):
        parser.error("expected --run NAME with --workdir, --table, or both")
    for name in args.run:
        run(name, args.workdir / name, args.data)
    if args.table:
        files.write_atomically(PAGE, page())


def run(name: str, folder: Path, data: str) -> None:
    """Runs a command, unless it ends with an error, and keeps its numbers.

    Its seconds are added to those of earlier attempts in the folder, whose work it goes on with.
    """
    cpu = lambda: sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    now = lambda: np.array([time.monotonic(), cpu()])
    file = folder / "seconds.json"
    began = now() - (record.read_json(file) or 0)
    try:
        for command in EVIDENCE[name].command.split(" && "):
            words = [word.replace("FOLDER", data) for word in shlex.split(command)]
            subprocess.run([sys.executable, "-m", *words, "--workdir", str(folder)], check=True)
    finally:
        seconds = [round(each) for each in now() - began]
        if folder.exists():
            files.write_atomically(file, json.dumps(seconds))
    keep(name, folder, dict(zip(("wall", "cpu"), seconds, strict=True)))


def keep(name: str, folder: Path, seconds: Mapping[str, int]) -> None:
    """Keeps the numbers of what was run in a folder, and how long it took."""
    rounded = lambda values: [float(f"{value:.5g}") for value in np.asarray(values, float)]
    rows = (
        f"{json.dumps(row)}: {json.dumps({name: rounded(of) for name, of in measures.items()})}"
        for row, measures in EVIDENCE[name].read(folder).items()
    )
    numbers = ",\n".join(rows)  # a row a line
    text = f'{{"seconds": {json.dumps(seconds)}, "numbers": {{\n{numbers}\n}}}}\n'
    files.write_atomically(FOUND / f"{name}.json", text)


if __name__ == "__main__":
    main()
