"""Reads documents, grades and queries from svmlight (LETOR) text."""

import io
import itertools
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from jaxdist.data.containers import text_lines

GRADES = 31
"""Grades are below this: 2 to the power of one is an integer of 32 bits."""

MAX_INDEX = 2**24
"""The largest feature index. Features are stored densely."""

ZIPPED = ("", ".gz", ".bz2", ".xz", ".zst")
"""Endings that may follow a file's name."""

_CHUNK = 2048  # lines per call of scikit-learn, whose time is quadratic in the lines with a qid
_LARGEST = float(np.finfo(np.float32).max)

Line = tuple[int, str]
"""A line's number and its text, without the comment."""


class Documents(NamedTuple):
    """The documents of a file.

    Attributes:
        blocks: the features of consecutive documents, as sparse float32 matrices whose columns are
            the file's indices.
        grades: `[n]`.
        queries: the query of each document, `[n]`.
        zero_based: whether a feature has the index 0.
        top: the largest feature index, and the line that has it.
    """

    blocks: list[Any]
    grades: np.ndarray
    queries: np.ndarray
    zero_based: bool
    top: tuple[int, int]

    def dense(self, first: int, last: int) -> np.ndarray:
        """The features with the indices `first` to `last`, float32 `[n, F]`."""
        features, row = np.zeros((len(self.grades), last + 1 - first), np.float32), 0
        for block in self.blocks:
            entries = block.tocoo()
            features[row + entries.row, entries.col - first] = entries.data
            row += block.shape[0]
        return features


def read_documents(file: Path) -> Documents:
    """Reads lines such as `2 qid:10 1:0.5 3:-1.2 # note`.

    If no line has a qid, the file `NAME.query` or `NAME.group` gives the size of each list.

    Raises:
        ValueError: naming the file, the line and what is wrong with it.
    """
    blocks, grades, queries = [], [], []
    zero_based, top, has_qid = False, (-1, 0), None
    lines = _lines(file)
    while chunk := list(itertools.islice(lines, _CHUNK)):
        if has_qid is None:
            has_qid = "qid:" in chunk[0][1]
        block, graded, asked = _located(file, chunk, has_qid)
        blocks.append(block)
        grades.append(graded)
        queries.append(asked)
        if block.indices.size:
            zero_based |= not block.indices.min()
            at = block.indices.argmax()
            row = np.searchsorted(block.indptr, at, "right") - 1
            top = max(top, (int(block.indices[at]), chunk[row][0]))
    if not blocks:
        raise ValueError(f"{file} has no documents")
    every = np.concatenate(grades)
    query = np.concatenate(queries) if has_qid else _queries_beside(file, len(every))
    return Documents(blocks, every, query, zero_based, top)


def _lines(file: Path) -> Iterator[Line]:
    with text_lines(file) as lines:
        for number, line in enumerate(lines, 1):
            # Concatenated files have byte-order marks on later lines too.
            if content := line.partition("#")[0].lstrip("\ufeff").strip():
                yield number, content


def _located(file: Path, chunk: list[Line], has_qid: bool) -> tuple[Any, np.ndarray, np.ndarray]:
    """`_parsed`, with an error that names the first bad line."""
    try:
        return _parsed(chunk, has_qid)
    except ValueError as error:
        if len(chunk) == 1:
            ((number, line),) = chunk
            raise ValueError(f"{file}:{number} is {line[:60]!r}: {error}") from None
        for half in (chunk[: len(chunk) // 2], chunk[len(chunk) // 2 :]):
            _located(file, half, has_qid)
        raise


def _parsed(chunk: list[Line], has_qid: bool) -> tuple[Any, np.ndarray, np.ndarray]:
    from sklearn.datasets import load_svmlight_file  # takes a second to import

    stream = io.BytesIO("\n".join(line for _, line in chunk).encode())
    too_large = (
        f"feature indices must be at most {MAX_INDEX:,}, because features are stored densely"
    )
    try:
        block, grades, queries = load_svmlight_file(stream, zero_based=True, query_id=True)
    except OverflowError:
        raise ValueError(f"{too_large}, and a qid must fit in 64 bits") from None
    except ValueError as error:
        raise ValueError(f"expected a line like '2 qid:10 1:0.5 3:-1.2' ({error})") from None
    if len(queries) != len(grades) * has_qid:
        raise ValueError("either every line has a qid after its grade, or none has")
    if block.indices.max(initial=0) > MAX_INDEX:
        raise ValueError(too_large)
    if (wrong := ~np.isin(grades, np.arange(GRADES))).any():
        raise ValueError(
            f"the grade {grades[wrong][0]:g} must be an integer from 0 to {GRADES - 1}"
        )
    if (wrong := ~(np.abs(block.data) <= _LARGEST)).any():
        raise ValueError(
            f"feature {block.indices[wrong][0]} is {block.data[wrong][0]:g}, which is not a finite "
            f"float32; replace the value, or omit it to read 0"
        )
    block.data = block.data.astype(np.float32)
    return block, grades.astype(np.int32), queries


def _queries_beside(file: Path, documents: int) -> np.ndarray:
    """The query of each document, from LightGBM's or XGBoost's file of list sizes."""
    stem = file.stem if file.suffix in ZIPPED else file.name
    names = (f"{stem}{kind}{end}" for kind in (".query", ".group") for end in ZIPPED)
    beside = next(filter(Path.is_file, map(file.with_name, names)), None)
    if beside is None:
        raise ValueError(
            f"{file} has no qid in its lines, and there is no {stem}.query with the number of "
            f"documents of each query"
        )
    sizes = []
    for number, line in _lines(beside):
        try:
            size = float(line)  # numpy.savetxt writes 13 as 1.3e+01
        except ValueError:
            size = 0.0
        if size < 1 or not size.is_integer():
            raise ValueError(
                f"{beside}:{number} is {line[:60]!r}: expected one positive integer, the number of "
                f"documents of a query"
            )
        sizes.append(int(size))
    if sum(sizes) != documents:
        raise ValueError(f"{beside} counts {sum(sizes)} documents, but {file} has {documents}")
    return np.repeat(np.arange(len(sizes)), sizes)
