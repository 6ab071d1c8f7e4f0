"""Folders of LEAF, and columns of a data set."""

import json

import numpy as np
import pytest

from jaxdist.data import (
    ArraySource,
    TokenSource,
    TreeSource,
    WithColumns,
    digit_heads,
    leaf,
    read_column,
)
from jaxdist.federated import divide

RNG = np.random.default_rng(0)
PIXELS = RNG.integers(0, 256, (9, 6))


def write(folder, **parts):
    """A file for each of `train_0={user: (x, y)}`."""
    for name, users in parts.items():
        part, _, number = name.partition("_")
        (folder / part).mkdir(exist_ok=True)
        held = {
            "users": [*users],
            "num_samples": [len(y) for _, y in users.values()],
            "user_data": {user: {"x": x, "y": y} for user, (x, y) in users.items()},
        }
        held["user_data"]["deleted"] = {"x": [], "y": []}  # as LEAF's split leaves them
        (folder / part / f"all_data_{number}_{part}_9.json").write_text(json.dumps(held))
    return str(folder)


def images(indices):
    return (PIXELS[indices] / 255).tolist(), [i % 3 for i in indices]


def test_images(tmp_path):
    path = write(
        tmp_path,
        train_0={"zoe": images([0, 1, 2]), "bob": images([3])},
        train_1={"eva": images([4, 5]), "tim": ([], [])},
        test_0={"bob": images([6]), "zoe": images([7]), "new": images([8])},
    )
    dataset = leaf(path=path, shape=(2, 3))
    assert (dataset.input_shape, dataset.num_classes) == ((2, 3, 1), 3)
    x, y = dataset.train[np.arange(6)]
    np.testing.assert_array_equal(x, PIXELS[:6].reshape(6, 2, 3, 1))
    assert x.dtype == np.uint8
    np.testing.assert_array_equal(y, np.arange(6) % 3)
    np.testing.assert_array_equal(dataset.train.labels, y)
    pixels = PIXELS[:6] / 255
    assert dataset.mean == pytest.approx((pixels.mean(),))
    # sorted: bob 0, eva 1, new 2, zoe 3
    assert read_column(dataset.train, "client").tolist() == [3, 3, 3, 0, 1, 1]
    assert read_column(dataset.test, "client").tolist() == [0, 3, 2]
    parts = divide("natural", dataset.train, 0, 0)
    assert [part.tolist() for part in parts] == [[3], [4, 5], [0, 1, 2]]
    colour = leaf(path=path, shape=(1, 2, 3))
    assert colour.input_shape == (1, 2, 3)
    assert len(colour.mean) == 3


def test_a_table(tmp_path):
    one, other = RNG.normal(size=(3, 4)).tolist(), RNG.normal(size=(2, 4)).tolist()
    path = write(tmp_path, train_0={"0": (one, [0.0, 1.0, 2.0])}, test_0={"0": (other, [1, 2])})
    dataset = leaf(path=path)
    assert (dataset.input_shape, dataset.num_classes, dataset.mean) == ((4,), 3, ())
    x, y = dataset.test[np.array([1, 0])]
    np.testing.assert_allclose(x, other[::-1], rtol=1e-6)
    assert (x.dtype, y.dtype, y.tolist()) == (np.float32, np.int32, [2, 1])


def test_text(tmp_path):
    train = {"HAMLET": (["to b", "o be"], ["e", " "]), "GHOST": (["Sweà"], ["r"])}
    path = write(tmp_path, train_0=train, test_0={"GHOST": (["Mark"], ["m"])})
    dataset = leaf(path=path)
    assert (dataset.input_shape, dataset.num_classes) == ((4,), 256)
    x, y = dataset.train[np.array([2, 0])]
    assert [bytes(row.tolist()).decode("latin-1") for row in x] == ["Sweà", "to b"]
    assert [bytes(row.tolist()).decode("latin-1") for row in y] == ["weàr", "o be"]
    assert read_column(dataset.train, "client").tolist() == [1, 1, 0]
    with pytest.raises(ValueError, match="column='label': this data set has no labels"):
        divide("shards", dataset.train, 2, 0)


GOOD = images([0, 1])


