"""Soft labels in a file: written once, read instead of asking a teacher."""

import io
import zipfile
import zlib
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import numpy as np

from jaxdist import formats
from jaxdist.checks import check_integer, local_path
from jaxdist.data import Source
from jaxdist.distillation.messages import TYPES
from jaxdist.distillation.teacher import Labels, class_type, digest, invalid_examples, places
from jaxdist.files import write_atomically

_SAMPLE = 64  # examples by which a file knows its data set
_LARGE = 32  # logits from here on have steps of 0.25 or more in bfloat16


class SoftLabels:
    """A source of (x, y) with soft labels in memory: batches are (x, y, soft).

    Args:
        source: the examples.
        log_probs: logits or log-probabilities of each, `[N, ..., K]`, or `[N, ..., k]` with
            `classes`; any real type.
        classes: of the k, or None for all.
        num_classes: K.

    Raises:
        ValueError: if there is not one row for each example, of such a shape, or a row has a
            NaN, +inf, or only -inf.

    Example:
        >>> from jaxdist.data import digits
        >>> train = digits().train
        >>> source = SoftLabels(train, np.zeros((len(train), 10)), num_classes=10)
        >>> x, y, soft = source[np.arange(3)]
        >>> soft["log_probs"].shape, soft["known"].tolist()
        ((3, 10), [True, True, True])
    """

    def __init__(
        self,
        source: Source,
        log_probs: np.ndarray,
        classes: np.ndarray | None = None,
        *,
        num_classes: int,
    ):
        check_integer("num_classes", num_classes, 2)
        num = num_classes if classes is None else log_probs.shape[-1:]
        labelled = places(source[np.zeros(1, np.int64)][1])
        shape = (len(source), *labelled, *np.atleast_1d(num).tolist())
        if log_probs.shape != shape or log_probs.shape[-1] > num_classes:
            raise ValueError(
                f"log_probs are {list(log_probs.shape)}: allowed is {list(shape)}, "
                f"{num_classes} classes"
            )
        kind = log_probs.dtype
        if not (np.issubdtype(kind, np.floating) or kind == TYPES["bfloat16"]):
            raise ValueError(f"log_probs are {kind}: allowed are real numbers")
        self._rows = {"log_probs": log_probs}
        if classes is not None:
            wrong = classes.shape != shape or not np.issubdtype(classes.dtype, np.integer)
            if wrong or classes.min() < 0 or classes.max() >= num_classes:
                raise ValueError(
                    f"classes are {classes.dtype} {list(classes.shape)}: allowed are integers in "
                    f"0..{num_classes - 1}, {list(shape)}"
                )
            self._rows["classes"] = classes.astype(class_type(num_classes))
        for at in range(0, len(log_probs), 1 << 16):
            if len(invalid := invalid_examples(log_probs[at : at + (1 << 16)])):
                raise ValueError(
                    f"log_probs of example {at + invalid[0]} must be finite, or -inf for some "
                    "classes only"
                )
        self._source = source

    def __len__(self) -> int:
        return len(self._source)

    @property
    def labels(self) -> np.ndarray:
        """The class of each example, `[N]` int32."""
        return self._source.labels

    def __getitem__(self, indices: np.ndarray) -> tuple[Any, ...]:
        soft = {name: np.asarray(rows[indices]) for name, rows in self._rows.items()}
        soft["log_probs"] = _in_bfloat16(soft["log_probs"])
        return (*self._source[indices], {**soft, "known": np.ones(len(indices), bool)})


def _in_bfloat16(logits: np.ndarray) -> np.ndarray:
    """Rounds logits, first shifting those whose common offset would swamp their differences."""
    if logits.dtype == TYPES["bfloat16"]:
        return logits
    largest = logits.max(-1, keepdims=True)
    return (logits - np.where(np.abs(largest) < _LARGE, 0, largest)).astype(TYPES["bfloat16"])


