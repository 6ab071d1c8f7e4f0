"""A Hugging Face tokenizer: its files, its end token, and the ids of documents of any size."""

import contextlib
import hashlib
import itertools
import json
import re
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from jaxdist import hub, storage
from jaxdist.data.corpus import Document
from jaxdist.names import install

COPY = "tokenized-tokenizer"
"""The subfolder in which a tokenised corpus keeps its tokenizer's files."""

_MAIN = "tokenizer.json"
_FILES = (
    *(_MAIN, "tokenizer_config.json", "special_tokens_map.json", "added_tokens.json"),
    *("vocab.json", "merges.txt", "vocab.txt", "tokenizer.model", "chat_template.jinja"),
)
_USUAL_ENDS = ("<|endoftext|>", "<|end_of_text|>", "</s>", "<eos>")
_PROBE = "The  Quick fox's 12345 caf\u00e9s,\n\n\tjumped \u4e16\u754c!"
_PIECE = 2**15  # characters that are encoded as one text
_BATCH = 2**19  # characters that are encoded in parallel
_CONTEXT = 256  # characters on each side of a cut
_CUTS = 32  # candidates of each kind that are tried


def tokenizer_files(address: str) -> dict[str, Path]:
    """The local files of a tokenizer by their standard names, downloaded if necessary.

    Args:
        address: "hf://OWNER/NAME[@REVISION]", a `tokenizer.json`, a folder that holds one, or the
            output of `jaxdist tokenize`. Files and folders may be in a bucket.

    Raises:
        ValueError: if there is no `tokenizer.json`.
    """
    return _fetch(str(address), _FILES)


def _fetch(address: str, names: Sequence[str]) -> dict[str, Path]:
    source: str | Path = address
    if not hub.is_address(address):
        source = storage.path("tokenizer", address)
        if storage.is_file(source):
            if source.name != _MAIN:  # the files beside it may belong to another tokenizer
                return {_MAIN: storage.cached(source)}
            source = source.parent
        elif storage.is_file(source / COPY / _MAIN):
            source = source / COPY
    if (main := hub.file(source, _MAIN)) is None:
        raise ValueError(
            f"tokenizer={address!r} has no {_MAIN}: expected hf://OWNER/NAME, that file or its "
            f"folder (transformers' save_pretrained writes it for older tokenizers)"
        )
    if hub.is_address(address):  # one commit, whose cached files need no request
        source = f"{address.partition('@')[0]}@{main.parent.name}"
    found = {}
    for name in names:
        # Offline or through a mirror, an absent optional file is reported as unreachable.
        with contextlib.suppress(ValueError):
            if (file := hub.file(source, name)) is not None:
                found[name] = file
    return found


class Encoded(NamedTuple):
    """The ids of a document, or of a piece of a long one.

    Attributes:
        ids: the ids.
        masked: how many of the first belong to a prompt.
        last: whether the document ends here.
    """

    ids: list[int]
    masked: int
    last: bool


class _Piece(NamedTuple):
    text: str
    before: str  # the prompt, or the context whose ids are dropped
    is_record: bool
    first: bool
    last: bool


