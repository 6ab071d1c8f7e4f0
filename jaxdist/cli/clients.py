"""Divides a configuration's training set among clients, and shows who has what.

`jaxdist clients --config digits --partition dirichlet_label --clients 30` prints each
client's examples of each class. With `--out FOLDER` a picture of them (PNG and PDF) and the whole
table (CSV) go there. Several partitions make one picture, to compare. Nothing is trained.
"""

import csv
import dataclasses
import io
import re
import sys
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

from jaxdist import cli
from jaxdist.cli import flags

if TYPE_CHECKING:
    import numpy as np

    from jaxdist.config import Config

PROG = "jaxdist clients"
SHOWN, WIDE = 20, 16  # clients, and at most so many classes, of a table that is printed


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the command line, prints the tables, and writes picture and tables if asked to."""
    argv = sys.argv[1:] if argv is None else list(argv)
    parser = cli.Parser(
        prog=PROG,
        usage=f"{PROG} --config NAME --partition NAME [NAME(option=1) ...] --clients N",
        description="Partition a training set among clients and show each client's classes.",
        epilog="Every value of a recipe is a flag: --config NAME --help lists them all.",
        add_help=False,
    )
    parser.add_argument("--config", help="a recipe's name, a .py file, or a run's config.json")
    parser.add_argument("--partition", nargs="+", help="partitions, such as iid or shards")
    given = cli.peek(parser, argv, "config")
    with cli.clean_errors(given.traceback):
        if not (given.partition or given.help):
            raise ValueError("--partition: allowed are names, as shards or iid; none is given")
        if given.rules:
            raise ValueError(f"--rule {given.rules[0]}: allowed is none; nothing is trained")
        cli.run_imports(given.imports)
        _divide(_arguments(argv, cli.load(given.config, given.parts), given.config))


def _divide(arguments: Any) -> None:
    from jaxdist import federated
    from jaxdist.data import read_column

    config: Config = arguments.run
    specs = list(dict.fromkeys(arguments.partition))
    stems = [flags.in_folder(spec) for spec in specs]
    if not specs or len({*stems}) < len(stems):
        raise ValueError(f"--partition {' '.join(specs)}: allowed are one or more, each given once")
    source = config.data().train
    labels = read_column(source, arguments.column)
    names, classes = federated.classes_of(labels)
    parts = {spec: federated.divide(spec, source, arguments.clients, config.seed) for spec in specs}
    print(f"{len(source):,} examples of {len(names)} classes ({arguments.column})")
    for spec, part in parts.items():
        _show(spec, federated.class_counts(part, classes), names, len(source))
    if arguments.out is None:
        return
    arguments.out.mkdir(parents=True, exist_ok=True)
    path = arguments.out / f"{stems[0] if len(stems) == 1 else 'clients'}.png"
    federated.plot(parts, labels, path, width=arguments.width)
    print(f"{path}\n{path.with_suffix('.pdf')}")
    for part, stem in zip(parts.values(), stems, strict=True):
        print(_write(arguments.out / f"{stem}.csv", federated.class_counts(part, classes), names))


def _show(spec: str, counts: "np.ndarray", names: list[str], num: int) -> None:
    """Prints a summary of a partition, and its first clients."""
    import numpy as np

    from jaxdist import federated

    sizes, has = counts.sum(1), (counts > 0).sum(1)
    left = int(num - sizes.sum())
    print(
        f"\n{spec}: {len(sizes):,} clients of {sizes.min():,} to {sizes.max():,} examples (median "
        f"{np.median(sizes):g}) and {has.min()} to {has.max()} classes; heterogeneity "
        f"{federated.heterogeneity(counts):.3f}"
        + (f"; {left:,} examples of no client" * (left > 0))
    )
    rows = [["client", "examples", "classes", *(names if len(names) <= WIDE else [])]]
    for i, row in enumerate(counts[:SHOWN].tolist()):
        rows.append([str(n) for n in (i, sizes[i], has[i], *(row if len(names) <= WIDE else []))])
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for cells in rows:
        print("  ".join(cell.rjust(width) for cell, width in zip(cells, widths, strict=True)))
    if len(counts) > SHOWN:
        print(f"... and {len(counts) - SHOWN:,} clients more, which --out writes down")


def _write(path: Path, counts: "np.ndarray", names: list[str]) -> Path:
    """Writes how many examples of each class each client has."""
    from jaxdist.files import write_atomically

    table = io.StringIO()
    lines = csv.writer(table, lineterminator="\n")
    lines.writerow(["client", "examples", *map(_as_text, names)])
    lines.writerows([i, sum(row), *row] for i, row in enumerate(counts.tolist()))
    text = table.getvalue()
    write_atomically(path, text.encode("ascii" if text.isascii() else "utf-8-sig"))  # for Excel
    return path


def _as_text(name: str) -> str:
    """A name that a spreadsheet does not run as a formula; negative numbers stay as they are."""
    formula = re.match(r"\s*[-=+@]|[\t\r]", name) and not re.fullmatch(r"-\d+", name)
    return f"'{name}" if formula else name


def _check_used(asked: Sequence[flags.Given], of_config: Collection[str], out: str | None) -> None:
    """Raises a ValueError for a flag that would change nothing."""
    for name, word, values in asked:
        if name == "width" and out is None:
            raise ValueError("--width would change nothing: it is that of the picture in --out")
        parts = [name] * (flags.positive(name) in of_config) if name != "with" else values
        if any(re.split("[.=]", part)[0].strip() not in ("data", "seed") for part in parts):
            shown = " ".join([word, *values])
            raise ValueError(f"{shown} would change nothing: nothing is trained")


def _arguments(argv: Sequence[str], default: "Config", config: str) -> Any:
    import tyro

    from jaxdist.checks import local_path

    @dataclasses.dataclass(frozen=True)
    class Arguments:
        """Partition a training set among clients and show each client's classes.

        Attributes:
            config: A recipe's name (see --list), a .py file that sets `config`, or a run's
                config.json.
            partition: Partitions to compare, such as shards or 'dirichlet_label(alpha=0.1)'.
            clients: Number of clients. 0 uses all clients of a natural partition.
            column: What to count: the labels, or another column such as 'y/1' or 'x/0'.
            out: Folder for the plot and the full CSV tables.
            width: Width of the plot: one column or the full page of a paper.
            parts: Replace components, such as 'data=diabetes'.
            imports: Python files that register your own components.
            traceback: Show the full traceback of an error.
        """

        config: str
        partition: tuple[str, ...]
        clients: int = 0
        column: str = "label"
        out: str | None = None
        width: Literal["column", "page"] = "column"
        run: Annotated[type(default), tyro.conf.arg(name="")] = default
        parts: Annotated[tuple[str, ...], tyro.conf.arg(name="with")] = ()
        imports: Annotated[tuple[str, ...], tyro.conf.arg(name="import")] = ()
        traceback: bool = False

    asked = cli.check_flags(argv, Arguments, default, config)
    flags.check_single(asked, flags.counts(Arguments))
    read = cli.parse(Arguments, argv, PROG)
    _check_used(asked, flags.counts(type(default), default), read.out)
    return dataclasses.replace(read, out=None if read.out is None else local_path("out", read.out))