def write_labels(
    path: str | Path,
    source: Source,
    label: Callable[[np.ndarray, int], Labels],
    *,
    top: int = 0,
    rows: int = 256,
    about: Mapping[str, str] | None = None,
) -> int:
    """Writes a teacher's soft labels of every example into a `.npz` file.

    Args:
        path: the file; its folder is created.
        source: the examples.
        label: `label(x, top)`, as `make_label` gives it.
        top: how many classes of each; 0 for all.
        rows: examples at a time.
        about: what is written beside, as the teacher's version.

    Returns:
        The number of bytes.

    Raises:
        ValueError: if the teacher returns NaN or infinite labels; nothing is written.
        OSError: if it cannot be written.
    """
    file = local_path("path", path)
    parts = []
    for start in range(0, len(source), rows):
        index = np.arange(start, start + rows)
        part = label(np.asarray(source[np.where(index < len(source), index, 0)][0]), top)
        parts.append({name: each[: len(source) - start] for name, each in part.items()})
        log_probs = np.asarray(parts[-1]["log_probs"])
        if len(invalid := invalid_examples(log_probs)):
            raise ValueError(
                f"the teacher returned NaN or infinite soft labels for example "
                f"{start + invalid[0]}; check its model and that input. {file} was not written"
            )
        parts[-1]["log_probs"] = _in_bfloat16(log_probs)
    arrays = {name: np.concatenate([part[name] for part in parts]) for name in parts[0]}
    arrays["log_probs"] = arrays["log_probs"].view(np.uint16)  # bfloat16, which npz does not know
    texts = formats.stamped("labels", {"examples": fingerprint(source), **(about or {})})
    content: dict[str, Any] = {**arrays, **{name: np.array(text) for name, text in texts.items()}}
    stream = io.BytesIO()
    np.savez(stream, **content)
    file.parent.mkdir(parents=True, exist_ok=True)
    write_atomically(file, stream.getvalue())
    return stream.tell()


def read_labels(path: str | Path, source: Source, *, num_classes: int) -> SoftLabels:
    """The source with the soft labels in a file.

    Args:
        path: a `.npz` file that `write_labels` wrote, one with `logits` (or `log_probs`)
            `[N, ..., K]` and perhaps `classes`, or a `.npy` file of the logits alone, which stays
            on disk.
        source: the examples, in the file's order.
        num_classes: K.

    Raises:
        ValueError: if it is no such file, or of other examples or classes.
    """
    file = local_path("path", path)
    if not file.is_file():
        raise ValueError(f"path={str(path)!r} is not a file: allowed is a .npz or .npy file")
    arrays: dict[str, np.ndarray]
    try:
        if file.suffix == ".npy":
            arrays = {"logits": np.lib.format.open_memmap(file, mode="r")}
        else:
            with file.open("rb") as stream, np.lib.npyio.NpzFile(stream) as archive:
                arrays = dict(archive)
    except (OSError, EOFError, ValueError, TypeError, zipfile.BadZipFile, zlib.error) as error:
        raise ValueError(f"path={str(path)!r} cannot be read as soft labels: {error}") from None
    arrays = formats.opened("labels", arrays, file)
    logits = arrays.get("log_probs", arrays.get("logits"))
    if logits is None:
        raise ValueError(f"path={str(path)!r} holds {sorted(arrays)}: allowed is one with logits")
    if logits.dtype == np.uint16:
        logits = logits.view(TYPES["bfloat16"])
    if "examples" in arrays and str(arrays["examples"]) != fingerprint(source):
        raise ValueError(f"path={str(path)!r} is of other examples: allowed are those of the data")
    try:
        return SoftLabels(source, logits, arrays.get("classes"), num_classes=num_classes)
    except ValueError as error:
        raise ValueError(f"path={str(path)!r}: {error}") from None


def fingerprint(source: Source) -> str:
    """16 digits by which a data set is known: its length, and the inputs of some examples."""
    indices = np.linspace(0, len(source) - 1, min(_SAMPLE, len(source))).astype(np.int64)
    x = np.ascontiguousarray(source[indices][0])
    return digest(str((len(source), x.shape, x.dtype)), x.tobytes())
