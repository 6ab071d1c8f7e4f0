"""A user's image folder or table, of which only some examples have a label."""

import dataclasses
import hashlib
import math
import os
import unicodedata
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np

from jaxdist.data import sheets
from jaxdist.data.class_folders import all_files, subfolders
from jaxdist.data.folder import ENDINGS, FolderSource
from jaxdist.data.images import Fit
from jaxdist.data.interfaces import Source
from jaxdist.data.sources import Dataset, TreeSource, image_dataset
from jaxdist.data.table import dataset_of

if TYPE_CHECKING:
    from jaxdist.data.table_file import Table

UNLABELLED_FOLDERS = ("unlabelled", "unlabeled")

_WIDEST = 200  # characters of a table's cell that a sheet shows


@dataclasses.dataclass(frozen=True)
class Examples:
    """N examples, and the labels that their own folder or table gives them.

    Attributes:
        keys: what identifies each example in a sheet.
        names: what people call it: a file's path, or a table's line.
        named_by: the column of a sheet that holds the name.
        classes: the names of the classes.
        given: the label of each example that has one, by key.
        source: all examples, without random crops; its y means nothing.
        dataset: `dataset(train, test, y)` of the examples at two arrays of indices, with the
            classes y `[N]`.
        tested: whether the data bring their own test set, which `dataset` then uses.
        columns: the further columns of a sheet, which show a table's row.
        cells: `cells(i)`, their text for an example.
    """

    keys: list[str]
    names: list[str]
    named_by: str
    classes: tuple[str, ...]
    given: dict[str, sheets.Answer]
    source: Source
    dataset: Callable[[np.ndarray, np.ndarray, np.ndarray], Dataset]
    tested: bool = False
    columns: Sequence[str] = ()
    cells: Callable[[int], list[str]] = lambda i: []


def of_folder(root: Path, classes: Sequence[str], fit: Fit, *, skip_broken: bool) -> Examples:
    """The images below a folder; see `labelled_images`."""
    if not root.is_dir():
        raise ValueError(f"path={str(root)!r} is not a folder: expected one with images")
    has_parts = "train" not in classes and (root / "train").is_dir() and subfolders(root / "train")
    inside = ["train"] if has_parts else []
    folders = [_nfc(name) for name in subfolders(root.joinpath(*inside))]
    classes = _checked(root, classes or [n for n in folders if n.lower() not in UNLABELLED_FOLDERS])
    files, tests, given, keys = [], [], {}, []
    seen: Counter[bytes] = Counter()
    for file in all_files(root, ENDINGS):
        parts = _nfc(file).split("/")[:-1]
        if inside and parts[:1] in (["val"], ["test"]):
            if parts[0] == "val" and parts[1:] and parts[1] in classes:
                tests.append((classes.index(parts[1]), file))
            continue
        files.append(file)
        keys.append(_key(os.fsencode(_nfc(file)), seen))
        label = parts[len(inside) :][:1] if parts[: len(inside)] == inside else []
        if label and label[0] in classes:
            given[keys[-1]] = sheets.Answer(keys[-1], label[0], str(root / file))
    if not files:
        raise ValueError(f"{root} holds no images: expected files that end in {', '.join(ENDINGS)}")
    central = dataclasses.replace(fit, random_crop=None)

    def source(pairs: Sequence[tuple[int, str]], fit: Fit, skip: bool) -> FolderSource:
        pairs = sorted(pairs)
        listed = [file for _, file in pairs], np.array([y for y, _ in pairs], np.int32)
        return FolderSource(root, [], fit, skip_broken=skip, listed=listed)

    def dataset(train: np.ndarray, test: np.ndarray, y: np.ndarray) -> Dataset:
        learned = source([(y[i], files[i]) for i in train], fit, skip_broken)
        tested = source(tests or [(y[i], files[i]) for i in test], central, skip_broken)
        learned.check()
        tested.check()
        made = image_dataset(learned, tested, len(classes), sample=1024)
        return dataclasses.replace(made, class_names=tuple(classes))

    every = source([(0, file) for file in files], central, True)
    names = [f"./{file}" for file in files]
    return Examples(keys, names, sheets.FILE, classes, given, every, dataset, bool(tests))


