"""Text corpora: encodings, compression, JSON Lines and Parquet."""

import bz2
import gzip
import io
import json
import lzma
import zipfile

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from jaxdist.data import corpus, text

WORDS = ["the", "café", "猫", "😀", '"said"', "\\", "line\n", "\u2028", "{", "plain", "words"]
COMPRESS = [
    bytes,
    gzip.compress,
    bz2.compress,
    lambda stored: lzma.compress(stored, preset=0),
    lambda stored: pa.compress(stored, "zstd", asbytes=True),
]


def read(folder, stored, **options):
    """All bytes that `text` makes of a file whose name says nothing of its format."""
    (folder / "corpus").write_bytes(stored)
    dataset = text(path=folder / "corpus", length=1, test_fraction=0.5, **options)
    parts = (source[np.arange(len(source))] for source in (dataset.train, dataset.test))
    return bytes(byte for x, y in parts for byte in [*x.ravel().tolist(), y[-1, -1]])


def parquet(**columns):
    pq.write_table(pa.table(columns), stream := io.BytesIO(), row_group_size=2)
    return stream.getvalue()


def zipped(stored):
    with zipfile.ZipFile(stream := io.BytesIO(), "w") as archive:
        archive.writestr("a.txt", stored)
    return stream.getvalue()


@pytest.mark.parametrize("seed", range(30))
def test_documents_are_read_back_however_they_are_saved(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(corpus, "_BLOCK", 7)  # which splits characters
    monkeypatch.setattr(corpus, "_MAPPED_FROM", 1 if seed % 4 else 2**20)
    rng = np.random.default_rng(seed)
    documents = [" ".join(["A", *rng.choice(WORDS, rng.integers(9))]) for _ in range(5)]
    whole = "".join(f"{document}\n\n" for document in documents)
    records = [{"id": i, "body": document} for i, document in enumerate(documents)]
    end = ["\n", "\r\n", "\r", "\n\n"][rng.integers(4)]
    lines = end.join(json.dumps(record, ensure_ascii=bool(rng.integers(2))) for record in records)
    codec = ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"][seed % 6]
    files = [COMPRESS[seed % 5](content.encode(codec)) for content in (whole, lines)]
    for stored in (*files, parquet(id=range(5), body=documents)):
        assert read(tmp_path, stored, field="body") == whole.encode()


@pytest.mark.parametrize(
    ("stored", "said"),
    [
        (b'{"text": "a"}\n\n{"text": "b', r"corpus:3 is .*one complete object per line"),
        (b'{"text": "a"}\n{"body": "b"}', r"corpus:2 has the keys \['body'\]: field='text' must"),
        (b'# a title\n{"text": "a"}', "corpus:1 is '# a title': JSON Lines needs"),
        (b'{"text": null}', "corpus:1: 'text' is None, expected a string"),
        (b'{"text": "caf\xe9"}', "corpus:1: 'text' is not valid Unicode at character 4"),
        (b'[\n {"text": "a"}]', "is a JSON array"),
        (parquet(body=["a"]), r"has the columns \['body'\]: field='text' must"),
        (parquet(text=["a", "b", None]), "row 3: 'text' is None"),
        (parquet(text=["a"])[:-9], "cannot be read as Parquet"),
        (gzip.compress(parquet(text=["a"])), "is a Parquet file compressed with gzip"),
        (zipped("words"), "is a zip .* file, not text"),
        ("words".encode("utf-16")[:-1], "is damaged or incomplete"),
        *((pack(b"many words " * 9)[:-5], "is damaged or incomplete") for pack in COMPRESS[1:]),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_other_content_is_refused_by_name_unless_raw(tmp_path, stored, said):
    with pytest.raises(ValueError, match=said):
        read(tmp_path, stored)
    assert read(tmp_path, stored, format="raw") == stored


def test_only_decoded_text_has_a_size_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(corpus, "MAX_DECODED", 100)
    plain = "café\r\n".encode("cp1252") * 99
    assert read(tmp_path, plain) == plain
    with pytest.raises(ValueError, match="exceeds the limit of 100 bytes"):
        read(tmp_path, gzip.compress(plain))
