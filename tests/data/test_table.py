"""The data set `table`: formats, columns, splits, statistics and images."""

import re

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from jaxdist.config import read_component
from jaxdist.data import normalize, read_column, shards, table, with_label_noise
from jaxdist.federated import divide

X = np.random.default_rng(0).normal(size=(30, 2)).astype(np.float32)
Y = np.array([10, 2, 2] * 10)


def write(file, **columns):
    rows = [columns, *zip(*columns.values(), strict=True)]
    file.write_text("".join(",".join(map(str, row)) + "\n" for row in rows))
    return file


def whole(source):
    return source[np.arange(len(source))]


@pytest.fixture
def file(tmp_path):
    return write(tmp_path / "t.csv", a=X[:, 0], b=X[:, 1], y=Y)


def test_all_formats_give_the_same_examples(tmp_path, file):
    columns = {"a": X[:, 0], "b": X[:, 1], "y": pa.array(Y.astype(str)).dictionary_encode()}
    pq.write_table(pa.table(columns | {"__index_level_0__": np.arange(30)}), tmp_path / "flat")
    pq.write_table(pa.table({"x": X.tolist(), "y": Y}), tmp_path / "lists")
    np.savez(tmp_path / "t.npz", x=X.astype(">f8"), y=Y[:, None] * 1.0, names=["a", "b"])
    for name in ("t.csv", "flat", "lists", "t.npz"):
        dataset = table(path=tmp_path / name, label="y")
        assert (dataset.class_names, dataset.input_shape) == (("2", "10"), (2,))
        assert dataset.feature_names in (("a", "b"), ("x[0]", "x[1]"))
        x, y = map(np.concatenate, zip(whole(dataset.train), whole(dataset.test), strict=True))
        assert (x.dtype, y.dtype) == (np.float32, np.int32)
        rows = np.column_stack([x, np.array([2, 10])[y]]).tolist()
        assert sorted(rows) == sorted(np.column_stack([X, Y]).tolist())


def test_the_split_is_stratified_and_seeded(file):
    first, again, other = (table(path=file, label="y", seed=seed) for seed in (0, 0, 1))
    assert np.bincount(first.test.labels).tolist() == [4, 2]
    np.testing.assert_array_equal(whole(first.test)[0], whole(again.test)[0])
    assert whole(first.test)[0].tolist() != whole(other.test)[0].tolist()
    most = table(path=file, label="y", test_fraction=0.99)
    assert np.bincount(most.train.labels).tolist() == [1, 1]


def test_a_test_file_is_matched_by_column_name(tmp_path):
    train = write(tmp_path / "a.csv", n=[1, 3], city=["Rome", "Oslo"], y=["no", "yes"])
    test = write(tmp_path / "b.csv", Y=["yes"], other=[0], city=["Bern"], n=[100])
    dataset = table(path=train, test=test, label="y")
    assert dataset.feature_names == ("n", "city=Bern", "city=Oslo", "city=Rome")
    assert [part.tolist() for part in whole(dataset.test)] == [[[100, 1, 0, 0]], [1]]
    assert (dataset.mean, dataset.std) == ((2, 0, 0, 0), (1, 1, 1, 1))
    write(test, n=[1, 1], city=["Rome"] * 2, y=["no", "maybe"])
    with pytest.raises(ValueError, match=r"b\.csv:3: y='maybe': no training row has this class"):
        table(path=train, test=test, label="y")


def test_columns_are_selected(tmp_path, caplog):
    columns = {"": range(30), "a": X[:, 0], "zip": [7, 10] * 15, "Site": [*"pqr"] * 10, "y": Y}
    file = write(tmp_path / "t.csv", **columns)
    dataset = table(path=file, label="y", categorical=("zip",), metadata=("site",))
    assert dataset.feature_names == ("a", "zip=7", "zip=10")
    assert "taken for a row index" in caplog.text
    np.testing.assert_array_equal(read_column(dataset.train, "site") == "p", dataset.train.labels)
    assert len(divide("natural(column='site')", dataset.train, 0, 0)) == 3
    assert table(path=file, label="y", features=("zip", "a")).feature_names == ("zip", "a")
    assert table(path=file, label="y", exclude=("site", "a")).feature_names == ("zip",)


def test_missing_values_are_dropped_only_on_request(tmp_path, caplog):
    file = write(tmp_path / "t.csv", a=[1, 2, "", 4, 5, 6], y=["EU", "NA", "EU", "EU", "NA", "EU"])
    with pytest.raises(ValueError, match=r"t\.csv:3: y='NA': a value is missing \(2 in"):
        table(path=file, label="y")
    dataset = table(path=file, label="y", missing="drop", verbatim=("y",))
    assert (dataset.class_names, len(dataset.train) + len(dataset.test)) == (("EU", "NA"), 5)
    assert re.search(r"left out 1 of 6 rows .*t\.csv:4", caplog.text)


