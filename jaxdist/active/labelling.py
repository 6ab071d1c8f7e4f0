"""The working directory of `jaxdist select`: its sheets, and a ledger of what they have said.

The sheets belong to the user: each is created once and from then on only read. The ledger is
written before any file that it describes, so a kill between two writes loses nothing.
"""

import hashlib
import json
import logging
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from jaxdist import formats
from jaxdist.data import sheets
from jaxdist.data.pools import Examples
from jaxdist.files import write_atomically
from jaxdist.training.lock import LOCK

log = logging.getLogger(__name__)

LEDGER, LABELS, SHEETS, RUNS = "labelling.json", "labels.csv", "sheets", "runs"

_TEXT = (".csv", ".tsv", ".txt")
_FIELDS = {"rounds": list, "answers": dict, "exports": list}


def check_workdir(workdir: Path) -> None:
    """Raises a ValueError unless a folder is new, empty, or from `jaxdist select`."""
    if not workdir.exists() or (workdir / LEDGER).exists():
        return
    if not workdir.is_dir():
        raise ValueError(f"workdir={str(workdir)!r} is not a folder")
    names = {name for name in os.listdir(workdir) if not name.startswith((".", LOCK))}
    if others := sorted(names - {SHEETS}):
        raise ValueError(
            f"workdir={str(workdir)!r} holds {others[0]!r} but no {LEDGER}. Nothing was changed; "
            f"use a new folder, and copy any earlier sheets into its subfolder {SHEETS!r}"
        )


class Labelling:
    """The labels so far. Making one reads every sheet, and updates the ledger and `labels.csv`.

    Args:
        workdir: the folder, which the caller has locked.
        examples: the user's data.
        separator: of the files that are written.

    Attributes:
        labels: the class or `sheets.SKIP` of each example that has one, by key.
        waiting: the sheet of each example whose row is still blank, by key.

    Raises:
        ValueError: if a sheet or the ledger is invalid, or labels conflict. Nothing is written.
    """

    def __init__(self, workdir: Path, examples: Examples, separator: str = ","):
        self._workdir, self._examples, self._separator = workdir, examples, separator
        self._ledger = _read_ledger(workdir / LEDGER)
        self._names = dict(zip(examples.keys, examples.names, strict=True))
        rounds = self._ledger["rounds"]
        self._asked = {key: name for each in rounds for key, name in each["asked"].items()}
        rows = {file: self._rows(file) for file in _sheets_in(workdir / SHEETS)}
        in_sheets = [row for each in rows.values() for row in each]
        current = sheets.merged([*examples.given.values(), *in_sheets])
        self._ledger["answers"] |= {k: a.label for k, a in sheets.merged(in_sheets).items()}
        every = self._ledger["answers"] | {key: answer.label for key, answer in current.items()}
        self.labels: dict[str, str] = {key: every[key] for key in examples.keys if key in every}
        self.waiting = {
            row.key: file
            for file, each in rows.items()
            for row in each
            if row.key in self._names and row.key not in self.labels
        }
        self._check_remembered()
        self._export()

    @property
    def digest(self) -> str:
        """A hash of the labels, which changes with every new or corrected answer."""
        return _hash(json.dumps(sorted(self.labels.items())).encode())

    @property
    def is_waiting(self) -> bool:
        """Whether rows are blank, and nothing has been answered since the last sheet was made."""
        rounds = self._ledger["rounds"]
        if not (rounds and self.waiting and rounds[-1]["labels"] == self.digest):
            return False
        return not self.waiting.keys().isdisjoint(rounds[-1]["asked"])

    @property
    def number(self) -> int:
        """The number of the next sheet. A sheet that vanished unanswered is made again."""
        rounds = self._ledger["rounds"]
        number = rounds[-1]["number"] if rounds else 0
        used = self._ledger["answers"].keys() | self.waiting.keys()
        if not rounds or not used.isdisjoint(rounds[-1]["asked"]):
            number += 1
        while os.path.lexists(self._sheet(number)):
            number += 1
        return number

    def table(self) -> bytes:
        """All labels as a sheet, without the skipped examples."""
        known = [(key, label) for key, label in self.labels.items() if label != sheets.SKIP]
        rows = [(self._names[key], label, key) for key, label in known]
        header = self._examples.named_by, sheets.LABEL, sheets.KEY
        return sheets.written([header, *rows], self._separator)

    def ask(self, indices: Sequence[int]) -> Path:
        """Writes a new sheet for these examples, and returns its path."""
        examples, number = self._examples, self.number
        asked = {examples.keys[i]: examples.names[i] for i in indices}
        earlier = [each for each in self._ledger["rounds"] if each["number"] != number]
        new = {"number": number, "labels": self.digest, "asked": asked}
        self._ledger["rounds"] = [*earlier, new]
        self._save()
        own = sheets.FILE, sheets.ROW, sheets.LABEL, sheets.KEY
        columns = [f"{n} (table)" if n.casefold() in own else n for n in examples.columns]
        header = [examples.named_by, sheets.LABEL, *columns, sheets.KEY]
        rows = [[examples.names[i], "", *examples.cells(i), examples.keys[i]] for i in indices]
        _create(self._sheet(number), sheets.written([header, *rows], self._separator))
        return self._sheet(number)

    def _sheet(self, number: int) -> Path:
        return self._workdir / SHEETS / f"round_{number:03}.csv"

    def _rows(self, file: Path) -> list[sheets.Answer]:
        """A sheet's rows. A table's lines may move, so they identify only what that sheet asked."""
        names = by_name = self._names | self._asked
        if self._examples.named_by == sheets.ROW:
            own = (r["asked"] for r in self._ledger["rounds"] if self._sheet(r["number"]) == file)
            by_name = next(own, {})
        return sheets.read(file, self._examples.classes, names | by_name, by_name=by_name)

    def _check_remembered(self) -> None:
        """Checks the answers whose rows or examples are no longer there."""
        ledger, classes = self._workdir / LEDGER, {*self._examples.classes, sheets.SKIP}
        for key, label in self.labels.items():
            if label not in classes:
                raise ValueError(
                    f"{ledger}: {self._names[key]} was labelled {label!r}, which is no longer a "
                    f"class; list it in --classes, or give the example another label in a sheet"
                )
        answered = [key for key, label in self._ledger["answers"].items() if label != sheets.SKIP]
        if not (gone := [key for key in answered if key not in self._names]):
            return
        first = self._asked.get(gone[0], gone[0])
        if self._examples.named_by == sheets.ROW and len(gone) == len(answered) > 1:
            raise ValueError(
                f"none of the {len(gone)} rows that were labelled in {self._workdir} is in the "
                f"table, such as the former {first}. Nothing was changed; restore the table's "
                f"columns and --data.id_column, or use another workdir for other data"
            )
        log.warning(
            "%d labelled example(s) have been moved, changed or deleted, such as %s. Their labels "
            "are kept, and are used again if they return",
            *(len(gone), first),
        )

    def _export(self) -> None:
        file, content, exports = self._workdir / LABELS, self.table(), self._ledger["exports"]
        present = _hash(file.read_bytes()) if file.exists() else None
        if present is not None and present not in exports:
            raise ValueError(
                f"{file} has been edited, and jaxdist select would overwrite it. Delete it, or "
                f"move it into {self._workdir / SHEETS} to have its labels read"
            )
        self._ledger["exports"] = sorted({_hash(content), *exports})
        self._save()
        if present != _hash(content):
            write_atomically(file, content)

    def _save(self) -> None:
        content = json.dumps(formats.stamped("labelling", self._ledger), indent=1)
        write_atomically(self._workdir / LEDGER, content)


