"""Label sheets: CSV files that people fill in with a spreadsheet.

A row is matched by its key, which is made of lower-case consonants, so no spreadsheet takes it for
a number, a date or a formula, and every encoding keeps it. The other cells are for people to read.
"""

import csv
import hashlib
import io
import re
import unicodedata
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from jaxdist.data import containers, limits

KEY, LABEL, FILE, ROW = "key", "label", "file", "row"
SKIP = "(skip)"
"""The answer for an example that cannot be labelled. "skip" means the same unless it is a class."""

_CONSONANTS = "bcdfghjklmnpqrstvwxz"
_PLAIN_NUMBER = re.compile(r"-?(0|[1-9]\d{0,10})(\.\d+)?", re.ASCII)
_CONVERTED = re.compile(
    r"(?i)(true|false)$|(jan|feb|mar|apr|ma[iy]|ju[nl]|aug|sep|o[ck]t|nov|de[cz]).*\d"
)


class Answer(NamedTuple):
    """A row of a sheet: the example's key, a class or `SKIP` or "" if blank, and "FILE:LINE"."""

    key: str
    label: str
    place: str


def key_of(identity: bytes) -> str:
    """The key of an example: 14 consonants, or 60 bits, of a hash of what identifies it."""
    number = int.from_bytes(hashlib.sha256(identity).digest()[:16])
    return "".join(_CONSONANTS[number // 20**i % 20] for i in range(14))


def as_text(cell: str) -> str:
    """A cell that a spreadsheet neither evaluates nor converts; plain numbers stay numbers.

    Example:
        >>> [as_text(cell) for cell in ("=1+1", "007", "1-2", "SEPT2", "-1.5", "./1e5.png", "cat")]
        ["'=1+1", "'007", "'1-2", "'SEPT2", '-1.5', './1e5.png', 'cat']
    """
    cell = re.sub(r"[\x00-\x1f\x7f\ud800-\udfff]", lambda found: ascii(found[0])[1:-1], cell)
    # A spreadsheet that expects another separator starts a cell there, whatever the quotes.
    cell = re.sub(r'([,;])(?=[ "]*[-=+@])', r"\1'", cell)
    is_word = cell[:1].isalpha() and not _CONVERTED.match(cell)
    if not cell or is_word or cell.startswith("./") or _PLAIN_NUMBER.fullmatch(cell):
        return cell
    return f"'{cell}"


def written(rows: Iterable[Sequence[str]], separator: str = ",") -> bytes:
    """The content of a sheet, in UTF-8 with the byte-order mark by which Excel recognises it."""
    text = io.StringIO()
    csv.writer(text, delimiter=separator).writerows([*map(as_text, row)] for row in rows)
    return text.getvalue().encode("utf-8-sig")


def read(
    file: Path, classes: Sequence[str], names: Mapping[str, str], *, by_name: Mapping[str, str]
) -> list[Answer]:
    """The rows of a sheet, in any order, separator and encoding. Other columns are ignored.

    Args:
        file: the sheet.
        classes: the labels that it may hold. Letter case and the spelling of a number matter only
            where they tell two classes apart.
        names: the name of each known example, by key.
        by_name: the examples, likewise, that a row may identify by name instead of by key.

    Raises:
        ValueError: with the line, if a label is no class, or belongs to no example or to two.
    """
    from jaxdist.data import cells, delimited  # these need pyarrow
    from jaxdist.data.table_file import TEXT_OVERHEAD, Table

    if not file.is_file():
        raise ValueError(f"{str(file)!r} is not a file: expected a label sheet")
    if kind := containers.container(containers.head_of(file)):
        raise ValueError(f"{file} is in the format {kind}; save the sheet as CSV")
    text = delimited.to_utf8(file, _recoded(limits.read_bytes(file, TEXT_OVERHEAD)), None)
    table = Table(file, *delimited.split(file, text, LABEL, (), pad=True))
    named_by = FILE if FILE in table else ROW
    if KEY not in table and named_by not in table:
        raise ValueError(f"{file} has no column {KEY!r}, which identifies its rows; restore it")
    blank = [""] * len(table)
    columns = [cells.texts(table, n) if n in table else blank for n in (KEY, named_by, LABEL)]
    keys = {_comparable(as_text(name)): key for key, name in by_name.items()}
    class_of, answers = _matcher(classes), []
    for row, (key, name, cell) in enumerate(zip(*columns, strict=True)):
        key, of_name = key.strip().removeprefix("'").lower(), keys.get(_comparable(name))
        label = class_of(cell)
        if key not in names and of_name is None:
            if label != "":
                column = KEY if KEY in table and (key or named_by not in table) else named_by
                table.refuse(column, row, "no example matches this row; restore or delete it")
            continue
        if label is None:
            shown = ", ".join(classes[:30]) + ", ..." * (len(classes) > 30)
            table.refuse(LABEL, row, f"expected one of {shown}, or 'skip'")
        if key not in names:
            assert of_name is not None
            key = of_name
        elif of_name not in (None, key) and _comparable(as_text(names[key])) != _comparable(name):
            cause = f"this row's key belongs to {names[key]!r}; was a column sorted on its own?"
            table.refuse(named_by, row, cause)
        answers.append(Answer(key, label, table.place(row)))
    return answers


def merged(answers: Iterable[Answer]) -> dict[str, Answer]:
    """One answer for each example that has any. A class takes precedence over `SKIP`.

    Raises:
        ValueError: if an example has two classes, with both places.
    """
    found: dict[str, Answer] = {}
    for answer in (answer for answer in answers if answer.label):
        first = found.setdefault(answer.key, answer)
        if first.label == SKIP:
            found[answer.key] = answer
        elif answer.label not in (SKIP, first.label):
            raise ValueError(
                f"{answer.place}: label={answer.label!r}, but the same example is {first.label!r} "
                f"in {first.place}; correct one of them"
            )
    return found


def _recoded(data: bytes) -> bytes:
    """Windows-1252 as UTF-8. A wrong guess of the code page fails at the label that it affects."""
    if containers.wide_encoding(data[: containers.HEAD]):
        return data
    try:
        data.decode()
    except UnicodeDecodeError:
        return data.removeprefix(b"\xef\xbb\xbf").decode("cp1252", "replace").encode()
    return data


def _comparable(name: str) -> str:
    plain = name.strip().removeprefix("'").replace("\\", "/").removeprefix("./")
    return unicodedata.normalize("NFC", plain)


def _matcher(classes: Sequence[str]) -> Callable[[str], str | None]:
    """A function from a cell to its class, `SKIP`, "" if it is blank, or None."""
    from jaxdist.data.cells import likeness

    exact = {"": "", SKIP: SKIP} | {as_text(name): name for name in classes}
    exact |= {name: name for name in classes}
    alike: dict[object, list[str]] = {}
    for name in classes:
        alike.setdefault(likeness(name), []).append(name)
    for word in ("skip", SKIP):
        alike.setdefault(word, [SKIP])

    def class_of(cell: str) -> str | None:
        cell = cell.strip()
        if cell in exact:
            return exact[cell]
        found = alike.get(likeness(cell.removeprefix("'")), [])
        return found[0] if len(found) == 1 else None

    return class_of
