"""Label sheets after a spreadsheet's round trip, and the folder of `jaxdist select`."""

import csv
import io
import json
import shutil

import numpy as np
import pytest
from PIL import Image

from jaxdist import data
from jaxdist.active import labelling
from jaxdist.active.labelling import Labelling
from jaxdist.data import sheets
from jaxdist.data.labelled import examples_of
from jaxdist.formats import NewerFormatError

NAMES = ["007.png", "1-2.png", "=1+1.png", "a;=b.png", "café.png", "猫.png"]
ANSWERS = dict(zip(NAMES, ["cat", "dög", "cat", "dög", "cat", "dög"], strict=True))


def picture(file, grey=0):
    file.parent.mkdir(parents=True, exist_ok=True)
    Image.fromarray(np.full((4, 4, 3), grey, np.uint8)).save(file)


def rows_of(file):
    return list(csv.reader(io.StringIO(file.read_text("utf-8-sig"))))


def save(file, rows, encoding="utf-8", **dialect):
    text = io.StringIO()
    csv.writer(text, **dialect).writerows(rows)
    file.write_bytes(text.getvalue().encode(encoding, "replace"))


class Project:
    """Two labelled images, and a blank sheet of the six others."""

    def __init__(self, root):
        self.photos, self.workdir = root / "photos", root / "work"
        for name in [*NAMES, "cat/a.png", "dög/b.png"]:
            picture(self.photos / name)
        self.sheet = self.open().ask([self.examples.names.index(f"./{n}") for n in NAMES])
        self.header, *rows = rows_of(self.sheet)
        self.rows = [[row[0], ANSWERS[name], row[2]] for row, name in zip(rows, NAMES, strict=True)]

    def open(self, classes=()):
        options = {"size": 4, "crop_fraction": 1.0, "random_crop": None, "skip_broken": False}
        self.examples = examples_of({"path": self.photos, "classes": classes, **options})
        return Labelling(self.workdir, self.examples)

    def answers(self):
        labels = self.open().labels
        names = dict(zip(self.examples.keys, self.examples.names, strict=True))
        return {names[k][2:]: label for k, label in labels.items() if k not in self.examples.given}


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


def test_a_sheet_holds_only_text_and_keys_never_change(project):
    assert project.sheet.read_bytes().startswith(b"\xef\xbb\xbffile,label,key\r\n")
    shown = ["./007.png", "./1-2.png", "./=1+1.png", "./a;'=b.png", "./café.png", "./猫.png"]
    assert [row[0] for row in project.rows] == shown
    assert project.rows[0][2] == "gsqwmdcpzzxhvd"
    cells = ["+1", "-x", "@a", "\t=1", "1e5", "12345678901234567", "TRUE", "1/2", "a\nb", "\udce9"]
    assert [sheets.as_text(cell) for cell in cells] == [
        *("'+1", "'-x", "'@a", r"'\t=1", "'1e5", "'12345678901234567", "'TRUE", "'1/2"),
        *(r"a\nb", r"'\udce9"),
    ]


EDITS = {
    "reversed": lambda header, rows: [header, *rows[::-1]],
    "columns moved": lambda header, rows: [["note", *row[::-1]] for row in [header, *rows]],
    "no file": lambda header, rows: [row[1:] for row in [header, *rows]],
    "capitals": lambda header, rows: [
        [a, f" {b.upper()}", c.upper()] for a, b, c in [header, *rows]
    ],
    "padded": lambda header, rows: [["Round 1"], header, [], *rows, rows[0], ["done", "", ""]],
}


@pytest.mark.parametrize("edit", EDITS.values(), ids=EDITS)
def test_edited_sheets_give_the_same_labels(project, edit):
    for encoding, delimiter in [("utf-8-sig", ","), ("cp1252", ";"), ("utf-16", "\t")]:
        save(project.sheet, edit(project.header, project.rows), encoding, delimiter=delimiter)
        ledger = json.loads((project.workdir / labelling.LEDGER).read_text()) | {"answers": {}}
        (project.workdir / labelling.LEDGER).write_text(json.dumps(ledger))
        before = project.sheet.read_bytes()
        assert project.answers() == ANSWERS
        assert project.sheet.read_bytes() == before


def test_file_names_identify_rows_without_a_key(project):
    save(project.sheet, [row[:2] for row in [project.header, *project.rows]])
    assert project.answers() == ANSWERS


def test_no_answer_is_lost(project, caplog):
    assert project.open().is_waiting
    header, rows = project.header, project.rows
    blank = [[name, "", key] for name, _, key in rows]
    save(project.sheet, [header, *blank[3:5], [rows[2][0], "Skip", rows[2][2]], *rows[:2]])
    first = {"007.png": "cat", "1-2.png": "dög", "=1+1.png": sheets.SKIP}
    assert project.answers() == first
    so_far = project.open()
    assert [*so_far.waiting] == [row[2] for row in rows[3:5]]  # the deleted row is in the pool
    assert (so_far.is_waiting, so_far.number) == (False, 2)
    save(project.sheet, [header, [rows[0][0], "dög", rows[0][2]], rows[3]])
    corrected = first | {"007.png": "dög", "a;=b.png": "dög"}
    assert project.answers() == corrected
    project.sheet.unlink()
    (project.photos / "1-2.png").rename(project.photos.parent / "away.png")
    assert {*corrected} - {*project.answers()} == {"1-2.png"}
    assert "./1-2.png" in caplog.text
    (project.photos.parent / "away.png").rename(project.photos / "1-2.png")
    assert project.answers() == corrected
    labels = project.workdir / "labels.csv"
    dataset = data.labelled_images(path=project.photos, labels=labels, size=4, test_fraction=0)
    assert (dataset.class_names, dataset.train.labels.tolist()) == (("cat", "dög"), [0, 1, 1, 1, 1])


