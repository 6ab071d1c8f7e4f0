"""Lists to rank: generated ones, and files in LETOR's format."""

import gzip

import numpy as np
import pytest

from jaxdist.data import letor, limits, ranking_lists, svmlight

TRAIN = """# a comment
2 qid:10 1:0.5 3:-1.5 # docid = 7
0 qid:10 2:1e-1
1 qid:3 1:4
4 qid:10 3:2
"""


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "train.txt").write_text(TRAIN)
    (tmp_path / "test.txt").write_text("1 qid:4 1:1\n0 qid:4 2:3\n")
    return tmp_path


def test_letor(folder):
    dataset = letor(path=str(folder))
    assert (len(dataset.train), len(dataset.test), dataset.input_shape) == (2, 1, (3,))
    x, y = dataset.train[np.array([1, 0])]
    assert y.tolist() == [[1, -1, -1], [2, 0, 4]]  # the shorter list is padded
    np.testing.assert_allclose(x[1], [[0.5, 0, -1.5], [0, 0.1, 0], [0, 0, 2]])
    np.testing.assert_array_equal(x[0], [[4, 0, 0], [0, 0, 0], [0, 0, 0]])
    assert letor(path=str(folder), documents=2).train[np.array([0])][1].tolist() == [[2, 0]]


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("2 qid:10 1:0.5 3:", r"is '2 qid:10 1:0.5 3:': expected a line like"),
        ("2 qid:10 1:0,5", "could not convert string to float"),
        ("2 qid:10 2:1 2:3", "should be sorted and unique"),
        ("2 1:0.5", r"is '2 1:0.5': either every line has a qid"),
        ("40 qid:3 1:0.5", "grade 40 must be an integer from 0 to 30"),
        ("nan qid:3 1:0.5", "grade nan must be an integer"),
        ("1 qid:3 1:2 4:nan", "feature 4 is nan, which is not a finite float32"),
        ("1 qid:3 1:1.79e308", r"feature 1 is 1.79e\+308, which is not a finite float32"),
        ("1 qid:3 2000000000:1", "indices must be at most 16,777,216"),
        ("1 qid:3 99999999999999999999:1", "indices must be at most 16,777,216"),
    ],
)
def test_broken_lines_are_named(folder, line, words):
    with (folder / "train.txt").open("a") as file:
        file.write(f"{line}\n1 qid:3 1:1\n")
    with pytest.raises(ValueError, match=f"train.txt:6 .*{words}"):
        letor(path=str(folder))


def test_what_is_not_there(tmp_path):
    with pytest.raises(ValueError, match=r"must be a folder with train\.txt and test\.txt"):
        letor(path=str(tmp_path))


def test_features_that_exceed_the_memory_are_refused(folder, monkeypatch):
    (folder / "test.txt").write_text("1 qid:4 1:1\n0 qid:4 9000000:3\n")
    monkeypatch.setattr(limits, "memory", lambda: 2**26)
    with pytest.raises(ValueError, match=r"test.txt:2 has the feature index 9,000,000: storing 6"):
        letor(path=folder)


@pytest.mark.parametrize("content", ["", "# only a comment\n"])
def test_a_file_without_documents(folder, content):
    (folder / "test.txt").write_text(content)
    with pytest.raises(ValueError, match=r"test\.txt has no documents"):
        letor(path=folder)


def test_test_lists_are_never_truncated(folder):
    dataset = letor(path=folder, documents=2, test="train.txt")
    assert dataset.train[np.array([0])][1].tolist() == [[2, 0]]
    assert dataset.test[np.array([0])][1].tolist() == [[2, 0, 4]]


def test_statistics_are_of_the_training_documents_without_padding(folder):
    (folder / "test.txt").write_text("1 qid:4 4:7\n")
    x = np.array([[0.5, 0, -1.5], [0, 0.1, 0], [4, 0, 0], [0, 0, 2]])
    dataset = letor(path=folder)
    np.testing.assert_allclose(dataset.mean, [*x.mean(0), 0], rtol=1e-6)
    np.testing.assert_allclose(dataset.std, [*x.std(0), 1], rtol=1e-6)
    assert dataset.scale == 1
    assert letor(path=folder, standardize=False).mean == ()


@pytest.mark.parametrize("seed", range(30))
def test_lists_are_read_back_however_they_are_saved(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(svmlight, "_CHUNK", 7)
    rng = np.random.default_rng(seed)
    pick = lambda *options: options[rng.integers(len(options))]
    sizes = rng.integers(1, 6, 5)
    x = rng.normal(size=(sizes.sum(), 4)) * 10.0 ** rng.integers(-8, 9, 4)
    x[1:] *= rng.random(x[1:].shape) < 0.6
    grades, queries = rng.integers(0, 5, len(x)), np.repeat(rng.permutation(5), sizes)
    base, has_qid, gap = pick(0, 1), pick(True, False), pick(" ", "\t", "  ")
    lines = []
    for row, grade, query in zip(x.tolist(), grades, queries, strict=True):
        features = [f"{i}:{value!r}" for i, value in enumerate(row, base) if value]
        words = [pick(f"{grade}", f"{grade}.0"), *[f"qid:{query}"] * has_qid, *features]
        lines += [*pick([], [], [""], ["# note"]), gap.join(words) + pick("", " ", " # café 9:9")]

    def save(name, lines):
        end, zipped = pick("\n", "\r\n", "\r"), pick(True, False)
        codec = pick("utf-8", "utf-8-sig", "cp1252", "utf-16", "utf-16-be", "utf-32")
        stored = (end.join(lines) + pick("", end)).encode(codec)
        (tmp_path / (name + ".gz" * zipped)).write_bytes(
            gzip.compress(stored) if zipped else stored
        )

    for name in pick(("train.txt", "test.txt"), ("rank.train", "rank.test")):
        save(name, lines)
        if not has_qid:
            save(name + pick(".query", ".group"), map(pick("{}", "{:.18e}").format, sizes))
    dataset = letor(path=tmp_path)
    for source in (dataset.train, dataset.test):
        features, found = source[np.arange(len(source))]
        assert (found >= 0).sum(1).tolist() == sizes.tolist()
        np.testing.assert_array_equal(found[found >= 0], grades)
        np.testing.assert_array_equal(features[found >= 0], x.astype(np.float32))
        assert not features[found < 0].any()


@pytest.mark.parametrize(
    ("sizes", "words"),
    [
        (None, "no qid in its lines, and there is no train.txt.query"),
        ("1\n1\n", "train.txt.query counts 2 documents, but .* has 3"),
        ("1\n1,1\n", "train.txt.query:2 is '1,1': expected one positive integer"),
    ],
)
def test_list_sizes_must_match_the_documents(folder, sizes, words):
    (folder / "train.txt").write_text("1 1:1\n" * 3)
    if sizes:
        (folder / "train.txt.query").write_text(sizes)
    with pytest.raises(ValueError, match=words):
        letor(path=folder)


def test_generated_lists():
    dataset = ranking_lists()
    assert (len(dataset.train), len(dataset.test)) == (600, 200)
    _, grades = dataset.train[np.arange(600)]
    np.testing.assert_allclose(
        np.bincount(grades.ravel()) / 12_000, [0.5, 0.2, 0.15, 0.1, 0.05], atol=0.02
    )
    counts = np.bincount(dataset.train.labels)
    assert counts[0] > 3 * counts[-1]
    again, other = ranking_lists(), ranking_lists(seed=1)
    assert (again.test[np.arange(9)][0] == dataset.test[np.arange(9)][0]).all()
    assert (other.test[np.arange(9)][0] != dataset.test[np.arange(9)][0]).any()
