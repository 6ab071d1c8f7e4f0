"""What the smaller studies of continual learning share: their command line, and what they write."""

import argparse
from collections.abc import Mapping, Sequence
from typing import Any

from jaxdist import cli, files
from jaxdist.training.metrics import write_json


def parser(study: str, doc: str, **defaults: Any) -> cli.Parser:
    """The command line of a study.

    Args:
        study: its module.
        doc: whose first line says what it is.
        **defaults: of the arguments.
    """
    description = doc.partition(": `")[0]
    made = cli.Parser(
        prog=f"python -m experiments.studies.continual.{study}", description=description
    )
    made.add_argument("--workdir", required=True, type=cli.path, help="folder for the results")
    made.add_argument("--seeds", type=int, nargs="+", help="of the runs")
    made.add_argument("--smoke", action="store_true", help="a minute, at small sizes of its own")
    made.set_defaults(**defaults)
    return made


def begin(args: argparse.Namespace, **small: Any) -> None:
    """Makes the folder, starts JAX, and makes the study small if that is asked for.

    Raises:
        ValueError: if the seeds are wrong, or JAX finds no device.
    """
    if args.smoke:
        vars(args).update(small)
    cli.check_seeds(args.seeds)
    args.workdir.mkdir(parents=True, exist_ok=True)
    cli.start(1)


def report(
    args: argparse.Namespace,
    study: str,
    heads: Sequence[str],
    rows: Sequence[Sequence[str]],
    found: Mapping[str, Any],
    notes: str = "",
) -> None:
    """Writes a table as `STUDY.md` and what it is made of as `STUDY.json`, and prints the table."""
    lines = [heads, ["---"] * len(heads), *rows]
    text = "\n".join([*(f"| {' | '.join(line)} |" for line in lines), "", notes, ""])
    settings = {name: value for name, value in vars(args).items() if name != "workdir"}
    write_json(args.workdir / f"{study}.json", {"settings": settings, **found})
    files.write_atomically(args.workdir / f"{study}.md", text)
    print(text)
