"""The stored fixtures, unpacked into the working directory of one test."""

import tarfile
from collections.abc import Callable
from pathlib import Path

import pytest


@pytest.fixture
def unpack(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[[str], Path]:
    """`unpack(release)` gives the folder with what that release stored, and changes into it."""

    def of(release: str) -> Path:
        with tarfile.open(Path(__file__).with_name(f"{release}.tar.xz")) as archive:
            archive.extraction_filter = getattr(tarfile, "data_filter", None)  # new in 3.11.4
            archive.extractall(tmp_path)
        monkeypatch.chdir(tmp_path)
        return tmp_path

    return of
