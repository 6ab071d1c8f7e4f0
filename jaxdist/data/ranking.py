"""Lists to rank: the documents of each query, generated or of a file."""

import re
from pathlib import Path

import numpy as np

from jaxdist.checks import check_integer, check_seed, local_path
from jaxdist.data.sources import Dataset, TreeSource

GRADES = 31
"""Grades are below this: 2 to the power of one is an integer of 32 bits."""

_LINE = re.compile(r"\s*(\d+)\s+qid:\d+(\s+\d+:[-+.\deE]+)*\s*(#.*)?$")


class ListSource:
    """Queries with lists of documents of any length, each padded when it is read.

    Args:
        features: of all documents, `[n, F]`.
        grades: from 0, `[n]`.
        queries: the query of each document, `[n]`, in any order.
        documents: the length of all lists; of longer ones the first documents are taken.

    Example:
        >>> source = ListSource(np.eye(3), np.array([1, 0, 2]), np.array([7, 5, 7]), 2)
        >>> source[np.array([0, 1])][1].tolist()
        [[1, 2], [0, -1]]
    """

    def __init__(
        self, features: np.ndarray, grades: np.ndarray, queries: np.ndarray, documents: int
    ):
        _, first, which = np.unique(queries, return_index=True, return_inverse=True)
        order = np.argsort(first[which], kind="stable")  # queries as they come
        self._features, self._grades = features[order].astype(np.float32), grades[order]
        self._sizes = np.bincount(which)[np.argsort(first)]
        self._ends, self._documents = np.cumsum(self._sizes), documents

    def __len__(self) -> int:
        return len(self._sizes)

    def __getitem__(self, indices: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        places = np.arange(self._documents)
        there = places < self._sizes[indices][:, None]
        rows = np.where(there, (self._ends - self._sizes)[indices][:, None] + places, 0)
        grades = np.where(there, self._grades[rows], -1).astype(np.int32)
        return np.where(there[..., None], self._features[rows], 0), grades

    @property
    def labels(self) -> np.ndarray:
        """Raises a ValueError: queries have no classes."""
        raise ValueError("lists have no labels: allowed are shards that need none (iid)")


def letor(*, path: str, documents: int | None = None) -> Dataset:
    """Ranking data in LETOR, MSLR-WEB or SVM-rank text format: `train.txt` and `test.txt`.

    A line is a document: its grade, its query and its features, as `2 qid:10 1:0.5 3:-1.2 # note`;
    features that are not there are 0.

    Args:
        path: folder of the two files, such as `MSLR-WEB10K/Fold1`.
        documents: documents per query; longer lists are truncated. None uses the longest list's
            length.

    Raises:
        ValueError: if a file is not there, or a line is none of the format, with its number.
    """
    folder = local_path("path", path)
    if documents is not None:
        check_integer("documents", documents, 1)
    files = [folder / f"{part}.txt" for part in ("train", "test")]
    for file in files:
        if not file.is_file():
            raise ValueError(f"path={path!r}: allowed is a folder with train.txt and test.txt")
    from sklearn.datasets import load_svmlight_files  # takes a second to import

    try:
        read = load_svmlight_files(files, dtype=np.float32, zero_based=False, query_id=True)
        parts = [read[i : i + 3] for i in (0, 3)]
        if any(len(grades) != len(queries) for _, grades, queries in parts):
            raise ValueError(f"{folder} has documents without a query")
    except ValueError as error:
        raise _located(files, error) from None
    for file, (_, grades, _) in zip(files, parts, strict=True):
        wrong = (grades < 0) | (grades >= GRADES) | (grades % 1 != 0)
        if wrong.any():
            number = int(wrong.argmax())
            raise ValueError(
                f"{file} has a document, number {number + 1}, of grade {grades[number]:g}: allowed "
                f"are integers from 0 to {GRADES - 1}"
            )
    longest = max(int(np.unique(queries, return_counts=True)[1].max()) for *_, queries in parts)
    train, test = (
        ListSource(x.toarray(), grades, queries, documents or longest)
        for x, grades, queries in parts
    )
    return Dataset(train, test, input_shape=(parts[0][0].shape[1],), num_classes=1)


def _located(files: list[Path], error: ValueError) -> ValueError:
    """The error of a reader, with the first line that is not of the format."""
    for file in files:
        with file.open(encoding="utf-8", errors="replace") as lines:
            for number, line in enumerate(lines, 1):
                if line.strip() and not line.startswith("#") and not _LINE.match(line):
                    return ValueError(
                        f"{file}:{number} is {line.strip()[:60]!r}: allowed are lines as "
                        f"'2 qid:10 1:0.5 3:-1.2'"
                    )
    return error


def ranking_lists(
    *, queries: int = 800, documents: int = 20, clusters: int = 12, seed: int = 0
) -> Dataset:
    """Synthetic ranking queries in clusters of unequal size; three quarters are for training.

    A query is of cluster c with a probability ~ 1 / (c + 1), and is a point z ~ N(z_c, 0.3^2 I) in
    5 dimensions, z_c ~ N(0, 1.5^2 I). A document is f ~ N(0, I) in 15. How relevant it is,
    f'a + z'Bf + N(0, 0.5^2), is cut into the grades 0 to 4 at the quantiles 0.5, 0.7, 0.85 and 0.95
    of all. The features are z and f. `labels` are the clusters.

    Args:
        queries: number of queries.
        documents: documents per query.
        clusters: number of query clusters.
        seed: random seed of the synthetic data.

    Raises:
        ValueError: if there are fewer than 4 queries, or a number is below 1.

    Example:
        >>> dataset = ranking_lists(queries=80)
        >>> x, y = dataset.train[np.arange(3)]
        >>> len(dataset.train), x.shape, int(y.max())
        (60, (3, 20, 20), 4)
    """
    check_integer("queries", queries, 4)
    check_integer("documents", documents, 1)
    check_integer("clusters", clusters, 1)
    check_seed(seed)
    rng = np.random.default_rng(seed)
    share = 1 / np.arange(1, clusters + 1)
    cluster = rng.choice(clusters, queries, p=share / share.sum())
    z = 1.5 * rng.normal(size=(clusters, 5))[cluster] + 0.3 * rng.normal(size=(queries, 5))
    f = rng.normal(size=(queries, documents, 15))
    a, b = 0.6 * rng.normal(size=15), 0.35 * rng.normal(size=(5, 15))
    relevance = ((a + z @ b)[:, None] * f).sum(-1) + 0.5 * rng.normal(size=(queries, documents))
    cuts = np.quantile(relevance, [0.5, 0.7, 0.85, 0.95])
    grades = np.searchsorted(cuts, relevance).astype(np.int32)
    x = np.concatenate([np.repeat(z[:, None], documents, 1), f], -1)
    train, test = (
        TreeSource((x[rows], grades[rows]), cluster[rows])
        for rows in np.split(np.arange(queries), [3 * queries // 4])
    )
    return Dataset(train, test, input_shape=(20,), num_classes=1)
