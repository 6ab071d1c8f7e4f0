"""Where the runs of a workdir are, and where their sharpness measurements are stored."""

import re
from pathlib import Path

from jaxdist import storage

FOLDER, FILE = "sharpness", "sharpness.json"


def runs_in(root: str | Path) -> list[Path]:
    """The folder itself if it holds a run, else those of a sweep in it, `<name>/seed_<seed>`.

    Raises:
        ValueError: if there are none.
    """
    root = storage.located(root)
    if storage.is_file(root / "config.json"):
        return [root]
    if storage.is_remote(root):
        names = (re.fullmatch(r"([^/]+/seed_[^/]*)/config\.json", n) for n in storage.files(root))
        runs = sorted(root / name[1] for name in names if name)
    else:
        runs = sorted(path.parent for path in root.glob("*/seed_*/config.json"))
    if not runs:
        raise ValueError(f"workdir={str(root)!r} holds no run (config.json), and no sweep of runs")
    return runs


def resolved(folder: Path) -> Path:
    """The same for all paths that lead to one folder."""
    return folder if storage.is_remote(folder) else folder.resolve()