class Tokenizer:
    """A `tokenizer.json` with its end token. No code is loaded with it.

    Args:
        address: as for `tokenizer_files`.
        eos_token: the text of the end token; None takes it from the tokenizer's or model's files.

    Attributes:
        files: as from `tokenizer_files`.
        size: the largest id plus one.
        end: the id that follows each document.
        begin: the ids that the tokenizer puts before a text, such as Llama's BOS token.

    Raises:
        ValueError: if the files are missing or damaged, or name no end token.
    """

    def __init__(self, address: str, eos_token: str | None = None):
        try:
            import tokenizers
        except ImportError:
            raise ValueError(f"tokenising text needs tokenizers: {install('hub')}") from None
        if not hasattr(tokenizers.Tokenizer, "no_truncation"):
            raise ValueError("tokenizers 1.0 and later are unsupported: pip install 'tokenizers<1'")
        self.address = str(address)
        found = _fetch(self.address, (*_FILES, "config.json"))
        self.files = {name: file for name, file in found.items() if name in _FILES}
        content = found[_MAIN].read_bytes()
        self.digest = hashlib.sha256(content).hexdigest()
        try:
            self._core = tokenizers.Tokenizer.from_str(content.decode("utf-8-sig"))
        except Exception as error:  # the library raises no narrower type
            raise ValueError(f"{found[_MAIN]} is not a valid {_MAIN}: {error}") from None
        self._core.no_truncation()
        self._core.no_padding()
        if getattr(self._core.model, "dropout", None):
            self._core.model.dropout = None
        self._ids: dict[str, int] = self._core.get_vocab()
        self.size = max(self._ids.values(), default=0) + 1
        self.end = self._end(found, eos_token)
        self.eos_token = self._core.id_to_token(self.end)
        probe = self._core.encode("a")
        added = itertools.takewhile(lambda sequence: sequence is None, probe.sequence_ids)
        self.begin: list[int] = probe.ids[: len([*added])]

    def _end(self, files: dict[str, Path], given: str | None) -> int:
        def entry(name: str, key: str) -> Any:
            try:
                value = json.loads(files[name].read_bytes()).get(key) if name in files else None
            except (ValueError, AttributeError):
                raise ValueError(f"{files[name]} is not a JSON object") from None
            value = next(iter(value), None) if isinstance(value, list) else value
            return value.get("content") if isinstance(value, dict) else value

        text = given or entry("tokenizer_config.json", "eos_token")
        if text := text or entry("special_tokens_map.json", "eos_token"):
            if text not in self._ids:
                raise ValueError(f"eos_token={text!r} is not a token of {self.address!r}")
            return self._ids[text]
        if (number := entry("config.json", "eos_token_id")) in self._ids.values():
            return number
        added = {token.content for token in self._core.get_added_tokens_decoder().values()}
        if len(usual := added.intersection(_USUAL_ENDS)) == 1:
            return self._ids[usual.pop()]
        raise ValueError(
            f"tokenizer={self.address!r} names no end token, which must follow each document: give "
            f"eos_token, the text of one of its tokens"
        )

    def difference(self, other: "Tokenizer") -> str | None:
        """Why the two tokenizers' ids are not interchangeable; None if no reason is found."""
        if self._ids != other._ids:
            return f"their vocabularies of {self.size:,} and {other.size:,} tokens differ"
        if self.end != other.end:
            return f"their end tokens are {self.eos_token!r} and {other.eos_token!r}"
        if self.begin != other.begin or self._encode([_PROBE]) != other._encode([_PROBE]):
            return "they encode the same text differently"
        return None

    def text_bytes(self, ids: np.ndarray) -> int:
        """The UTF-8 bytes of the text of some ids, without the tokens that frame documents."""
        own = ids[~np.isin(ids, [self.end, *self.begin])]
        return len(self.decode(own.tolist()).encode())

    def encode_prompt(self, text: str, special: bool = True) -> list[int]:
        """The ids of a document's beginning: as from `encode`, but no end token is added.

        The list is empty if the text itself has no tokens.
        """
        self._core.encode_special_tokens = not special
        (ids,) = self._encode([text])
        return self.begin + ids if ids and ids[: len(self.begin)] != self.begin else ids

    def decode(self, ids: Sequence[int]) -> str:
        """The text of some ids, with that of special tokens."""
        return self._core.decode([*ids], skip_special_tokens=False)

    def encode(self, documents: Iterable[Document], special: bool = True) -> Iterator[Encoded]:
        """The ids of documents, each between `begin` and `end` unless its text supplies them.

        A prompt is encoded together with its completion. A token that spans both counts as part of
        the completion.

        Args:
            documents: consumed a bounded amount at a time.
            special: whether the text of a special token becomes that token.
        """
        self._core.encode_special_tokens = not special
        pieces = (piece for document in documents for piece in self._pieces(document))
        for batch in _batches(pieces):
            whole = self._encode([piece.before + piece.text for piece in batch])
            heads = iter(self._encode([piece.before for piece in batch if piece.before]))
            for piece, ids in zip(batch, whole, strict=True):
                head, masked = next(heads) if piece.before else [], 0
                if piece.is_record:
                    unequal = (i for i, (a, b) in enumerate(zip(head, ids, strict=False)) if a != b)
                    masked = next(unequal, min(len(head), len(ids)))
                else:
                    ids = ids[len(head) :]
                if piece.first and ids[: len(self.begin)] != self.begin:
                    ids, masked = self.begin + ids, masked + len(self.begin)
                if piece.last and ids[-1:] != [self.end]:
                    ids.append(self.end)
                yield Encoded(ids, masked, piece.last)

    def _encode(self, texts: list[str]) -> list[list[int]]:
        try:
            encoded = self._core.encode_batch_fast(texts, add_special_tokens=False)
        except Exception as error:
            raise ValueError(f"tokenizer={self.address!r} cannot encode a text: {error}") from None
        return [each.ids for each in encoded]

    def _pieces(self, document: Document) -> Iterator[_Piece]:
        if document.prompt is not None:
            yield _Piece("".join(document.blocks), document.prompt, True, True, True)
            return
        text, context, first = "", "", True
        for block in document.blocks:
            text, start = text + block, 0
            while len(text) - start > _PIECE + 2 * _CONTEXT:
                cut, clean = self._cut(text, start + _PIECE // 2, start + _PIECE)
                yield _Piece(text[start:cut], context, False, first, False)
                context, start, first = text[cut - _CONTEXT : cut] if clean else "", cut, False
            text = text[start:]
        yield _Piece(text, context, False, first, True)

    def _cut(self, text: str, low: int, high: int) -> tuple[int, bool]:
        """A position at which the following text leaves the preceding ids unchanged, if any.

        The next piece is encoded after a little context, whose ids are dropped. It therefore gains
        no leading space from tokenizers that add one to each text.
        """
        words = (m.start() for m in re.compile(r"(?<=\S)\s").finditer(text, low, high))
        for cut in itertools.chain(itertools.islice(words, _CUTS), range(high - _CUTS, high)):
            start = cut - _CONTEXT
            alone, followed = self._encode([text[start:cut], text[start : cut + _CONTEXT]])
            if followed[: len(alone)] == alone:
                return cut, True
        return high, False


def _batches(pieces: Iterable[_Piece]) -> Iterator[list[_Piece]]:
    batch, size = [], 0
    for piece in pieces:
        batch.append(piece)
        size += len(piece.text) + len(piece.before) + 64  # an encoding has a fixed cost too
        if size >= _BATCH:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