@pytest.mark.parametrize(
    ("row", "message"),
    [
        (lambda rows: [rows[0][0], "cta", rows[0][2]], ":3: label='cta': expected one of cat, dög"),
        (lambda rows: [rows[0][0], "?", rows[0][2]], r":3: label='\?': expected"),
        (lambda rows: [rows[1][0], "cat", rows[1][2]], r":3: label='cat', but .*001.csv:2"),
        (lambda rows: ["cat/a.png", "dög", ""], r":3: label='dög', but .*'cat' in .*a.png"),
        (lambda rows: [rows[0][0], "cat", rows[2][2]], ":3: file=.*sorted on its own"),
        (lambda rows: ["other.png", "cat", ""], ":3: file='other.png': no example matches"),
    ],
)
def test_a_wrong_row_is_named_and_nothing_is_recorded(project, row, message):
    save(project.sheet, [project.header, project.rows[1], row(project.rows)])
    before = (project.workdir / labelling.LEDGER).read_bytes()
    with pytest.raises(ValueError, match=f"round_001.csv{message}"):
        project.open()
    assert (project.workdir / labelling.LEDGER).read_bytes() == before


def test_a_kill_between_any_two_writes_changes_nothing(project, monkeypatch):
    save(project.sheet, [project.header, *project.rows[:3]])
    files = lambda: {f.name: f.read_bytes() for f in project.workdir.rglob("*") if f.is_file()}
    shutil.copytree(project.workdir, copy := project.workdir.with_name("copy"))
    project.open().ask([4, 6])
    expected, write = files(), labelling.write_atomically
    for last in range(4):
        shutil.rmtree(project.workdir)
        shutil.copytree(copy, project.workdir)
        written = []

        def killed(file, content, last=last, written=written):
            write(file, content)
            written.append(file)
            if len(written) > last:
                raise SystemExit

        monkeypatch.setattr(labelling, "write_atomically", killed)
        with pytest.raises(SystemExit):
            project.open().ask([4, 6])
        monkeypatch.undo()
        project.open().ask([4, 6])
        assert files() == expected


def test_files_of_the_user_or_of_a_newer_version_are_left_alone(project):
    with pytest.raises(ValueError, match=r"holds '007\.png' but no labelling\.json"):
        labelling.check_workdir(project.photos)
    save(project.workdir / "labels.csv", [project.header, *project.rows])
    with pytest.raises(ValueError, match=r"labels\.csv has been edited"):
        project.open()
    (project.workdir / "labels.csv").rename(project.sheet.with_name("mine.csv"))
    assert project.answers() == ANSWERS
    (project.workdir / labelling.LEDGER).write_text('{"jaxdist_format": 2}')
    with pytest.raises(NewerFormatError):
        project.open()
    (project.workdir / labelling.LEDGER).write_text("[")
    with pytest.raises(ValueError, match="is damaged"):
        project.open()


def test_rows_of_a_table_keep_their_labels_when_it_is_sorted_and_saved(tmp_path):
    file, workdir = tmp_path / "t.csv", tmp_path / "work"
    header = ["key", "x", "y"]
    rows = [["=a", "1.50", "007"], ["b", "2", "8"], ["c", "3.25", ""], ["=d", "-4", ""]]
    options = {"path": file, "label": "y", "exclude": ("key",), "classes": ()}
    others = dict.fromkeys(["id_column", "encoding", "decimal"]) | {"missing": "error"}
    others |= {"categorical": (), "verbatim": ()}
    opened = lambda: Labelling(workdir, examples_of(options | others))
    save(file, [header, *rows])
    sheet = opened().ask([2, 3])
    shown, first, second = rows_of(sheet)
    assert shown == ["row", "label", "key (table)", "x", "key"]
    assert second == ["line 5", "", "'=d", "-4", "dzdrsnqfbfkrlw"]
    first[1], second[1] = "7", "8.0"  # as a spreadsheet saves 007
    save(sheet, [shown, first, second])
    moved = [[x.replace(".", ","), y, key] for key, x, y in [header, *rows[::-1]]]
    save(file, moved, delimiter=";")
    opened()
    dataset = data.labelled_table(**options, labels=workdir / "labels.csv", test_fraction=0)
    x, y = dataset.train[np.arange(4)]
    assert dataset.class_names == ("007", "8")
    assert (x[:, 0].tolist(), y.tolist()) == ([-4, 3.25, 2, 1.5], [1, 0, 1, 0])
    save(file, [[*row, "z" if row is header else "0"] for row in [header, *rows]])
    with pytest.raises(ValueError, match="none of the 2 rows"):
        opened()


def test_the_layout_of_image_folder_keeps_its_test_images_out_of_the_pool(tmp_path):
    for name in ("train/a/1", "train/b/2", "val/b/3", "test/a/4", "new/5"):
        picture(tmp_path / f"{name}.png", int(name[-1]))
    (tmp_path / "more.csv").write_text("file,label\nnew/5.png,a\n")
    dataset = data.labelled_images(path=tmp_path, labels=tmp_path / "more.csv", size=4)
    greys = lambda source: source[np.arange(len(source))][0][:, 0, 0, 0].tolist()
    assert (greys(dataset.train), dataset.train.labels.tolist()) == ([5, 1, 2], [0, 0, 1])
    assert (greys(dataset.test), dataset.test.labels.tolist()) == ([3], [1])
