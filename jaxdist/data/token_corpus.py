"""A tokenised corpus as a folder: `.npy` shards of ids, the tokenizer's files, and a manifest.

The manifest is written last, so a folder that has one is complete. A corpus of prompts and
completions also has a file of int64 pairs: where each completion starts, and where it ends.
"""

import array
import contextlib
import dataclasses
import hashlib
import io
import json
import logging
import os
import re
import secrets
import shutil
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from jaxdist import formats, storage
from jaxdist.data.corpus import Document, Reading, read_documents
from jaxdist.data.token_shards import Shard, for_each, open_shard
from jaxdist.data.tokenizer import COPY, Tokenizer

log = logging.getLogger(__name__)

MANIFEST = "tokenized.json"
FORMAT = 1

_RECORDS = "tokenized-records.i64"
_SHARD_NAME = "tokenized-{:05d}.npy"
_OWN = re.compile(rf"\.?(tokenized-\d+\.npy|{_RECORDS}|{MANIFEST})(\.tmp)?|{COPY}/[^/]+")
_SHARD = 2**24  # tokens
_ABANDONED = 24 * 3600  # seconds without a write, after which a partial cache entry is removed
_REPORT_EVERY = 10  # seconds between lines of progress where there is no terminal


@dataclasses.dataclass(frozen=True)
class TokenCorpus:
    """An opened folder. Opening reads the manifest and the shards' headers, but no tokens.

    Attributes:
        folder: local or in a bucket.
        shards: the ids, in order.
        records: `[N, 2]`, the first token of each completion and the token after its last; None
            for a corpus of plain documents.
        documents: their number.
        digest: a hash of all ids and records.
        key: a hash of the inputs' names, sizes and times, the tokenizer and the options.
        tokenizer: the address that the tokenizer was given by.
        eos_token: the text of the end token.
        reading: the options with which the text was read.
    """

    folder: Path
    shards: list[Shard]
    records: np.ndarray | None
    documents: int
    digest: str
    key: str
    tokenizer: str
    eos_token: str
    reading: dict[str, Any]

    @property
    def tokens(self) -> int:
        """The number of ids."""
        return sum(shard.count for shard in self.shards)


def is_corpus(folder: Path) -> bool:
    """Whether a folder holds a complete tokenised corpus."""
    return storage.is_file(folder / MANIFEST)


def open_corpus(folder: Path) -> TokenCorpus:
    """The corpus in a folder.

    Raises:
        ValueError: if it is damaged, or a newer jaxdist wrote it.
    """
    try:
        manifest = json.loads(storage.read(folder / MANIFEST))
        if (version := manifest[formats.KEY]) == FORMAT:
            return _opened(folder, manifest)
    except (ValueError, KeyError, TypeError, FileNotFoundError) as error:
        raise ValueError(
            f"{folder} is a damaged tokenised corpus ({error}): remove it and tokenise again"
        ) from error
    raise formats.NewerFormatError(f"{folder} has format {version}, which needs a newer jaxdist")


def _opened(folder: Path, manifest: dict[str, Any]) -> TokenCorpus:
    files = [folder / _SHARD_NAME.format(i) for i in range(len(manifest["shards"]))]
    shards = for_each(lambda file: open_shard(file, "uint32", 2**31), files, folder)
    if not shards or [shard.count for shard in shards] != manifest["shards"]:
        raise ValueError("its shards have other sizes than the manifest declares")
    records = None
    if manifest["records"]:
        records = np.frombuffer(storage.read(folder / _RECORDS), "<i8")
        records = records.reshape(manifest["documents"], 2)
    names = "documents", "digest", "key", "tokenizer", "eos_token", "reading"
    return TokenCorpus(folder, shards, records, **{name: manifest[name] for name in names})