def _read_ledger(file: Path) -> dict[str, Any]:
    if not file.exists():
        return {name: kind() for name, kind in _FIELDS.items()}
    try:
        ledger = formats.opened("labelling", json.loads(file.read_bytes()), file)
        whole = all(isinstance(ledger[name], kind) for name, kind in _FIELDS.items())
        if whole and all({"number", "labels", "asked"} <= {*each} for each in ledger["rounds"]):
            return ledger
    except (json.JSONDecodeError, UnicodeDecodeError, KeyError, TypeError):
        pass
    raise ValueError(
        f"{file} is damaged. Nothing was changed; copy the folder {SHEETS!r} into a new workdir to "
        f"continue with its labels"
    )


def _sheets_in(folder: Path) -> list[Path]:
    """The text files of a folder, without a spreadsheet's lock files; a warning names the rest."""
    names = sorted(os.listdir(folder)) if folder.is_dir() else []
    files = [folder / name for name in names if not name.startswith((".", "~$"))]
    for file in files:
        if file.suffix.lower() not in _TEXT:
            log.warning("%s is not read; if it holds labels, save it as CSV in %s", file, folder)
    return [file for file in files if file.suffix.lower() in _TEXT]


def _create(file: Path, content: bytes) -> None:
    """Makes a whole file appear at once, and never in place of another."""
    temporary = file.with_name(f".{file.name}.new")
    write_atomically(temporary, content)
    if os.path.lexists(file):
        raise ValueError(f"{file} has just been created by someone else; run the command again")
    temporary.rename(file)


def _hash(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()[:16]
