"""Writes one HTML page about runs: `jaxdist report --workdir RUN [RUN ...]`.

A workdir is a run of `jaxdist train`, finished or not, or the folder of a sweep. The page is a
single file without scripts that loads nothing: tables, curves, configuration and environment.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from jaxdist import cli, files, pictures, storage

if TYPE_CHECKING:
    from jaxdist.reporting.runs import Run

PROG = "jaxdist report"
PAGE = "report.html"


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the command line, and writes the page."""
    parser = cli.Parser(prog=PROG, description="Write an HTML page about runs.")
    parser.add_argument(
        "--workdir", nargs="+", type=cli.location, required=True, help="folders of runs or sweeps"
    )
    parser.add_argument(
        "--out", type=cli.location, help=f"output file (default: {PAGE} in the workdir)"
    )
    parser.add_argument(
        "--figures", type=cli.location, help="also write PNG and PDF plots to a folder"
    )
    words = "legend labels: NAME=LABEL pairs, or a JSON file of them"
    parser.add_argument("--labels", nargs="+", default=[], metavar="LABEL", help=words)
    parser.add_argument("--width", choices=pictures.WIDTHS, help="plot width (default: column)")
    parser.add_argument(
        "--traceback", action="store_true", help="show the full traceback of an error"
    )
    args = parser.parse_args(argv)
    with cli.clean_errors(args.traceback):
        from jaxdist.reporting import panels
        from jaxdist.reporting.report import render
        from jaxdist.reporting.runs import grouped, read

        if args.out is None and len(args.workdir) > 1:
            raise ValueError("out=None: allowed with several workdirs is where the page goes")
        if args.width is not None and args.figures is None:
            raise ValueError(f"--width {args.width} would change nothing: it is that of --figures")
        out = args.out or args.workdir[0] / PAGE
        try:
            _check_out(out)
            runs = read(args.workdir)
            labels = panels.read_labels(args.labels, list(grouped(runs)))
            files.write_atomically(out, render(runs, args.workdir, labels))
            if args.figures is not None:
                _draw(runs, args.figures, labels, args.width or "column")
        except OSError as error:
            raise ValueError(f"{error.filename}: {error.strerror}") from error
        except (KeyError, TypeError, AttributeError, ArithmeticError) as error:
            raise ValueError(f"workdir: a file is not what a run writes: {error!r}") from error
        print(out)


def _check_out(out: Path) -> None:
    """Only a page is replaced by a page."""
    from jaxdist.reporting import page

    doctype = page.DOCTYPE.encode()
    if storage.is_file(there := out if storage.is_remote(out) else files.replaceable(out)):
        length = min(len(doctype), storage.size(there))
        if storage.read_range(there, 0, length) != doctype:
            raise ValueError(f"out={str(out)!r} is there, and no page: it is not replaced")


def _draw(runs: Sequence["Run"], folder: Path, labels: Mapping[str, str], width: str) -> None:
    """Draws the figures, and prints which there are."""
    from jaxdist.reporting import comparison, panels
    from jaxdist.reporting.runs import grouped, missing

    lines = {group: [run.lines for run in of] for group, of in grouped(runs).items() if of}
    if not lines:
        raise ValueError("figures: no run is finished")
    headline = comparison.common([run.folder for run in runs])
    for path in panels.draw(lines, folder, labels, width, headline):
        print(path)
    if lacking := missing(runs):
        print(f"not in the figures: {', '.join(lacking)}")
