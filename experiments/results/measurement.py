"""One stored measurement: a table, and how it was obtained. Each is a JSON file in `data/`."""

import dataclasses
import json
import re
from pathlib import Path

from jaxdist import files

FOLDER = Path(__file__).parent / "data"
KINDS = {"run": "Run", "simulated": "Simulated on the virtual clock", "compiled": "Compiled only"}
DATA = {"real": "real data", "synthetic": "synthetic data", "none": "no data"}
SOURCES = ("transcribed", "recorded")


@dataclasses.dataclass(frozen=True)
class Measurement:
    """A table of figures with its provenance.

    Attributes:
        commands: the shell commands that produce the figures.
        hardware: the machine that executed the commands.
        commit: the commit that was measured or, if that was not noted, the commit that first
            published the figures.
        kind: "run", "simulated" (trained for real, with virtual time) or "compiled" (not executed).
        data: "real", "synthetic" or "none".
        source: "transcribed" from the commands' printed output, or "recorded" by a program.
        columns: the table's column names.
        rows: its cells, as they are printed.
    """

    commands: list[str]
    hardware: str
    commit: str
    kind: str
    data: str
    source: str
    columns: list[str]
    rows: list[list[str]]

    def __post_init__(self) -> None:
        for name, choices in (("kind", KINDS), ("data", DATA), ("source", SOURCES)):
            if (value := getattr(self, name)) not in choices:
                raise ValueError(f"{name} must be one of {', '.join(choices)}, got {value!r}")
        for name in ("hardware", "commit"):
            if not isinstance(value := getattr(self, name), str) or not value:
                raise ValueError(f"{name} must be a non-empty string, got {value!r}")
        if not self.rows:
            raise ValueError("rows must not be empty")
        for cells in (self.commands, self.columns, *self.rows):
            if not (isinstance(cells, list) and cells and all(isinstance(c, str) for c in cells)):
                raise ValueError(f"expected a non-empty list of strings, got {cells!r}")
        for row in self.rows:
            if len(row) != len(self.columns):
                raise ValueError(f"row {row} must have {len(self.columns)} cells, one per column")

    def table(self) -> str:
        """The table as Markdown."""
        lines = (self.columns, ["|".join(["---"] * len(self.columns))], *self.rows)
        return "\n".join(" | ".join(cells).replace(" +- ", "±").rstrip() for cells in lines)

    def markdown(self) -> str:
        """The table, a caption with its provenance, and its commands."""
        caption = f"{KINDS[self.kind]}, {DATA[self.data]}; {self.hardware}; commit {self.commit}."
        commands = "\n".join(self.commands)
        return f"{self.table()}\n\n*{caption}*\n\n```bash\n{commands}\n```"


def path(name: str) -> Path:
    """The file of the measurement called `name`."""
    if not re.fullmatch(r"\w+", name, re.ASCII):
        raise ValueError(f"a name must consist of letters, digits and underscores, got {name!r}")
    return FOLDER / f"{name}.json"


def read(name: str) -> Measurement:
    """Reads one measurement; raises `ValueError`, naming the file, if it is malformed."""
    file = path(name)
    try:
        return Measurement(**json.loads(file.read_text(encoding="utf-8")))
    except (OSError, TypeError, ValueError) as error:
        raise ValueError(f"{file}: {error}") from error


def read_all() -> dict[str, Measurement]:
    """All stored measurements by name."""
    return {file.stem: read(file.stem) for file in sorted(FOLDER.glob("*.json"))}


def write(name: str, measurement: Measurement) -> None:
    """Stores a measurement with one table row per line, so that diffs are readable."""
    fields = []
    for key, value in dataclasses.asdict(measurement).items():
        text = json.dumps(value)
        if key in ("commands", "rows"):
            text = "[\n" + ",\n".join(f"  {json.dumps(item)}" for item in value) + "\n ]"
        fields.append(f' "{key}": {text}')
    files.write_atomically(path(name), "{\n" + ",\n".join(fields) + "\n}\n")
