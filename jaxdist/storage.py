"""Files on a local disk or in a Cloud Storage bucket, behind one set of functions.

A local path is a `pathlib.Path` and needs no further package. A `gs://` address is an
`etils.epath.Path`, which Orbax accepts. The functions here reach a bucket through TensorStore, and
assume only what an object store offers: whole objects, listings and conditional writes. Every
failure is an `OSError` that names the file.
"""

import contextlib
import errno
import functools
import hashlib
import importlib.util
import os
import re
import shutil
import stat
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple, TypeAlias, cast

Location: TypeAlias = Path
"""A local path, or an `etils.epath.Path` in a bucket, which has the same common methods.

Do not pass the latter to `pathlib.Path`, `open` or `os`, and do not call its `absolute` or
`resolve`: all of them make a local path of it. Use `located` and `absolute` instead.
"""

RETRIES = {"max_retries": 6, "initial_delay": "0.5s", "max_delay": "8s"}
"""How TensorStore repeats a request of this module after a transient failure."""

CHUNK = 64 * 2**20
"""The bytes that `cached` downloads at a time, and the most that `writing` uploads at once."""

_SCHEME = "gs://"
_CLIENTS = ("tensorstore", "etils", "gcsfs", "google.cloud.storage")
_CAUSES = {
    "NOT_FOUND": (errno.ENOENT, "the bucket does not exist"),
    "PERMISSION_DENIED": (errno.EACCES, "permission denied by the bucket"),
    "UNAUTHENTICATED": (errno.EACCES, "the bucket requires valid credentials"),
}


class Versioned(NamedTuple):
    """A file's content, None if it does not exist, and the version to pass to `write_if`."""

    content: bytes | None
    version: bytes


def path(name: str, address: Any) -> Location:
    """The location of a local path or a `gs://` address. Nothing is read or contacted.

    Args:
        name: the argument's name, for the error.
        address: the path or address.

    Raises:
        ValueError: if it is empty, has another scheme, names no valid bucket, or needs the `gcs`
            extra, which is not installed.

    Example:
        >>> path("workdir", "runs/a").as_posix()
        'runs/a'
    """
    from jaxdist.checks import local_path  # imports JAX, which a command's --help need not wait for
    from jaxdist.names import install

    text = str(address)
    if not is_remote(text):
        if re.match(r"[A-Za-z][A-Za-z0-9+.-]+:/", text):
            raise ValueError(
                f"{name}={text!r} must be a local path or gs://BUCKET/PATH; mount other storage "
                f"and give the folder in it"
            )
        return local_path(name, address)
    bucket, key = _split(text)
    if not re.fullmatch(r"[a-z0-9][a-z0-9._-]{1,220}[a-z0-9]", bucket):
        raise ValueError(f"{name}={text!r} must be gs://BUCKET/PATH with a valid bucket name")
    if ".." in key.split("/") or re.search(r"[#?*\[\]]", key):
        raise ValueError(f"{name}={text!r}: a path in a bucket must not contain .. # ? * [ or ]")
    if missing := _missing_clients():
        raise ValueError(f"{name}={text!r} needs {' and '.join(missing)}: {install('gcs')}")
    return located(text)


def located(file: str | os.PathLike[str]) -> Location:
    """`Path(file)`, except that an address in a bucket stays one."""
    if not is_remote(file):
        return Path(file)
    import fsspec.config
    from etils import epath

    for protocol in ("gs", "gcs"):  # by default gcsfs never notices what other clients write
        fsspec.config.conf.setdefault(protocol, {}).setdefault("use_listings_cache", False)
    return cast(Location, epath.Path(file))


def absolute(file: str | os.PathLike[str]) -> Location:
    """As `located`, with a local path made absolute."""
    return located(file) if is_remote(file) else Path(file).absolute()


def is_remote(file: object) -> bool:
    """Whether a path or text is an address in a bucket.

    Example:
        >>> is_remote("gs://bucket/run"), is_remote("runs/a")
        (True, False)
    """
    return str(file).startswith(_SCHEME)


def read(file: str | Location) -> bytes:
    """A file's content.

    Raises:
        OSError: if it cannot be read; `FileNotFoundError` if it does not exist.
    """
    return _read(file).value if is_remote(file) else Path(file).read_bytes()


def read_range(file: str | Location, start: int, stop: int) -> bytes:
    """The bytes from `start` up to `stop`, which must lie within the file.

    Raises:
        OSError: if they cannot be read, or the file ends before `stop`.
    """
    if stop <= start:
        return b""
    if is_remote(file):
        content = _read(file, byte_range=slice(int(start), int(stop))).value
    else:
        with Path(file).open("rb") as opened:
            opened.seek(start)
            content = opened.read(stop - start)
    if len(content) != stop - start:
        raise OSError(errno.EIO, f"the file ends before byte {stop}", str(file))
    return content


def size(file: str | Location) -> int:
    """A file's length in bytes.

    Raises:
        OSError: if it cannot be read; `FileNotFoundError` if it does not exist.
    """
    if not is_remote(file):
        return Path(file).stat().st_size
    _stat(file)  # for its errors: those of gcsfs are not all OSErrors
    return cast(Any, located(file).stat()).length


