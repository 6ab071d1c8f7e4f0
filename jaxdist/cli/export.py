"""Writes a run's model into one file: `jaxdist export RUN OUT.safetensors`.

The mean of the workers, the rule's centre (`--which center`) or a worker (`--which 3`), of the last
checkpoint or that of `--step`. The file is a NumPy archive or one of safetensors, by its ending;
the names are "params/..." and "state/..." (`jaxdist.training.portable`). `--start` of
`jaxdist train` begins from it. The metadata's "dataset" holds the class names and the input
normalisation, as JSON. The training data is not needed. RUN and OUT may be `gs://` addresses.
Only the chosen model is read, so memory does not grow with the number of workers.
"""

import argparse
import json
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING

from jaxdist import cli

if TYPE_CHECKING:
    from jaxdist.training import Portable

PROG = "jaxdist export"


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the command line, and writes the file."""
    parser = cli.Parser(prog=PROG, description="Write a run's model to one file.")
    parser.add_argument("run", type=cli.location, metavar="RUN", help="the run's folder")
    parser.add_argument("out", type=cli.location, metavar="OUT", help="a .safetensors or .npz file")
    parser.add_argument(
        "--which", default="mean", help="mean (default), center, or a worker's index"
    )
    parser.add_argument("--step", type=int, help="the checkpoint's step (default: the latest)")
    parser.add_argument("--force", action="store_true", help="overwrite an existing file")
    parser.add_argument(
        "--traceback", action="store_true", help="show the full traceback of an error"
    )
    cli.add_import(parser)
    args = parser.parse_args(argv)
    with cli.clean_errors(args.traceback):
        cli.run_imports(args.imports)
        _export(args)


def _export(args: argparse.Namespace) -> None:
    import numpy as np

    from jaxdist.training import portable

    portable.check_free(args.out, force=args.force)
    model = _model(args)
    portable.write(args.out, model, force=args.force)
    if not all(np.isfinite(x).all() for x in model.leaves.values()):
        print(f"warning: {args.out} has NaN or infinite values", file=sys.stderr)
    numbers = sum(x.size for x in model.leaves.values())
    print(
        f"{args.out}: {model.about['which']} of {args.run} at step {model.about['step']}, "
        f"{numbers:,} numbers in {len(model.leaves)} leaves"
    )


def _model(args: argparse.Namespace) -> "Portable":
    """The chosen model with its configuration and origin, whatever format it is written in."""
    from jaxdist import __version__, storage
    from jaxdist.config import build, opening

    cli.check_devices()
    loaded = opening.open_models(args.run, args.step, build)
    return loaded.portable(
        args.which,
        jaxdist=__version__,
        run=str(storage.absolute(args.run)),
        config=json.dumps(loaded.run.description),
    )
