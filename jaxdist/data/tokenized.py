"""Text as sequences of a tokenizer's ids, for training language models."""

import dataclasses
import glob
import logging
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Literal

import numpy as np

from jaxdist import storage
from jaxdist.checks import check_fraction, check_integer, local_path
from jaxdist.data.corpus import Reading, find_texts
from jaxdist.data.mixture import Mixture
from jaxdist.data.packing import MASKED, PackedRecords
from jaxdist.data.sources import Dataset
from jaxdist.data.token_corpus import (
    TokenCorpus,
    cached_corpus,
    default_cache,
    is_corpus,
    open_corpus,
)
from jaxdist.data.tokenizer import Tokenizer
from jaxdist.data.tokens import TokenStream

log = logging.getLogger(__name__)

_TEST_FRACTION, _TEST_TOKENS = 0.05, 2**20  # the default test part, and its limit
_DECODED_TOKENS, _DECODED_ROWS = 2**19, 2**11  # the most from which bytes per token are measured


def tokenized(
    *,
    path: str,
    tokenizer: str | None = None,
    length: int = 1024,
    vocabulary: int | None = None,
    test_path: str | None = None,
    test_fraction: float | None = None,
    mix: Mapping[str, float] | None = None,
    field: str | None = None,
    prompt_field: str = "prompt",
    completion_field: str = "completion",
    documents: Literal["file", "paragraph", "line"] = "file",
    special_tokens: Literal["parse", "text"] = "parse",
    eos_token: str | None = None,
    format: Literal["auto", "raw"] = "auto",
    cache_dir: str | None = None,
) -> Dataset:
    """Text, JSON Lines or Parquet, tokenised once and cached, for next-token prediction.

    Each document is followed by the tokenizer's end token. Documents are packed end to end and cut
    into windows as by `tokens`. Records with a prompt and a completion are packed whole instead,
    and y is -1, meaning no loss, in prompts and padding.

    Args:
        path: text, JSON Lines or Parquet to train on (a file, folder or glob pattern, possibly
            compressed), or the output of `jaxdist tokenize`.
        tokenizer: hf://OWNER/NAME, a tokenizer.json or its folder. None uses the tokenizer that
            `jaxdist tokenize` recorded in `path`.
        length: tokens per sequence, T.
        vocabulary: the model's vocabulary size, at least the tokenizer's. None uses the
            tokenizer's.
        test_path: text for testing, whose files are left out of a folder or pattern in `path`;
            None holds out the end of `path`.
        test_fraction: fraction of the tokens of `path` held out if there is no `test_path`. None
            holds out 5%, but at most 1,048,576 tokens and at least one sequence.
        mix: further paths, each with its fraction of the training sequences, such as
            "{'replay.jsonl': 0.2}". `path` supplies the rest.
        field: key or column with a document's text. None uses prompts and completions if the
            records have both, and otherwise "text".
        prompt_field: key or column with the prompt, which has no loss.
        completion_field: key or column with the completion, which directly follows the prompt.
        documents: what a document is in plain text: a whole "file", a "paragraph" between blank
            lines, or a "line".
        special_tokens: "parse" turns text such as <|endoftext|> into that special token, as
            transformers does; "text" encodes it as ordinary text.
        eos_token: the token that ends each document. None uses the tokenizer's.
        format: "auto" recognises each file's format by its content; "raw" reads it as plain text.
        cache_dir: local folder for the token shards. None uses ~/.cache/jaxdist/tokens, or
            jaxdist/tokens under XDG_CACHE_HOME.

    Raises:
        ValueError: if a file is missing, damaged or has nothing to train on; if the tokenizer has
            no end token, exceeds the vocabulary or is not the one that tokenised a path; if there
            are too few tokens for a sequence in each part; or if an option is out of range.
    """
    check_integer("length", length, 1)
    if vocabulary is not None:
        check_integer("vocabulary", vocabulary, 2)
    if test_fraction is not None:
        check_fraction("test_fraction", test_fraction, "(0, 1)")
        if test_path is not None:
            raise ValueError("give either test_path or test_fraction")
    shares = {str(source): share for source, share in (mix or {}).items()}
    for source, share in shares.items():
        check_fraction(f"mix[{source!r}]", share, "(0, 1)")
    if sum(shares.values()) > 1 - 1e-6:
        raise ValueError(f"mix={shares}: the fractions must sum to below 1; path supplies the rest")
    reading = Reading(field, prompt_field, completion_field, documents, special_tokens, format)
    cache = default_cache() if cache_dir is None else local_path("cache_dir", cache_dir)

    path = os.fspath(path)
    tested = None if test_path is None else _find("test_path", os.fspath(test_path))
    held_out = tested if isinstance(tested, list) else []
    found = _find("path", path, held_out)
    mixed = {source: _find("mix", source, held_out) for source in shares}
    inputs = [each for each in (found, tested, *mixed.values()) if each is not None]
    coder = _tokenizer(tokenizer, eos_token, inputs)
    _check_reading(reading, inputs)
    if vocabulary is not None and vocabulary < coder.size:
        raise ValueError(
            f"tokenizer={coder.address!r} has ids up to {coder.size - 1:,}, beyond "
            f"vocabulary={vocabulary}: use the model's own tokenizer"
        )

    def corpus(of: TokenCorpus | list[Path]) -> TokenCorpus:
        return cached_corpus(of, coder, reading, cache) if isinstance(of, list) else of

    def part(option: str, of: TokenCorpus, start: int = 0, stop: int | None = None) -> TokenStream:
        return _part(option, of, coder, length, start, of.tokens if stop is None else stop)

    main = corpus(found)
    if tested is None:
        cut = _cut(path, main, length, test_fraction)
        train, test = part(f"{path=}", main, 0, cut), part(f"the test part of {path=}", main, cut)
    else:
        train, test = part(f"{path=}", main), part(f"{test_path=}", corpus(tested))
    others = [part(f"{source!r} in mix", corpus(each)) for source, each in mixed.items()]
    return Dataset(
        Mixture(train, others, [*shares.values()]) if others else train,
        test,
        (length,),
        vocabulary or coder.size,
        bytes_per_token=_bytes_per_token(test, coder),
        end_token=coder.end,
    )