def is_file(file: str | Location) -> bool:
    """Whether a file exists.

    Raises:
        OSError: if a bucket cannot be read.
    """
    if not is_remote(file):
        return Path(file).is_file()
    with contextlib.suppress(FileNotFoundError):
        _stat(file)
        return True
    return False


def files(folder: str | Location) -> list[str]:
    """The sorted relative names of all files below a folder; none if it does not exist.

    Raises:
        OSError: if a bucket cannot be listed.
    """
    if not is_remote(folder):
        root = Path(folder)
        return sorted(p.relative_to(root).as_posix() for p in root.rglob("*") if p.is_file())
    store, key = _open(folder)
    with contextlib.suppress(FileNotFoundError), _naming(folder):
        names = (store / f"{key}/" if key else store).list().result()
        return sorted(name.decode() for name in names if name and not name.endswith(b"/"))
    return []


def write(file: str | Location, content: str | bytes) -> None:
    """Writes a whole file, so that a reader sees either the old content or the new.

    Args:
        file: the file; a local folder is created if it is missing.
        content: the content; text is written in UTF-8.

    Raises:
        OSError: if it cannot be written; the old content stays.
    """
    if not is_remote(file):
        with writing(file) as temporary:
            temporary.write_bytes(content.encode() if isinstance(content, str) else content)
        return
    store, key = _open(file)
    with _naming(file):
        store.write(key, content).result()


@contextlib.contextmanager
def writing(file: str | Location) -> Iterator[Path]:
    """Yields an empty local file, which replaces `file` atomically if the context succeeds.

    It is for content that is too large to hold in memory. Locally only a regular file is ever
    replaced; a link to one stays, and its target is replaced.

    Raises:
        OSError: if it cannot be written, with the name of `file`; the old content stays.
    """
    if is_remote(file):
        with tempfile.TemporaryDirectory(prefix="jaxdist_") as scratch:
            temporary = Path(scratch) / "upload"
            temporary.touch()
            yield temporary
            _upload(temporary, file)
        return
    try:
        target = replaceable(Path(file))
        target.parent.mkdir(parents=True, exist_ok=True)
        temporary = target.with_name(f".{target.name}.tmp")
        temporary.unlink(missing_ok=True)  # of a writer that was killed
        temporary.touch(exist_ok=False)
    except OSError as error:
        raise naming(file, error) from None
    try:
        yield temporary
        with temporary.open("rb+") as written:
            os.fsync(written.fileno())  # a disk that is full may report it only now
        os.replace(temporary, target)
    except BaseException as error:
        with contextlib.suppress(OSError):
            temporary.unlink()
        if isinstance(error, OSError) and error.errno and error.filename in (None, str(temporary)):
            raise naming(file, error) from None
        raise


def replaceable(path: Path) -> Path:
    """The regular file, there or not yet, that a path leads to.

    Raises:
        OSError: if it leads to something else.
    """
    target = Path(os.path.realpath(path))
    try:
        mode = target.stat().st_mode
    except FileNotFoundError:
        return target
    if stat.S_ISDIR(mode):
        raise OSError(errno.EISDIR, "is a folder; only files are replaced", str(path))
    if not stat.S_ISREG(mode):
        raise OSError(errno.EINVAL, "is no regular file; only those are replaced", str(path))
    return target


def naming(path: str | Location, error: OSError) -> OSError:
    """The same error, of the file that was to be written."""
    return OSError(error.errno, error.strerror, str(path))


def remove(file: str | Location) -> None:
    """Removes a file if it exists.

    Raises:
        OSError: if it cannot be removed.
    """
    if not is_remote(file):
        Path(file).unlink(missing_ok=True)
        return
    store, key = _open(file)
    with _naming(file):
        store.write(key, None).result()


def read_versioned(file: str | Location) -> Versioned:
    """A file's content and version. A missing file has a version too.

    Raises:
        OSError: if it cannot be read.
    """
    store, key = _open(file)
    with _naming(file):
        found = store.read(key).result()
    return Versioned(found.value if found.state == "value" else None, found.stamp.generation)


def write_if(file: str | Location, content: bytes | None, version: bytes) -> bytes | None:
    """Writes or removes a file only if it still has a given version (compare-and-swap).

    Of several writers that pass the same version, exactly one succeeds. A bucket guarantees this
    by generation preconditions. A local folder needs working file locks, which gcsfuse lacks.

    If a reply is lost and the request is repeated, a write that succeeded is reported as failed.
    A caller to whom this matters writes content that identifies it, and reads the file again.

    Args:
        file: the file.
        content: the new content; None removes the file.
        version: from `read_versioned` or an earlier `write_if`.

    Returns:
        The new version, or None if the file has another version and was left unchanged.

    Raises:
        OSError: if it cannot be written.

    Example:
        >>> with tempfile.TemporaryDirectory() as folder:
        ...     file = Path(folder) / "round_1"
        ...     absent = read_versioned(file).version
        ...     won = [write_if(file, name, absent) is not None for name in (b"a", b"b")]
        ...     won, read(file)
        ([True, False], b'a')
    """
    if not version:
        raise ValueError("version must come from read_versioned or write_if, but it is empty")
    store, key = _open(file)
    with _naming(file):
        return store.write(key, content, if_equal=version).result().generation or None