def default_cache() -> Path:
    """`jaxdist/tokens` under `XDG_CACHE_HOME`, which is `~/.cache` by default."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "jaxdist" / "tokens"


def cached_corpus(
    files: Sequence[Path], tokenizer: Tokenizer, reading: Reading, cache: Path
) -> TokenCorpus:
    """The corpus of some text files, tokenised unless the cache has it.

    Of several processes, one tokenises and the others wait. Where the file system has no locks,
    each tokenises, and the first complete result is used by all.

    Raises:
        ValueError: as `write_corpus`, or if the cache cannot be written.
    """
    local = [storage.cached(file) for file in files]
    entry = cache / _key(local, tokenizer, reading)
    if is_corpus(entry):
        return open_corpus(entry)
    try:
        entry.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise ValueError(f"cache_dir={str(cache)!r} cannot be written: {error.strerror}") from None
    for old in cache.glob(".partial-*"):
        with contextlib.suppress(OSError):
            if time.time() - old.stat().st_mtime > _ABANDONED:
                shutil.rmtree(old)
    partial = cache / f".partial-{secrets.token_hex(8)}"
    with _locked(entry):
        try:
            if not is_corpus(entry):
                _write(partial, local, tokenizer, reading)
                partial.rename(entry)
        except OSError:
            if not is_corpus(entry):
                raise
        finally:
            shutil.rmtree(partial, ignore_errors=True)
            with contextlib.suppress(OSError):
                entry.rmdir()  # only if it is still empty
    return open_corpus(entry)


def write_corpus(
    folder: Path, files: Sequence[Path], tokenizer: Tokenizer, reading: Reading
) -> TokenCorpus:
    """Tokenises text files into a folder, unless it already holds the same corpus.

    Raises:
        ValueError: if the folder holds anything else, or a file is unreadable or has nothing to
            train on. Nothing is left behind.
    """
    remote = storage.is_remote(folder)
    if storage.is_file(folder):
        raise ValueError(f"{folder} is a file: the output must be a new or empty folder")
    local = [storage.cached(file) for file in files]
    created = [] if remote else [each for each in (folder, *folder.parents) if not each.exists()]
    if created:
        folder.mkdir(parents=True, exist_ok=True)
    with contextlib.nullcontext() if remote else _locked(folder):
        if is_corpus(folder):
            if (corpus := open_corpus(folder)).key == _key(local, tokenizer, reading):
                return corpus
            raise ValueError(
                f"{folder} holds a corpus of other files, options or tokenizer: remove it, or "
                f"choose another folder"
            )
        if others := [name for name in storage.files(folder) if not _OWN.fullmatch(name)]:
            raise ValueError(
                f"{folder} holds {others[0]}: the output must be a new or empty folder"
            )
        try:
            _clear(folder)  # of a command that was killed
            _write(folder, local, tokenizer, reading)
        except BaseException:
            with contextlib.suppress(OSError):
                _clear(folder)
                for each in created:
                    each.rmdir()
            raise
    return open_corpus(folder)


def _clear(folder: Path) -> None:
    for name in filter(_OWN.fullmatch, storage.files(folder)):
        storage.remove(folder / name)
    if not storage.is_remote(folder) and (folder / COPY).is_dir():
        (folder / COPY).rmdir()


def _key(files: Sequence[Path], tokenizer: Tokenizer, reading: Reading) -> str:
    stats = [
        (str(file.resolve()), (stat := file.stat()).st_size, stat.st_mtime_ns) for file in files
    ]
    inputs = FORMAT, stats, tokenizer.digest, tokenizer.end, dataclasses.asdict(reading)
    return hashlib.sha256(json.dumps(inputs).encode()).hexdigest()[:32]


@contextlib.contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Holds a lock on a folder, if the platform and the file system offer one."""
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(ImportError, OSError):
            import fcntl

            descriptor = os.open(folder, os.O_RDONLY)
            stack.callback(os.close, descriptor)
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                log.warning("Waiting for another process, which is tokenising into %s", folder)
                fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield


def _write(folder: Path, files: Sequence[Path], tokenizer: Tokenizer, reading: Reading) -> None:
    key, digest = _key(files, tokenizer, reading), hashlib.sha256()
    dtype = "<u2" if tokenizer.size <= 2**16 else "<u4"
    pending, records, counts = array.array("I"), array.array("q"), list[int]()

    def flush() -> None:
        ids, content = np.asarray(pending[:_SHARD], dtype), io.BytesIO()
        del pending[:_SHARD]
        np.save(content, ids)
        storage.write(folder / _SHARD_NAME.format(len(counts)), content.getvalue())
        digest.update(ids.tobytes())
        counts.append(len(ids))

    texts, tokens, documents, learned, ends = _Texts(files, reading), 0, 0, 0, 0
    with _progress(sum(file.stat().st_size for file in files)) as report:
        for ids, masked, last in tokenizer.encode(texts, reading.special_tokens == "parse"):
            if texts.has_prompts:
                records.extend((tokens + max(masked, 1), tokens + len(ids)))
            pending.extend(ids)
            tokens, documents = tokens + len(ids), documents + last
            learned += len(ids) - masked > last
            ends += ids.count(tokenizer.end)
            while len(pending) >= _SHARD:
                flush()
            report(texts.position, tokens)
    named = f"{files[0]}" + f" (and {len(files) - 1} more files)" * (len(files) > 1)
    if not learned:
        lack = "only empty completions, so all its text is masked" if records else "no text"
        raise ValueError(f"{named} holds {lack}")
    if key != _key(files, tokenizer, reading):
        raise ValueError(f"{named} changed while it was being tokenised")
    if (inside := ends - documents * (1 + tokenizer.begin.count(tokenizer.end))) > 0:
        log.warning(
            "%s has the end token %s inside documents (%d times), where document masks also cut "
            "attention; special_tokens='text' or another eos_token avoids this",
            *(named, tokenizer.eos_token, inside),
        )
    if pending:
        flush()
    if records:
        storage.write(folder / _RECORDS, pairs := np.asarray(records, "<i8").tobytes())
        digest.update(pairs)
    for name, file in tokenizer.files.items():
        storage.write(folder / COPY / name, file.read_bytes())
    manifest = {
        formats.KEY: FORMAT,
        "tokenizer": tokenizer.address,
        "eos_token": tokenizer.eos_token,
        "reading": dataclasses.asdict(reading),
        "documents": documents,
        "records": bool(records),
        "digest": digest.hexdigest()[:32],
        "key": key,
        "shards": counts,
    }
    storage.write(folder / MANIFEST, json.dumps(manifest, indent=1))


class _Texts:
    """The documents of several files, which must all have prompts or all lack them."""

    def __init__(self, files: Sequence[Path], reading: Reading):
        self._files, self._reading = files, reading
        self._done = 0
        self._stream: io.BufferedReader | None = None
        self.has_prompts: bool | None = None

    def position(self) -> int:
        """The stored bytes that have been read."""
        stream = self._stream
        return self._done + (0 if stream is None or stream.closed else stream.tell())

    def __iter__(self) -> Iterator[Document]:
        for file in self._files:
            with file.open("rb") as self._stream:
                for document in read_documents(file, self._stream, self._reading):
                    if self.has_prompts not in (None, document.prompt is not None):
                        raise ValueError(
                            f"of {file} and the files before it, only some hold prompts and "
                            f"completions: give one kind as path and the other in mix"
                        )
                    self.has_prompts = document.prompt is not None
                    yield document
            self._done += file.stat().st_size


@contextlib.contextmanager
def _progress(total: int) -> Iterator[Callable[[Callable[[], int], int], None]]:
    """Yields `report(position, tokens)`, which draws a bar, or prints lines without a terminal."""
    from rich import console, progress

    screen = console.Console(stderr=True)
    columns = progress.BarColumn(), progress.DownloadColumn(), progress.TimeRemainingColumn()
    bar = progress.Progress("{task.description}", *columns, console=screen, transient=True)
    task = bar.add_task("Tokenising", total=total)
    pause = 0.1 if screen.is_terminal else _REPORT_EVERY
    due = time.monotonic() + pause

    def report(position: Callable[[], int], tokens: int) -> None:
        nonlocal due
        if (now := time.monotonic()) < due:
            return
        due, text = now + pause, f"Tokenising: {tokens:,} tokens"
        if screen.is_terminal:
            bar.update(task, completed=position(), description=text)
        else:
            print(f"{text}, {position() / total:.0%}", file=sys.stderr, flush=True)

    with bar if screen.is_terminal else contextlib.nullcontext():
        yield report
