"""The storage functions on a local folder and on the stand-in for a bucket."""

import errno
import sys

import pytest

from jaxdist import files, storage
from jaxdist.checks import local_path
from jaxdist.training import metrics, record
from jaxdist.training.checkpoint import COMMITTED, steps_in
from tests.storage.stand_in import on_disk


@pytest.fixture(params=["local", "bucket"])
def folder(request, tmp_path):
    return tmp_path if request.param == "local" else request.getfixturevalue("bucket") / "a b"


def test_files_are_written_read_listed_and_removed(folder):
    file = folder / "deep" / "digits"
    storage.write(file, "0123456789")
    storage.write(folder / "empty", b"")
    storage.write(folder.parent / f"{folder.name}2" / "neighbour", b"")
    assert (storage.read(file), storage.size(file)) == (b"0123456789", 10)
    assert storage.read_range(file, 2, 5) == b"234"
    assert storage.files(folder) == ["deep/digits", "empty"]
    assert [storage.is_file(each) for each in (folder / "empty", folder / "no")] == [True, False]
    with pytest.raises(OSError, match="digits"):
        storage.read_range(file, 2, 11)
    storage.remove(file)
    storage.remove(file)
    assert storage.files(folder / "deep") == []
    with pytest.raises(FileNotFoundError, match="digits"):
        storage.read(file)


def test_a_conditional_write_needs_the_present_version(folder):
    file = folder / "round"
    absent = storage.read_versioned(file)
    assert absent.content is None
    first = storage.write_if(file, b"a", absent.version)
    assert storage.write_if(file, b"b", absent.version) is None
    assert storage.read_versioned(file) == (b"a", first)
    second = storage.write_if(file, b"cc", first)
    assert storage.write_if(file, None, first) is None
    assert storage.read(file) == b"cc"
    assert storage.write_if(file, None, second) is not None
    assert not storage.is_file(file)
    with pytest.raises(ValueError, match="version must come from"):  # TensorStore would just write
        storage.write_if(file, b"d", b"")


@pytest.mark.parametrize("chunk", [4, 100])
def test_a_large_file_is_replaced_only_when_it_is_complete(folder, chunk, monkeypatch):
    monkeypatch.setattr(storage, "CHUNK", chunk)
    with storage.writing(folder / "model") as temporary:
        temporary.write_bytes(b"0123456789")
        assert not storage.is_file(folder / "model")
    with pytest.raises(KeyError), storage.writing(folder / "model") as temporary:  # noqa: PT012
        temporary.write_bytes(b"half")
        raise KeyError
    assert storage.files(folder) == ["model"]
    assert storage.cached(folder / "model").read_bytes() == b"0123456789"


def test_a_cached_copy_is_reused_until_the_source_changes(bucket, monkeypatch):
    storage.write(bucket / "data/a", "1")
    storage.write(bucket / "data/deep/b", "2")
    copy = storage.cached(bucket / "data")
    assert (copy.name, storage.files(copy)) == ("data", ["a", "deep/b"])
    with monkeypatch.context() as patch:
        patch.setattr(storage, "_download", None)
        assert storage.cached(bucket / "data") == copy
    storage.write(bucket / "data/a", "changed")
    assert (storage.cached(bucket / "data") / "a").read_text() == "changed"
    with pytest.raises(FileNotFoundError, match="gs://test/none"):
        storage.cached(bucket / "none")


def test_the_readers_of_a_run_take_an_address_as_text(bucket):
    files.write_atomically("gs://test/run/summary.json", '{"steps": 3}')
    metrics.write_lines("gs://test/run/metrics.jsonl", [{"step": 1}])
    assert record.read_json("gs://test/run/summary.json") == {"steps": 3}
    assert record.read_json("gs://test/run/config.json") is None
    assert metrics.read("gs://test/run/metrics.jsonl") == [{"step": 1}]
    assert on_disk("gs://test/run/summary.json").is_file()
    assert str(storage.absolute("gs://test/run")) == "gs://test/run"


def test_a_checkpoint_without_its_marker_is_incomplete(folder):
    for name in (f"5/{COMMITTED}", f"20/{COMMITTED}", f"30/state/{COMMITTED}", f"x/{COMMITTED}"):
        storage.write(folder / name, "text")
    assert steps_in(str(folder)) == [5, 20]
    assert steps_in(folder / "none") == []


@pytest.mark.parametrize(
    ("address", "message"),
    [
        ("s3://bucket/run", "must be a local path or gs://BUCKET/PATH"),
        ("gs:/bucket/run", "must be a local path or gs://BUCKET/PATH"),
        ("gs://", "valid bucket name"),
        ("gs://My Bucket/run", "valid bucket name"),
        ("gs://bucket/run#1", "must not contain"),
        ("gs://bucket/../run", "must not contain"),
        ("gs://bucket/run", r"needs gcsfs.*: pip install .*\[gcs\]"),
    ],
)
def test_unusable_addresses_are_refused(address, message, monkeypatch):
    monkeypatch.setitem(sys.modules, "gcsfs", None)
    with pytest.raises(ValueError, match=f"^workdir='{address}'.*{message}"):
        storage.path("workdir", address)


def test_what_must_be_local_still_refuses_a_bucket(bucket):
    with pytest.raises(ValueError, match="local path"):
        local_path("secret", bucket / "key")


@pytest.mark.parametrize(
    ("message", "number", "reason"),
    [
        ("PERMISSION_DENIED: Error writing [http_response_code='403']", errno.EACCES, "permission"),
        ("NOT_FOUND: Error writing gs://a/b [source locations='x']", errno.ENOENT, "not exist"),
        ("ABORTED: All 6 retry attempts failed [http_response_code='503']", errno.EIO, "HTTP 503"),
        ("INTERNAL: odd [source locations='x']\nmore", errno.EIO, "INTERNAL: odd"),
    ],
)
def test_errors_of_tensorstore_are_shortened(message, number, reason):
    found = storage.cause(ValueError(message))
    assert found[0] == number
    assert reason in found[1]
    assert "[" not in found[1]
