"""Lists to rank: the documents of each query, generated or of a file."""

import re
from pathlib import Path

import numpy as np

from jaxdist.checks import check_integer, check_seed, local_path
from jaxdist.data.limits import check_memory
from jaxdist.data.sources import Dataset, TreeSource
from jaxdist.data.svmlight import ZIPPED, read_documents

_BLOCK = 2**20  # feature values at a time in float64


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
        self._features, self._grades = features.astype(np.float32, copy=False), grades
        self._order = order
        self._sizes = np.bincount(which)[np.argsort(first)]
        self._ends, self._documents = np.cumsum(self._sizes), documents

    def __len__(self) -> int:
        return len(self._sizes)

    def __getitem__(self, indices: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        places = np.arange(self._documents)
        there = places < self._sizes[indices][:, None]
        rows = np.where(there, (self._ends - self._sizes)[indices][:, None] + places, 0)
        rows = self._order[rows]
        grades = np.where(there, self._grades[rows], -1).astype(np.int32)
        return np.where(there[..., None], self._features[rows], 0), grades

    @property
    def labels(self) -> np.ndarray:
        """Raises a ValueError: queries have no classes."""
        raise ValueError("lists have no labels: allowed are shards that need none (iid)")


def letor(
    *,
    path: str,
    documents: int | None = None,
    train: str | None = None,
    test: str | None = None,
    standardize: bool = True,
) -> Dataset:
    """Ranking data in LETOR, MSLR-WEB, SVM-rank or LightGBM text format.

    A line is a document: its grade, its query and its features, as `2 qid:10 1:0.5 3:-1.2 # note`.
    Missing features are 0. Indices start at 1, or at 0 if either file has that index. If the lines
    have no qid, `FILE.query` or `FILE.group` gives the number of documents of each query, one per
    line. Any of the files may be compressed.

    Args:
        path: folder of the training and test files, such as `MSLR-WEB10K/Fold1`.
        documents: documents per training query; longer lists are truncated. None uses the longest
            list's length. Test lists are always complete.
        train: training file in `path`; None finds `train.txt`, `train.dat` or `NAME.train`.
        test: test file in `path`; None finds `test.txt`, `test.dat` or `NAME.test`.
        standardize: have the task scale each feature to mean 0 and standard deviation 1 over the
            training documents. Batches hold the raw features either way.

    Raises:
        ValueError: if a file is missing, a line is malformed or has a value that is not finite (the
            line is named), or the features would not fit in memory.
    """
    folder = local_path("path", path)
    if documents is not None:
        check_integer("documents", documents, 1)
    files = [_find(folder, "train", train), _find(folder, "test", test)]
    parts = [read_documents(file) for file in files]
    first = 0 if any(part.zero_based for part in parts) else 1
    (last, line), file = max(zip((part.top for part in parts), files, strict=True))
    if last < first:
        raise ValueError(f"{files[0]} has no features: expected lines like '2 qid:10 1:0.5 3:-1.2'")
    count, width = sum(len(part.grades) for part in parts), last + 1 - first
    check_memory(
        f"{file}:{line} has the feature index {last:,}: storing {count:,} documents densely",
        4 * count * width,
    )
    longest = [int(np.unique(part.queries, return_counts=True)[1].max()) for part in parts]
    padded = documents or max(longest)
    features = [part.dense(first, last) for part in parts]
    learned = ListSource(features[0], parts[0].grades, parts[0].queries, padded)
    tested = ListSource(features[1], parts[1].grades, parts[1].queries, max(padded, longest[1]))
    mean, std = _moments(features[0]) if standardize else ((), ())
    return Dataset(learned, tested, (width,), num_classes=1, mean=mean, std=std, scale=1.0)


def _find(folder: Path, part: str, name: str | None) -> Path:
    """The file of the part "train" or "test"."""
    if name is not None:
        if not (folder / name).is_file():
            raise ValueError(f"{part}={str(name)!r} is not a file in {folder}")
        return folder / name
    names = sorted(entry.name for entry in folder.iterdir()) if folder.is_dir() else []
    for stem in (rf"{part}\.txt", rf"{part}(\.dat)?", rf"[^.].*\.{part}(\.txt)?"):
        for end in ZIPPED:
            matches = [name for name in names if re.fullmatch(stem + re.escape(end), name)]
            found = [name for name in matches if (folder / name).is_file()]
            if len(found) > 1:
                raise ValueError(f"{folder} has {' and '.join(found)}: choose one with {part}=")
            if found:
                return folder / found[0]
    raise ValueError(
        f"path={str(folder)!r} must be a folder with train.txt and test.txt, or with NAME.train "
        f"and NAME.test; name other files with train= and test="
    )


def _moments(features: np.ndarray) -> tuple[tuple[float, ...], tuple[float, ...]]:
    """Each feature's mean and standard deviation; the deviation of a constant feature is 1."""
    mean, rows = features.mean(0, dtype=np.float64), max(_BLOCK // features.shape[1], 1)
    squares = np.zeros_like(mean)
    for start in range(0, len(features), rows):
        squares += np.square(features[start : start + rows] - mean).sum(0)
    std = np.sqrt(squares / len(features))
    varies = (features.min(0) < features.max(0)) & (std >= np.finfo(np.float32).tiny)
    return tuple(mean.tolist()), tuple(np.where(varies, std, 1).tolist())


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
