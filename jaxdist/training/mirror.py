"""The files that a run appends to, which a bucket or a mount of one cannot store as they grow."""

import contextlib
import os
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path

from jaxdist import storage
from jaxdist.files import naming


class Mirror:
    """A local folder for a run's logs, which `sync` makes durable in the workdir.

    For a local workdir the folder is the workdir itself. For a bucket it is a temporary folder,
    whose changed files are uploaded whole. Leaving the context uploads everything in it.

    Args:
        workdir: the run's folder.
        resumed: the files that a resumed run continues, which are downloaded first.
        folders: the folders whose files `sync` stores as well.
        check: raises if this run may no longer write into the workdir.

    Attributes:
        folder: where to write, once the context is entered. It has the workdir's name.
    """

    def __init__(
        self,
        workdir: storage.Location,
        resumed: Sequence[str],
        folders: Sequence[str] = (),
        check: Callable[[], None] = lambda: None,
    ):
        self._workdir, self._resumed, self._folders, self._check = workdir, resumed, folders, check
        self._scratch: tempfile.TemporaryDirectory[str] | None = None
        self._stored: dict[str, tuple[int, int]] = {}
        self.folder = workdir

    def __enter__(self) -> "Mirror":
        if storage.is_remote(self._workdir):
            found = {}
            for name in self._resumed:
                with contextlib.suppress(FileNotFoundError):
                    found[name] = storage.read(self._workdir / name)
            self._scratch = tempfile.TemporaryDirectory(prefix="jaxdist_")
            self.folder = Path(self._scratch.name) / self._workdir.name
            self.folder.mkdir()
            for name, content in found.items():
                (self.folder / name).write_bytes(content)
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if self._scratch is None:
            return
        with self._scratch:
            try:
                self._store(storage.files(self.folder))
            except (OSError, ValueError):
                if error is None:  # otherwise that error explains more
                    raise

    def sync(self) -> None:
        """Stores what has been written so far.

        Raises:
            OSError: if a file cannot be stored, with its name.
        """
        inside = [f"{top}/{n}" for top in self._folders for n in storage.files(self.folder / top)]
        self._store([name for name in (*self._resumed, *inside) if (self.folder / name).is_file()])

    def _store(self, names: Sequence[str]) -> None:
        self._check()
        for name in names:
            file = self.folder / name
            status = file.stat()
            if self._stored.get(name) == (state := (status.st_size, status.st_mtime_ns)):
                continue
            if self._scratch is None:
                _flush(file)
            else:
                storage.write(self._workdir / name, file.read_bytes())
            self._stored[name] = state


def _flush(file: Path) -> None:
    """Has the file system store a file that is still open; gcsfuse uploads it only now."""
    try:
        with file.open("ab") as opened:
            os.fsync(opened.fileno())
    except OSError as error:
        raise naming(file, error) from None