@pytest.mark.parametrize(
    ("train", "shape", "message"),
    [
        ({"a": (GOOD[0], [0])}, (2, 3), "all_data_0_train_9.json', user 'a': 2 x and 1 y"),
        (
            {"a": GOOD},
            (3, 3),
            r"user 'a': x holds 6 numbers each: allowed with shape=\(3, 3\) are 9",
        ),
        ({"a": GOOD}, (6,), r"shape=\(6,\): allowed are \(H, W\), \(H, W, C\), and \(\)"),
        ({"a": ([[0.0, 1.5]], [0])}, (1, 2), r"user 'a': x holds 0.0 to 1.5: allowed are pixels"),
        ({"a": GOOD, "b": ([[1.0]], [0])}, (), r"user 'b': x is float32 \[1\]: .* float32 \[6\]"),
        ({"a": ([[1.0], [1.0, 2.0]], [0, 1])}, (), "x and y are of other kinds"),
        ({"a": (["ab"], [0])}, (), "x and y are of other kinds"),
        ({"a": (["ab"], ["c"])}, (1, 2), "x and y are of other kinds"),
        ({"a": (["ab", "c"], ["c", "d"])}, (), "x of one length and y of one character"),
        ({"a": (["ab"], ["cd"])}, (), "x of one length and y of one character"),
        ({"a": (["a\u0416"], ["c"])}, (), "text holds '\u0416': allowed are characters of Latin-1"),
        ({"a": ([[1.0]], [-1])}, (), "y holds other values: allowed are classes"),
        ({"a": ([[1.0]], [0.5])}, (), "y holds other values: allowed are classes"),
        ({"a": ([[1.0]], [float("nan")])}, (), "y holds other values: allowed are classes"),
        ({"a": ([[float("inf")]], [0])}, (), r"x\[0\] holds null, NaN or infinity"),
        ({"a": ([[1e39]], [0])}, (), "too large for float32"),
        ({"a": ([[10**400]], [0])}, (), "x and y are of other kinds"),
        ({"a": (GOOD[0], [0, 2 * 10**9])}, (), "more than 1,048,576 classes"),
        ({"a": GOOD}, (), "test labels hold 2, but the training labels end at 1"),
        ({"a": ([1.0], [0])}, (), r"x is \[1\]: allowed are finite numbers"),
        ({"a": ([], [])}, (), "train' holds no example: allowed are some of each part"),
        (
            {"a": ([[0.0] * 5], [0])},
            (),
            r"test x are \(6,\): allowed is the training shape, \(5,\)",
        ),
        ({"a": (["abcdef"], ["c"])}, (), "test x are of another kind"),
    ],
)
def test_bad_files(train, shape, message, tmp_path):
    path = write(tmp_path, train_0=train, test_0={"a": images([2])})
    with pytest.raises(ValueError, match=message):
        leaf(path=path, shape=shape)


@pytest.mark.parametrize(
    "content",
    [
        "",
        "[1]",
        "{",
        "[" * 10**5,
        "\xff",
        '{"users": ["a"]}',
        '{"users": ["a"], "user_data": {}}',
        '{"users": ["a"], "user_data": {"a": {"x": 1, "y": 2}}}',
        '{"users": 3, "user_data": {}}',
        '{"users": ["a", "a"], "user_data": {"a": {"x": [], "y": []}}}',
        '{"users": ["a"], "user_data": {"a": {"x": [], "y": []}, "a": {"x": [], "y": []}}}',
    ],
)
def test_files_of_another_format(content, tmp_path):
    path = write(tmp_path, train_0={"a": GOOD}, test_0={"a": GOOD})
    (tmp_path / "train" / "all_data_1_train_9.json").write_bytes(content.encode("latin-1"))
    with pytest.raises(ValueError, match=r"all_data_1_train_9.json' is not of LEAF: allowed is"):
        leaf(path=path, shape=(2, 3))


def test_missing_folders(tmp_path):
    with pytest.raises(ValueError, match=r"train' holds no .json: allowed is a folder of LEAF"):
        leaf(path=str(tmp_path))
    (tmp_path / "test").mkdir()
    write(tmp_path, train_0={"a": GOOD})
    with pytest.raises(ValueError, match=r"test' holds no .json: allowed is a folder of LEAF"):
        leaf(path=str(tmp_path))


# Columns ------------------------------------------------------------------------------------------


def test_columns_of_a_batch_and_beside_it():
    heads = digit_heads().train
    y = heads[np.arange(1437)][1]
    np.testing.assert_array_equal(read_column(heads, "y/1"), y[:, 1])
    np.testing.assert_array_equal(read_column(heads, "label"), heads.labels)
    tree = TreeSource({"x": np.zeros((3, 2)), "at": {"place": np.arange(3), "box": np.eye(3)}})
    assert read_column(tree, "at/place").tolist() == [0, 1, 2]
    assert read_column(tree, "at/box/2").tolist() == [0, 0, 1]
    beside = WithColumns(tree, {"who": np.array(["a", "b", "a"])})
    assert read_column(beside, "who").tolist() == ["a", "b", "a"]
    assert read_column(beside, "at/place").tolist() == [0, 1, 2]
    assert len(beside) == 3
    triple = TreeSource((np.zeros(4), np.arange(4), np.ones(4)))
    assert read_column(triple, "1").tolist() == [0, 1, 2, 3]


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("who", "column='who': allowed are writer, label, at, x$"),
        ("at/who", "column='at/who': allowed after 'at' are box, place"),
        ("at", "column='at' is more than one value an example: allowed are at/box, at/place"),
        ("at/place/0", "column='at/place/0': allowed after 'at/place' are none"),
        ("label", "this data set has no labels: allowed are writer, at, x"),
        ("x/-1", "column='x/-1': allowed after 'x' are 0, 1"),
    ],
)
def test_columns_that_there_are_not(name, message):
    tree = TreeSource({"x": np.zeros((3, 2)), "at": {"place": np.arange(3), "box": np.eye(3)}})
    with pytest.raises(ValueError, match=message):
        read_column(WithColumns(tree, {"writer": np.arange(3)}), name)


@pytest.mark.parametrize("column", [np.arange(2), np.zeros((3, 1)), np.array([None] * 3), 1])
def test_bad_columns(column):
    with pytest.raises(ValueError, match=r"columns\['who'\] is .*: allowed is one integer, real"):
        WithColumns(TokenSource(np.zeros((3, 2), np.uint8)), {"who": column})


def test_a_long_source_is_read_in_parts():
    asked = []

    class Watched(ArraySource):
        def __getitem__(self, indices):
            asked.append(len(indices))
            return super().__getitem__(indices)

    source = Watched(np.zeros((2500, 1, 1), np.uint8), np.arange(2500) % 7)
    np.testing.assert_array_equal(read_column(source, "y"), source.labels)
    assert asked == [1, 1024, 1024, 452]
