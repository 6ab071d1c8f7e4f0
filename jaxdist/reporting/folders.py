"""Where the runs of a workdir are, and where their sharpness measurements are stored."""

from pathlib import Path

FOLDER, FILE = "sharpness", "sharpness.json"


def runs_in(root: str | Path) -> list[Path]:
    """The folder itself if it holds a run, else those of a sweep in it, `<name>/seed_<seed>`.

    Raises:
        ValueError: if there are none.
    """
    root = Path(root)
    if (root / "config.json").is_file():
        return [root]
    runs = sorted(path.parent for path in root.glob("*/seed_*/config.json"))
    if not runs:
        raise ValueError(f"workdir={str(root)!r} holds no run (config.json), and no sweep of runs")
    return runs
