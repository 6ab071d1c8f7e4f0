"""Images with several labels in a table: what is read, and errors that name the place."""

import re

import numpy as np
import pytest

from jaxdist.data import image_table
from tests.data.photos import pixels

LABELS = {"classes": ("mood",), "numbers": ("age",)}
TRAIN = "a.png,glad,0.5\nsub/b.png,,-1\nc.png,calm,\n"


@pytest.fixture
def folder(tmp_path):
    """Three training images, of which two lack a label, and a test image."""
    for part, lines in {"train": TRAIN, "val": "a.png,glad,0\n"}.items():
        (tmp_path / part / "sub").mkdir(parents=True)
        (tmp_path / part / "labels.csv").write_text(f"file,mood,age\n{lines}", "utf-8-sig")
        for i, line in enumerate(lines.split()):
            pixels(i).save(tmp_path / part / line.partition(",")[0])
    return tmp_path


def test_labels_may_be_missing(folder):
    dataset = image_table(path=str(folder), size=8, **LABELS)
    x, y = dataset.train[np.arange(3)]
    assert (x.shape, x.dtype, dataset.input_shape) == ((3, 8, 8, 3), np.uint8, (8, 8, 3))
    np.testing.assert_array_equal(y, np.array([[1, 0.5], [np.nan, -1], [0, np.nan]], np.float32))
    assert dataset.heads == (("mood", 2), ("age", 20))
    assert dataset.num_classes == 22
    assert dataset.test[np.arange(1)][1].tolist() == [[1, 0]]
    assert len(dataset.mean) == 3
    assert dataset.class_names[:3] == ("mood=calm", "mood=glad", "age[0]")


def test_a_table_saved_on_windows(folder, caplog):
    text = "Moods\r\nFile;Mood;Age\r\na.png;glad ;0,5\r\nc.png;calm\r\nsub\\b.png;NA;-1\r\n"
    (folder / "train" / "labels.csv").write_bytes(text.encode("utf-16"))
    dataset = image_table(path=folder, size=8, **LABELS)
    expected = [[1, 0.5], [0, np.nan], [np.nan, -1]]
    np.testing.assert_array_equal(dataset.train[np.arange(3)][1], expected)
    assert "labels.csv:4: 1 row(s) do not have 3 fields" in caplog.text
    assert "labels.csv:5: mood='NA' counts as a missing label" in caplog.text


@pytest.mark.parametrize(
    ("labels", "verbatim", "expected"),
    [(("1", "1.0", "10", "2"), (), [0, 0, 1, 2]), (("a", "A", "NA", "a"), ("mood",), [2, 0, 1, 2])],
)
def test_classes_are_sorted_as_text(folder, labels, verbatim, expected):
    for part in ("train", "val"):
        rows = "".join(f"a.png,{label}\n" for label in labels)
        (folder / part / "labels.csv").write_text(f"file,mood\n{rows}")
    dataset = image_table(path=folder, size=8, classes=("mood",), verbatim=verbatim)
    assert dataset.train[np.arange(4)][1][:, 0].tolist() == expected


@pytest.mark.parametrize(
    ("part", "text", "options", "said"),
    [
        ("val", "a.png,sad,0", {}, "labels.csv:2: mood='sad': expected a class of the training"),
        ("val", "a.png,glad,2", {}, "labels.csv:2: age='2': expected numbers in [-1, 1]"),
        ("train", "a.png,glad,old", {}, "labels.csv:2: age='old': expected a number"),
        ("train", "a.png,glad,0,75", {}, "labels.csv:2: expected 3 fields but found 4"),
        ("train", 'a.png,"glad,0\nc.png,glad,0', {}, "labels.csv:2: the quote that opens"),
        ("train", "a.png,glad,0\n\nc.png,Glad,0", {}, "labels.csv:4: mood='Glad': looks like"),
        ("train", "a.png,,0", {}, "column 'mood' of"),
        ("train", "z.png,glad,0", {}, "z.png' cannot be read"),
        (
            "train",
            "labels.csv,glad,0",
            {},
            "labels.csv' cannot be read (of no format that is read)",
        ),
        ("train", "", {}, "has no rows"),
        (
            "train",
            "a.png,glad,0",
            {"classes": ("moon",)},
            "has no column 'moon'; found file, mood, age",
        ),
        ("train", "a.png,glad,0", {"classes": ("age",)}, "each given once"),
        ("train", "a.png,glad,0", {"test": "test"}, "is no file"),
    ],
)
def test_what_is_wrong_is_named(folder, part, text, options, said):
    (folder / part / "labels.csv").write_text(f"file,mood,age\n{text}\n")
    with pytest.raises(ValueError, match=re.escape(said)):
        image_table(path=str(folder), size=8, **LABELS | options)