def test_constants_and_timestamps_standardise_safely(tmp_path, caplog):
    times = 1_700_000_000 + 3600 * np.arange(30)
    file = write(tmp_path / "t.csv", time=times, constant=[1e9 + 0.1] * 30, zero=[0] * 30, y=Y)
    dataset = table(path=file, label="y")
    z = np.asarray(normalize(whole(dataset.train)[0], dataset.mean, dataset.std, dataset.scale))
    np.testing.assert_allclose([z[:, 0].mean(), z[:, 0].std()], [0, 1], atol=3e-3)
    assert not z[:, 1:].any()
    assert not caplog.text
    table(path=write(file, time=1_700_000_000 + np.arange(30), y=Y), label="y")
    assert "column 'time' varies too little" in caplog.text


def test_regression_targets_stay_in_their_units(tmp_path):
    file = write(tmp_path / "t.csv", a=[1, 2, 3], y=[100.5, 300.5, 7], s=["train", "train", "test"])
    dataset = table(path=file, label="y", regression=True, split="s")
    assert (whole(dataset.train)[1].tolist(), dataset.num_classes) == ([100.5, 300.5], 1)
    assert (dataset.target_mean, dataset.target_std) == ((200.5,), (100,))


def test_fer2013(tmp_path, caplog):
    images = np.random.default_rng(0).integers(0, 256, (4, 3, 3, 1))
    pixels = [" ".join(map(str, image.ravel())) for image in images]
    usage = ["Training", "PrivateTest", "Training", "PublicTest"]
    file = write(tmp_path / "fer.csv", emotion=[0, 0, 1, 1], pixels=pixels, Usage=usage)
    dataset = table(path=file, label="emotion")
    assert (dataset.scale, whole(dataset.train)[0].dtype) == (255, np.uint8)
    np.testing.assert_array_equal(whole(dataset.train)[0], images[[0, 2]])
    np.testing.assert_array_equal(whole(dataset.test)[0], images[[3]])
    assert "the other 1 rows are not used" in caplog.text
    private = table(path=file, label="emotion", split_values=("Training", "PrivateTest"))
    np.testing.assert_array_equal(whole(private.test)[0], images[[1]])
    for last, said in {"1 2": "expected 9 values but found 2", "256": "from 0 to 255"}.items():
        write(file, emotion=[0, 0, 1, 1], pixels=[*pixels[:3], last], Usage=usage)
        with pytest.raises(ValueError, match=rf"fer\.csv:5: .*{said}"):
            table(path=file, label="emotion")


def test_pixels_in_columns_or_arrays(tmp_path):
    file = write(tmp_path / "t.csv", y=[0] * 5, p0=[0] * 5, p1=[255] * 5)
    x = whole(table(path=file, label="y", shape=(1, 2)).test)[0]
    assert (x.dtype, x.tolist()) == (np.uint8, [[[[0], [255]]]])
    np.savez(tmp_path / "t.npz", x=np.full((5, 2, 2), 0.25), y=["a"] * 5)
    dataset = table(path=tmp_path / "t.npz", label="y")
    assert (dataset.input_shape, dataset.scale, dataset.mean) == ((2, 2, 1), 1, (0.25,))


def test_it_is_a_component_that_takes_label_noise_and_skew(file):
    dataset = read_component(f"data=table(path={str(file)!r}, label='y')")[1]()
    noisy = with_label_noise(dataset, rate=0.5)
    assert (whole(noisy.train)[1] != dataset.train.labels).sum() == 12
    assert sorted(np.concatenate(shards.dirichlet(dataset.train, 2, 0))) == [*range(24)]


@pytest.mark.parametrize(
    ("columns", "options", "said"),
    [
        ({"y": X[:, 0]}, {}, "the labels are not whole numbers; set regression=True"),
        ({"y": range(30)}, {}, "label 'y' has 30 distinct values in 30 rows"),
        ({"y": [*Y[:29], "x"]}, {}, "t.csv:31: y='x': all other labels are numbers"),
        (
            {"a": [*"pq" * 14, "a", "p"], "y": [*"uv" * 14, "y", "u"]},
            {},
            "30: a='a': the row repeats",
        ),
        ({"b": [f"id{i}" for i in range(30)]}, {}, "column 'b' has 30 distinct texts"),
        ({"b": ["$5", "$6"] * 15}, {}, "t.csv:2: b='$5': expected a number"),
        ({"b": ["low", *range(29)]}, {}, "t.csv:2: b='low': expected a number"),
        ({"pixels": ["1 2 3 4 5 6 7 8 9"] * 30}, {}, "set features=('pixels',)"),
        ({"": range(30)}, {}, "'Unnamed: 2' has values but no name"),
        ({}, {"features": ("a", "y")}, "none of them the label"),
        ({}, {"exclude": ("b",)}, "has no column 'b'; found a, y"),
        ({}, {"categorical": ("y",)}, "'y', which is not a feature"),
        ({"s": [1, 2] * 15}, {"split": "s"}, "split='s' holds 1, 2; set split_values"),
        ({}, {"split": "a", "test": "b.csv"}, "exclude each other"),
        ({}, {"shape": (2, 2)}, "a row has 1 pixels"),
    ],
)
def test_doubtful_tables_and_options_are_errors(tmp_path, columns, options, said):
    file = write(tmp_path / "t.csv", **{"a": X[:, 0], "y": Y} | columns)
    with pytest.raises(ValueError, match=re.escape(said)):
        table(path=file, label="y", **options)
