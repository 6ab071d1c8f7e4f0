"""Writes a run's model into one file: `jaxdist export RUN OUT.safetensors`.

The mean of the workers, the rule's centre (`--which center`) or a worker (`--which 3`), of the last
checkpoint or that of `--step`. The file is a NumPy archive or one of safetensors, by its ending;
the names are "params/..." and "state/..." (`jaxdist.training.portable`). `--start` of
`jaxdist train` begins from it. The metadata's "dataset" holds the class names and the input
normalisation, as JSON. The training data is not needed.
"""

import argparse
import json
import sys
from collections.abc import Sequence

from jaxdist import cli

PROG = "jaxdist export"


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the command line, and writes the file."""
    parser = cli.Parser(prog=PROG, description="Write a run's model to one file.")
    parser.add_argument("run", type=cli.path, metavar="RUN", help="the run's folder")
    parser.add_argument("out", type=cli.path, metavar="OUT", help="a .safetensors or .npz file")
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

    from jaxdist import __version__
    from jaxdist.config import load
    from jaxdist.training import portable

    portable.check_free(args.out, force=args.force)
    cli.check_devices()
    loaded = load(args.run, step=args.step)
    model = loaded.portable(
        args.which,
        jaxdist=__version__,
        run=str(args.run.absolute()),
        config=json.dumps(loaded.run.description),
    )
    portable.write(args.out, model, force=args.force)
    if not all(np.isfinite(x).all() for x in model.leaves.values()):
        print(f"warning: {args.out} has NaN or infinite values", file=sys.stderr)
    numbers = sum(x.size for x in model.leaves.values())
    print(
        f"{args.out}: {model.about['which']} of {args.run} at step {loaded.step}, "
        f"{numbers:,} numbers in {len(model.leaves)} leaves"
    )