def _find(name: str, path: str, without: list[Path] | None = None) -> TokenCorpus | list[Path]:
    """The tokenised corpus at a path, or its text files."""
    is_pattern = storage.is_remote(path) and glob.has_magic(path)
    if not is_pattern and is_corpus(folder := storage.path(name, path)):
        return open_corpus(folder)
    return find_texts(name, path, without)


def _tokenizer(
    address: str | None, eos_token: str | None, inputs: list[TokenCorpus | list[Path]]
) -> Tokenizer:
    """The given tokenizer, or else the first recorded one; all recorded ones must agree with it."""
    chosen = Tokenizer(address, eos_token) if address else None
    for corpus in inputs:
        if not isinstance(corpus, TokenCorpus):
            continue
        recorded = Tokenizer(str(corpus.folder), corpus.eos_token)
        chosen = chosen or (Tokenizer(str(corpus.folder), eos_token) if eos_token else recorded)
        if reason := recorded.difference(chosen):
            raise ValueError(
                f"{corpus.folder} was tokenised with {corpus.tokenizer!r}, which does not match "
                f"tokenizer={chosen.address!r} ({reason}): tokenise the text again with the latter"
            )
    if chosen is None:
        raise ValueError(
            "text needs a tokenizer: give tokenizer (--data.tokenizer) as hf://OWNER/NAME, a "
            "tokenizer.json or its folder"
        )
    return chosen


def _check_reading(reading: Reading, inputs: list[TokenCorpus | list[Path]]) -> None:
    """Refuses an option for reading text that would have no effect."""
    if not isinstance(main := inputs[0], TokenCorpus) or any(isinstance(x, list) for x in inputs):
        return
    for name, value in dataclasses.asdict(reading).items():
        if value not in (getattr(Reading(), name), main.reading.get(name)):
            raise ValueError(
                f"{name}={value!r} has no effect on {main.folder}, which was tokenised with "
                f"{name}={main.reading.get(name)!r}: give it to jaxdist tokenize"
            )


def _cut(path: str, corpus: TokenCorpus, length: int, fraction: float | None) -> int:
    """The first token of the test part."""
    total = corpus.tokens
    held = min(round(_TEST_FRACTION * total), _TEST_TOKENS)
    held = held if fraction is None else round(fraction * total)
    if corpus.records is not None:
        if len(starts := corpus.records[:-1, 1]) == 0:
            raise ValueError(f"{path=} holds one record: training and testing need one each")
        return int(starts[np.abs(starts - (total - held)).argmin()])
    if total < 2 * (length + 1):
        raise ValueError(
            f"{path=} holds {total:,} tokens, but training and testing each need more than "
            f"length={length}: add text or lower length"
        )
    return total - (max(held, length + 1) if fraction is None else held)


def _part(
    option: str, corpus: TokenCorpus, coder: Tokenizer, length: int, start: int, stop: int
) -> TokenStream:
    if corpus.records is None:
        part = TokenStream(corpus.shards, length, start, stop, vocabulary=coder.size)
    else:
        first, last = np.searchsorted(corpus.records[:, 1], [start, stop], "right")
        records = corpus.records[first:last]
        part = PackedRecords(
            corpus.shards, length, records, start, padding=coder.end, vocabulary=coder.size
        )
        if np.all(records[:, 1] - records[:, 0] < 1):
            raise ValueError(f"all tokens of {option} are masked: it needs completions")
        if part.too_long:
            log.warning(
                "%d of the %d records of %s exceed length=%d, so their completions see only part "
                "of the prompt",
                *(part.too_long, len(records), option, length),
            )
    if not len(part):
        raise ValueError(
            f"{option} has {stop - start:,} tokens, but needs more than length={length}: add text, "
            f"lower length or change test_fraction"
        )
    part.digest = corpus.digest
    return part


def _bytes_per_token(test: TokenStream, coder: Tokenizer) -> float:
    """Bytes of text per target that has a loss; from evenly spaced sequences of a large part."""
    rows = min(len(test), _DECODED_ROWS, max(_DECODED_TOKENS // test.length, 1))
    _, y = test[np.linspace(0, len(test) - 1, rows).round().astype(np.int64)]
    targets = y[y != MASKED]
    return coder.text_bytes(targets) / max(len(targets), 1)
