"""`python -m experiments.results` writes RESULTS.md, optionally after recording a benchmark."""

import shlex
import sys
from collections.abc import Sequence

from experiments.results import measurement, page, record
from jaxdist import cli


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the command line, records a benchmark if asked to, and writes the page."""
    argv = sys.argv[1:] if argv is None else list(argv)
    parser = cli.Parser(
        prog="python -m experiments.results",
        description="Writes experiments/RESULTS.md from the files in experiments/results/.",
    )
    add = parser.add_argument
    add("--record", metavar="'BENCHMARK [OPTIONS]'", help="first run and store this benchmark")
    add("--name", help="the data file to create or replace (default: the benchmark's name)")
    add("--kind", choices=measurement.KINDS, help="how it measures (default: as in the file)")
    add("--data", choices=measurement.DATA, help="its input data (default: as in the file)")
    add("--fields", nargs="+", default=(), help="keys of its JSON output to keep (default: all)")
    add("--machine", help="a description of the machine, such as the CPU model")
    args = parser.parse_args(argv)
    if args.record is None:
        options = ("--name", "--kind", "--data", "--fields", "--machine")
        parser.refuse(argv, options, "it applies only with --record")
    with cli.clean_errors(traceback=False):
        if args.record is not None:
            words = shlex.split(args.record)
            if not words:
                raise ValueError(
                    "--record needs a benchmark: python -m experiments.bench lists them"
                )
            name, kind, data = args.name or words[0], args.kind, args.data
            if measurement.path(name).exists():
                old = measurement.read(name)
                kind, data = kind or old.kind, data or old.data
            if not (kind and data):
                raise ValueError(f"{name}.json is a new measurement: give --kind and --data")
            commit = record.commit()
            new = record.measured(
                words,
                record.run(words),
                commit=commit,
                kind=kind,
                data=data,
                fields=args.fields,
                machine=args.machine,
            )
            measurement.write(name, new)
            print(f"Wrote {measurement.path(name)}. Check its description in {page.TEMPLATE}.")
        page.write()
    print(f"Wrote {page.PAGE}.")


if __name__ == "__main__":
    main()
