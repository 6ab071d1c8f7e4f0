"""Writes a run's model into one file: `jaxdist export RUN OUT.safetensors`.

The mean of the workers, the rule's centre (`--which center`) or a worker (`--which 3`), of the last
checkpoint or that of `--step`. The file is a NumPy archive or one of safetensors, by its ending;
the names are "params/..." and "state/..." (`jaxdist.training.portable`). `--start` of
`jaxdist train` begins from it. The metadata's "dataset" holds the class names and the input
normalisation, as JSON. The training data is not needed. RUN and OUT may be `gs://` addresses.
Only the chosen model is read, so memory does not grow with the number of workers.

With `--format hf`, OUT is a folder that transformers loads, with the run's tokenizer. With
`--format peft`, it holds a run's LoRA adapter for peft. The other formats have adapters merged in.
"""

import argparse
import json
import sys
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from jaxdist import cli

if TYPE_CHECKING:
    from jaxdist.training import Loaded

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
        help="a .safetensors or .npz file; a folder for --format hf or peft",
    )
    parser.add_argument(
        "--format",
        choices=("jaxdist", "hf", "peft"),
        default="jaxdist",
        help="jaxdist (default): one file of named arrays; hf: a language model for transformers; "
        "peft: its LoRA adapter",
    )
    parser.add_argument(
        "--tokenizer",
        metavar="ADDRESS",
        help="for a folder, the tokenizer of a run on token files: hf://OWNER/NAME or a folder",
    )
    parser.add_argument(
        "--which", default="mean", help="mean (default), center, or a worker's index"
    )
    parser.add_argument("--step", type=int, help="the checkpoint's step (default: the latest)")
    parser.add_argument(
        "--base", metavar="ADDRESS", help="another copy of the model whose weights the run froze"
    )
    parser.add_argument("--force", action="store_true", help="overwrite an existing model")
    parser.add_argument(
        "--traceback", action="store_true", help="show the full traceback of an error"
    )
    cli.add_import(parser)
    args = parser.parse_args(argv)
    if args.tokenizer is not None and args.format == "jaxdist":
        parser.error("--tokenizer would change nothing: only --format hf or peft includes one")
    if args.format == "jaxdist" and not args.out.suffix:
        parser.error(
            f"{args.out} is no .safetensors or .npz file: for a folder, add --format hf or peft"
        )
    with cli.clean_errors(args.traceback):
        cli.run_imports(args.imports)
        _export(args)


def _export(args: argparse.Namespace) -> None:
    import numpy as np

    from jaxdist.training.portable import point_name

    leaves, step = _to_file(args) if args.format == "jaxdist" else _to_folder(args)
    if not all(np.isfinite(x).all() for x in leaves.values()):
        print(f"warning: {args.out} has NaN or infinite values", file=sys.stderr)
    numbers = sum(x.size for x in leaves.values())
    print(
        f"{args.out}: {point_name(args.which)} of {args.run} at step {step}, "
        f"{numbers:,} numbers in {len(leaves)} leaves"
    )


def _to_file(args: argparse.Namespace) -> tuple[Mapping[str, Any], int]:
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
    return model.leaves, loaded.step


def _to_folder(args: argparse.Namespace) -> tuple[Mapping[str, Any], int]:
    from jaxdist.config import from_plain, hf_export
    from jaxdist.training import hf_files

    loaded = _open(args)
    config, dataset = from_plain(loaded.run.description), loaded.run.dataset
    hf_export.check(config, args.out, force=args.force, format=args.format)
    files = hf_files.kept(args.run)
    if args.tokenizer is not None:
        files = hf_export.with_tokenizer(files, args.tokenizer, config, dataset)
    if args.format == "peft":
        leaves = hf_export.write_adapter(args.out, config, loaded, args.which, files)
        if hf_export.adapted_model(config, loaded)[0] is None:
            print(
                f"warning: {args.out} names no base model, because the run did not start from a "
                f"whole Hugging Face model. It fits only the weights that the run started from; "
                f"--format hf writes a model that needs no base",
                file=sys.stderr,
            )
    else:
        model = loaded.portable(args.which)
        hf_export.write(args.out, config, dataset, model.point.params, files)
        leaves = dict(model.leaves)
    if hf_files.TOKENIZER not in files:
        print(f"warning: {args.out} has no tokenizer; add one with --tokenizer", file=sys.stderr)
    return leaves, loaded.step


def _open(args: argparse.Namespace) -> "Loaded":
    from jaxdist.config import build, opening

    cli.check_devices()
    return opening.open_models(args.run, args.step, build, args.base)
