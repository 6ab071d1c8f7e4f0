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


@pytest.mark.parametrize(
    ("part", "text", "options", "said"),
    [
        ("val", "a.png,sad,0", {}, "labels.csv:2: mood='sad': expected a class of the training"),
        ("val", "a.png,glad,2", {}, "labels.csv:2: age='2': expected numbers in [-1, 1]"),
        ("train", "a.png,glad,old", {}, "labels.csv:2: age='old': expected a number"),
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
