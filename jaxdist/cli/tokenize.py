"""Tokenises text ahead of training: `jaxdist tokenize TEXT OUT --tokenizer hf://OWNER/NAME`."""

import sys
from collections.abc import Sequence

from jaxdist import cli

PROG = "jaxdist tokenize"


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the command line, writes the token shards, and prints how many tokens they hold."""
    parser = cli.Parser(
        prog=PROG,
        description="Tokenise text, JSON Lines or Parquet into a folder of token shards, which "
        "the data set `tokenized` accepts as --data.path at any sequence length.",
    )
    add = parser.add_argument
    add("text", nargs="+", metavar="TEXT", help="files, folders or glob patterns; gs:// too")
    add("out", type=cli.location, metavar="OUT", help="a new folder or gs://BUCKET/PATH")
    add("--tokenizer", required=True, help="hf://OWNER/NAME, a tokenizer.json or its folder")
    add(
        "--field",
        metavar="KEY",
        help="key or column with a document's text (default: prompts and completions if the "
        "records have both, otherwise text)",
    )
    for name, loss in (("prompt", "has no loss"), ("completion", "has the loss")):
        text = f"key or column with the {name}, which {loss} (default: {name})"
        add(f"--{name}_field", default=name, metavar="KEY", help=text)
    add(
        "--documents",
        choices=("file", "paragraph", "line"),
        default="file",
        help="what a document is in plain text (default: file)",
    )
    add(
        "--special_tokens",
        choices=("parse", "text"),
        default="parse",
        help="whether text such as <|endoftext|> becomes that token or stays text (default: parse)",
    )
    add("--eos_token", metavar="TOKEN", help="ends each document (default: the tokenizer's)")
    add(
        "--format",
        choices=("auto", "raw"),
        default="auto",
        help="raw reads every file as plain text (default: auto, by its content)",
    )
    add("--traceback", action="store_true", help="show the full traceback of an error")
    given = parser.parse_args(sys.argv[1:] if argv is None else argv)
    with cli.clean_errors(given.traceback):
        from jaxdist.data.corpus import Reading, find_texts
        from jaxdist.data.token_corpus import write_corpus
        from jaxdist.data.tokenizer import Tokenizer

        reading = Reading(
            *(given.field, given.prompt_field, given.completion_field),
            *(given.documents, given.special_tokens, given.format),
        )
        files = dict.fromkeys(file for path in given.text for file in find_texts("TEXT", path))
        tokenizer = Tokenizer(given.tokenizer, given.eos_token)
        corpus = write_corpus(given.out, [*files], tokenizer, reading)
        kind = "documents" if corpus.records is None else "prompts with completions"
        print(
            f"{given.out} (tokens: {corpus.tokens:,}, {kind}: {corpus.documents:,}, "
            f"shards: {len(corpus.shards):,})"
        )
