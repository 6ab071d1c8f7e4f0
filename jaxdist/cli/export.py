"""Writes a run's model into one file: `jaxdist export RUN OUT.safetensors`.

The mean of the workers, the rule's centre (`--which center`) or a worker (`--which 3`), of the last
checkpoint or that of `--step`. The file is a NumPy archive or one of safetensors, by its ending;
the names are "params/..." and "state/..." (`jaxdist.training.portable`). `--start` of
`jaxdist train` begins from it. The metadata's "dataset" holds the class names and the input
normalisation, as JSON. The training data is not needed. RUN and OUT may be `gs://` addresses.
Only the chosen model is read, so memory does not grow with the number of workers.

With `--format hf`, OUT is a folder that transformers loads, with the run's tokenizer.
"""

import argparse
import json
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING

from jaxdist import cli

if TYPE_CHECKING:
    from jaxdist.training import Loaded, Portable

PROG = "jaxdist export"


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the command line, and writes the file."""
    parser = cli.Parser(
        prog=PROG, description="Write a run's model to a file, or to a folder for transformers."
    )
    parser.add_argument("run", type=cli.location, metavar="RUN", help="the run's folder")
    parser.add_argument(
        "out",
        type=cli.location,
        metavar="OUT",
        help="a .safetensors or .npz file; a folder for --format hf",
    )
    parser.add_argument(
        "--format",
        choices=("jaxdist", "hf"),
        default="jaxdist",
        help="jaxdist (default): one file of named arrays; hf: a language model for transformers",
    )
    parser.add_argument(
        "--tokenizer",
        metavar="ADDRESS",
        help="with --format hf, the tokenizer of a run on token files: hf://OWNER/NAME or a folder",
    )
    parser.add_argument(
        "--which", default="mean", help="mean (default), center, or a worker's index"
    )
    parser.add_argument("--step", type=int, help="the checkpoint's step (default: the latest)")
    parser.add_argument("--force", action="store_true", help="overwrite an existing model")
    parser.add_argument(
        "--traceback", action="store_true", help="show the full traceback of an error"
    )
    cli.add_import(parser)
    args = parser.parse_args(argv)
    if args.tokenizer is not None and args.format != "hf":
        parser.error("--tokenizer would change nothing: only --format hf includes a tokenizer")
    with cli.clean_errors(args.traceback):
        cli.run_imports(args.imports)
        _export(args)


def _export(args: argparse.Namespace) -> None:
    import numpy as np

    model = _to_folder(args) if args.format == "hf" else _to_file(args)
    if not all(np.isfinite(x).all() for x in model.leaves.values()):
        print(f"warning: {args.out} has NaN or infinite values", file=sys.stderr)
    numbers = sum(x.size for x in model.leaves.values())
    print(
        f"{args.out}: {model.about['which']} of {args.run} at step {model.about['step']}, "
        f"{numbers:,} numbers in {len(model.leaves)} leaves"
    )


def _to_file(args: argparse.Namespace) -> "Portable":
    from jaxdist import __version__, storage
    from jaxdist.training import portable

    portable.check_free(args.out, force=args.force)
    loaded = _open(args)
    model = loaded.portable(
        args.which,
        jaxdist=__version__,
        run=str(storage.absolute(args.run)),
        config=json.dumps(loaded.run.description),
    )
    portable.write(args.out, model, force=args.force)
    return model


def _to_folder(args: argparse.Namespace) -> "Portable":
    from jaxdist.config import from_plain, hf_export
    from jaxdist.training import hf_files

    loaded = _open(args)
    config, dataset = from_plain(loaded.run.description), loaded.run.dataset
    hf_export.check(config, args.out, force=args.force)
    files = hf_files.kept(args.run)
    if args.tokenizer is not None:
        files = hf_export.with_tokenizer(files, args.tokenizer, config, dataset)
    model = loaded.portable(args.which)
    hf_export.write(args.out, config, dataset, model.point.params, files)
    if hf_files.TOKENIZER not in files:
        print(f"warning: {args.out} has no tokenizer; add one with --tokenizer", file=sys.stderr)
    return model


def _open(args: argparse.Namespace) -> "Loaded":
    from jaxdist.config import build, opening

    cli.check_devices()
    return opening.open_models(args.run, args.step, build)
