"""Continues a text with a language model: `jaxdist sample RUN --prompt TEXT`.

It prints the prompt and what `jaxdist.sample` adds to it, with control characters escaped.
"""

import re
import sys
from collections.abc import Sequence

from jaxdist import cli

PROG = "jaxdist sample"

_CONTROLS = re.compile(r"\r(?!\n)|[\0-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]")
"""What a terminal acts on, apart from tabs and line ends: C0, C1 and bidirectional overrides."""


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the command line, and prints the sample."""
    parser = cli.Parser(prog=PROG, description="Continue a text with a language model.")
    add = parser.add_argument
    add("source", metavar="RUN", help="a run's folder, hf://OWNER/NAME, or a transformers folder")
    add("--prompt", required=True, metavar="TEXT", help="the text to continue")
    add(
        "--max_new_tokens",
        "--max-new-tokens",
        type=int,
        metavar="N",
        help="the most tokens to generate (default: 100, or as many as fit)",
    )
    add("--temperature", type=float, default=0.0, metavar="T", help="default: 0, which is greedy")
    add(
        "--top_p",
        "--top-p",
        type=float,
        metavar="P",
        help="with a temperature, sample among the likeliest tokens of total probability P",
    )
    add("--seed", type=int, help="with a temperature, the random seed (default: 0)")
    add("--which", help="a run's model: mean (default), center, or a worker's index")
    add("--step", type=int, help="a run's checkpoint (default: the latest)")
    add("--base", metavar="ADDRESS", help="another copy of a run's frozen pretrained model")
    add(
        "--tokenizer",
        metavar="ADDRESS",
        help="the tokenizer of a run on token files: hf://OWNER/NAME or a folder",
    )
    add("--traceback", action="store_true", help="show the full traceback of an error")
    cli.add_import(parser)
    options = vars(parser.parse_args(argv))
    with cli.clean_errors(options.pop("traceback")):
        from jaxdist.generation import sample

        cli.run_imports(options.pop("imports"))
        cli.check_devices()
        continuation = sample(**options)
        print(printable(options["prompt"] + continuation, sys.stdout.encoding or "utf-8"))
        if not continuation:
            print("note: the model ended the text without adding to it", file=sys.stderr)


def printable(text: str, encoding: str) -> str:
    r"""The text with escapes for control characters, and for those that the encoding lacks.

    Example:
        >>> print(printable("\x1b[2Jcaf\u00e9", "ascii"))
        \x1b[2Jcaf\xe9
    """
    escaped = _CONTROLS.sub(lambda match: match[0].encode("unicode_escape").decode(), text)
    return escaped.encode(encoding, "backslashreplace").decode(encoding)