def cached(source: str | Location) -> Path:
    """A local copy of a file or folder in a bucket, under the same name; a local path as it is.

    Copies are kept in `jaxdist/buckets` under `XDG_CACHE_HOME` (by default `~/.cache`), and are
    downloaded again only if the source has changed. Processes on one machine may share them.

    Raises:
        OSError: if it cannot be read or copied; `FileNotFoundError` if it does not exist.
    """
    if not is_remote(source):
        return Path(source)
    source = located(source)
    names = [""] if is_file(source) else files(source)
    if not names:
        raise _absent(source)
    if outside := [name for name in names if name.startswith("/") or ".." in name.split("/")]:
        raise OSError(errno.EINVAL, f"{outside[0]!r} is not a valid file name", str(source))
    versions = {name: _stat(source / name).stamp.generation for name in names}
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "jaxdist" / "buckets"
    entry = cache / hashlib.sha256(repr((str(source), versions)).encode()).hexdigest()[:32]
    if not entry.exists():
        cache.mkdir(parents=True, exist_ok=True)
        partial = Path(tempfile.mkdtemp(prefix="partial_", dir=cache))
        try:
            for name, version in versions.items():
                _download(source / name, version, partial / source.name / name)
            try:
                partial.rename(entry)
            except OSError:
                if not entry.exists():  # otherwise another process was faster
                    raise
        finally:
            shutil.rmtree(partial, ignore_errors=True)
    return entry / source.name


def _upload(source: Path, file: str | Location) -> None:
    if source.stat().st_size <= CHUNK:
        write(file, source.read_bytes())
        return
    import fsspec

    try:  # TensorStore takes a value only whole; a resumable upload appears when it is complete
        fsspec.filesystem("gcs").put_file(str(source), str(located(file)))
    except Exception as error:
        raise OSError(*cause(error), str(file)) from None


def _download(file: Location, version: bytes, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    length = size(file)
    with target.open("wb") as copy:
        for start in range(0, length, CHUNK):
            copy.write(read_range(file, start, min(start + CHUNK, length)))
    if _stat(file).stamp.generation != version:
        raise OSError(errno.EIO, "the file changed during its download", str(file))


def _stat(file: str | Location) -> Any:
    """TensorStore's result for a file, without its content."""
    return _read(file, byte_range=slice(0, 0))


def _read(file: str | Location, **options: Any) -> Any:
    store, key = _open(file)
    with _naming(file):
        found = store.read(key, **options).result() if key else None
    if found is None or found.state != "value":
        raise _absent(file)
    return found


def _absent(file: str | Location) -> OSError:
    return FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), str(file))


def _split(address: object) -> tuple[str, str]:
    bucket, _, key = str(address).removeprefix(_SCHEME).partition("/")
    return bucket, key.strip("/")


def _open(file: str | Location) -> tuple[Any, str]:
    """TensorStore's key-value store that holds a file, and the file's key in it."""
    with _naming(file):
        if is_remote(file):
            bucket, key = _split(file)
            return _bucket(bucket), key
        import tensorstore

        local = Path(file).absolute()
        spec = {"driver": "file", "path": f"{local.parent}/"}
        return tensorstore.KvStore.open(spec).result(), local.name


@functools.cache
def _bucket(name: str) -> Any:
    import tensorstore

    spec = {"driver": "gcs", "bucket": name, "context": {"gcs_request_retries": RETRIES}}
    return tensorstore.KvStore.open(spec).result()


def _missing_clients() -> list[str]:
    def installed(module: str) -> bool:
        try:
            return importlib.util.find_spec(module) is not None
        except ModuleNotFoundError:  # of a parent package
            return False

    return [module for module in _CLIENTS if not installed(module)]


@contextlib.contextmanager
def _naming(file: str | Location) -> Iterator[None]:
    """Turns TensorStore's errors, which are long ValueErrors, into one-line OSErrors."""
    try:
        yield
    except ValueError as error:
        raise OSError(*cause(error), str(file)) from None


def cause(error: BaseException) -> tuple[int, str]:
    """The error number and a short reason for an error of TensorStore or gcsfs."""
    text = str(error)
    if number := re.search(r"os_error_code='(\d+)'", text):
        return int(number[1]), os.strerror(int(number[1]))
    if retried := re.search(r"All (\d+) retry attempts failed", text):
        status = re.search(r"http_response_code='(\d+)'", text)
        answer = f"HTTP {status[1]}" if status else "no connection"
        return errno.EIO, f"the bucket is unavailable after {retried[1]} retries ({answer})"
    brief = re.split(r"\n| \[\w+( \w+)?=", text)[0][:160]
    return _CAUSES.get(text.partition(":")[0], (errno.EIO, brief))
