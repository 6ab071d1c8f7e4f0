"""A bucket on disk that refuses what buckets refuse. No cloud client is imported or reached.

It stands in for gcsfs and for TensorStore's `gcs` driver. Folders exist only as prefixes of files,
and nothing can be renamed or appended to. Use it with `from tests.storage.stand_in import bucket`.
"""

import contextlib
import errno
import io
import os
from pathlib import Path

import fsspec
import pytest
import tensorstore
from etils.epath import backend, gpath
from orbax.checkpoint._src.path import gcs_utils

from jaxdist import storage


class Bucket(fsspec.AbstractFileSystem):
    """gs://NAME/KEY is the file `root / NAME / KEY`."""

    protocol, cachable, root = ("gs", "gcs"), False, None

    def _file(self, path):
        return self.root / self._strip_protocol(path)

    def info(self, path, **_):
        file, name = self._file(path), self._strip_protocol(path)
        if file.is_file():
            return {"name": name, "type": "file", "size": file.stat().st_size}
        if any(names for _, _, names in os.walk(file)):
            return {"name": name, "type": "directory", "size": 0}
        raise FileNotFoundError(errno.ENOENT, "no such object", name)

    def ls(self, path, detail=True, **_):
        found = [self.info(path)]
        if found[0]["type"] == "directory":
            prefix, found = found[0]["name"], []
            for child in os.listdir(self._file(path)):
                with contextlib.suppress(FileNotFoundError):
                    found.append(self.info(f"{prefix}/{child}"))
        return found if detail else [each["name"] for each in found]

    def _open(self, path, mode="rb", **_):
        if mode not in ("rb", "wb"):
            raise OSError(errno.ENOTSUP, "a bucket cannot append", path)
        return self._file(path).open("rb") if mode == "rb" else _Upload(self._file(path))

    def rm_file(self, path):
        if self._file(path).is_file():
            self._file(path).unlink()

    def mv(self, path, *_, **__):
        raise OSError(errno.ENOTSUP, "a bucket cannot rename", path)


class _Upload(io.BytesIO):
    """An object appears when it is closed."""

    def __init__(self, file):
        super().__init__()
        self._file = file

    def close(self):
        if not self.closed:
            storage.write(self._file, self.getvalue())
        super().close()


def on_disk(address) -> Path:
    """Where the stand-in keeps an object."""
    return Bucket.root / str(address).removeprefix("gs://")


def _redirected(spec):
    if isinstance(spec, str) and storage.is_remote(spec):
        return {"driver": "file", "path": f"{on_disk(spec)}{'/' * spec.endswith('/')}"}
    if not isinstance(spec, dict):
        return spec
    if spec.get("driver") == "gcs":
        return _redirected(f"gs://{spec['bucket']}/{spec.get('path', '')}")
    return {key: _redirected(value) for key, value in spec.items()}


@pytest.fixture
def bucket(tmp_path_factory, monkeypatch):
    """The location gs://test, empty."""
    opened, of_orbax = tensorstore.KvStore.open, gcs_utils.get_kvstore_for_gcs
    monkeypatch.setattr(Bucket, "root", tmp_path_factory.mktemp("buckets"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path_factory.mktemp("cache")))
    monkeypatch.setenv("TENSORSTORE_GCS_BACKEND", "gcs")
    monkeypatch.setattr(tensorstore.KvStore, "open", lambda s, **k: opened(_redirected(s), **k))
    monkeypatch.setattr(gcs_utils, "get_kvstore_for_gcs", lambda path: _redirected(of_orbax(path)))
    monkeypatch.setattr(gcs_utils, "is_hierarchical_namespace_enabled", lambda path: False)
    monkeypatch.setattr(gpath, "_is_tf_installed", lambda: False)
    monkeypatch.setattr(backend.fsspec_backend, "_get_filesystem", _filesystem)
    monkeypatch.setattr(fsspec, "filesystem", _filesystem)
    monkeypatch.setattr(storage, "_missing_clients", list)
    monkeypatch.setattr(storage, "_bucket", storage._bucket.__wrapped__)
    return storage.path("bucket", "gs://test")


def _filesystem(protocol, real=fsspec.filesystem, **options):
    return Bucket() if protocol in Bucket.protocol else real(protocol, **options)