def of_table(
    table: "Table",
    label: str,
    classes: Sequence[str],
    *,
    id_column: str | None,
    exclude: Sequence[str],
    categorical: Sequence[str],
    verbatim: Sequence[str],
    drop: bool,
) -> Examples:
    """The rows of a table; see `labelled_table`."""
    from jaxdist.data import cells, table_examples  # these need pyarrow

    label, ids = table.find(label), [] if id_column is None else [table.find(id_column)]
    left_out, one_hot, as_written = (
        {*map(table.find, n)} for n in (exclude, categorical, verbatim)
    )
    inputs = table_examples.other_columns(table, {label, *left_out, *ids})
    if not inputs:
        raise ValueError(f"{table.file} has no feature columns")
    blocks = [
        table_examples.feature([table], n, categorical=n in one_hot, verbatim=n in as_written)
        for n in inputs
    ]
    rows = np.flatnonzero(table_examples.complete([table], blocks, drop=drop))
    target = table_examples.classes([table], label, verbatim=label in as_written)
    found = target.categories or []
    classes = _checked(table.file, classes or found)
    shown = [n for n in table.names if n in {*inputs, *left_out, *ids} - {label}]
    keys = _row_keys(table, ids or shown, unique=bool(ids))
    given = {}
    for row in rows[target.values[rows] >= 0].tolist():
        if (name := found[target.values[row]]) not in classes:
            table.refuse(label, row, f"expected one of the classes {', '.join(classes)}")
        given[keys[row]] = sheets.Answer(keys[row], name, table.place(row))
    is_image = len(blocks) == 1 and cells.has_pixels(table, inputs[0])
    shape = (math.isqrt(blocks[0].values.shape[1]),) * 2 if is_image else ()
    unknown = table_examples.Block(label, np.zeros(len(table), np.int32), [""])
    whole = dataset_of(blocks, unknown, [rows, rows[:1]], shape)

    def dataset(train: np.ndarray, test: np.ndarray, y: np.ndarray) -> Dataset:
        first, second = (TreeSource((whole.train[at][0], y[at]), y[at]) for at in (train, test))
        named: dict[str, Any] = {"num_classes": len(classes), "class_names": tuple(classes)}
        return dataclasses.replace(whole, train=first, test=second, **named)

    def row_cells(i: int) -> list[str]:
        values = (table[name][int(rows[i])] for name in shown)
        plain = (value.as_py() if hasattr(value, "as_py") else value for value in values)
        return ["" if value is None else str(value)[:_WIDEST] for value in plain]

    lines = table.lines
    names = [f"row {row}" if lines is None else f"line {lines[row]}" for row in rows]
    kept = [keys[row] for row in rows]
    return Examples(
        kept, names, sheets.ROW, classes, given, whole.train, dataset, False, shown, row_cells
    )


def _row_keys(table: "Table", columns: Sequence[str], *, unique: bool) -> list[str]:
    """Keys from the rows' values, whatever the order of rows and columns or a number's spelling."""
    from jaxdist.data import cells, table_examples

    parts = []
    for name in sorted(columns):
        try:
            values = table_examples.numbers([table], name).values.reshape(len(table), -1)
        except ValueError:
            texts = (_nfc(text.strip()).encode() for text in cells.texts(table, name))
            hashes = b"".join(hashlib.sha256(text).digest()[:8] for text in texts)
            parts.append(np.frombuffer(hashes, np.uint8).reshape(len(table), 8))
        else:
            values = values if values.dtype == np.uint8 else (values + 0.0).astype("<f8")
            parts.append(np.ascontiguousarray(values).view(np.uint8))
    keys: list[str] = []
    seen: Counter[bytes] = Counter()
    for row, values in enumerate(np.concatenate(parts, 1)):
        identity = hashlib.sha256(values.tobytes()).digest()
        if unique and seen[identity]:
            table.refuse(columns[0], row, "an earlier row has the same identifier")
        keys.append(_key(identity, seen))
    return keys


def _key(identity: bytes, seen: Counter[bytes]) -> str:
    """Equal examples are told apart by their order."""
    seen[identity] += 1
    return sheets.key_of(b"%d:%b" % (seen[identity], identity))


def _checked(path: Path, classes: Sequence[str]) -> tuple[str, ...]:
    classes = tuple(_nfc(name) for name in classes)
    if len({*classes}) < max(2, len(classes)) or {"", sheets.SKIP} & {*classes}:
        raise ValueError(
            f"{path}: the classes are {list(classes)}; expected two or more different names. Give "
            f"them with `classes` (--classes in jaxdist select)"
        )
    return classes


def _nfc(text: str) -> str:
    return unicodedata.normalize("NFC", text)
