"""What has been learned of a stream so far, in a file from which an interrupted process goes on."""

import io
import json
import zipfile
import zlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

import jax
import numpy as np

from jaxdist import files, formats
from jaxdist.checks import local_path
from jaxdist.continual.methods import Learner

T = TypeVar("T")


class Progress(NamedTuple):
    """S learners on their way through T tasks of E parts, and what was measured.

    Attributes:
        done: how many of the T E parts are.
        learners: as they are then, `[S, ...]`.
        start: accuracies before the first task, `[S, T]`.
        curve: those after each part, `[S, T, E, T]`.
        losses: `[S, T, E, steps / E]`.
        stiffness: `[S, T]`.
        seconds: of each task so far, `[T]`.
    """

    done: np.ndarray
    learners: Learner
    start: np.ndarray
    curve: np.ndarray
    losses: np.ndarray
    stiffness: np.ndarray
    seconds: np.ndarray


class Stored(NamedTuple):
    """The content of a file.

    Attributes:
        leaves: the arrays of the tree that was written.
        digest: of the program that wrote it.
        identity: as `identity.describe` gave it; None in the files of jaxdist 0.2.0.
        diverged: the rows of the seeds that diverged. The file keeps their last finite learners.
    """

    leaves: list[np.ndarray]
    digest: str
    identity: dict[str, Any] | None
    diverged: tuple[int, ...] = ()


def write(
    path: str | Path,
    tree: object,
    digest: str,
    identity: Mapping[str, Any] | None = None,
    diverged: Sequence[int] = (),
) -> None:
    """Writes the leaves of a tree; what was there stays until all of it is written.

    Args:
        path: the file; its folder is created if necessary.
        tree: of arrays.
        digest: of the program that they belong to.
        identity: what identifies the run when the program's digest has changed.
        diverged: see `Stored`.
    """
    leaves = {str(number): np.asarray(x) for number, x in enumerate(jax.tree.leaves(tree))}
    about = formats.stamped("continual", {"digest": digest, "identity": json.dumps(identity)})
    arrays: dict[str, Any] = about | leaves | {"diverged": np.array(diverged, np.int32)}
    np.savez(stream := io.BytesIO(), **arrays)
    files.write_atomically(path, stream.getvalue())


def load(path: str | Path) -> Stored:
    """What `write` has written, unchecked against any run.

    Raises:
        ValueError: if it is not such a file, is damaged, or was written by a newer jaxdist.
    """
    path = local_path("path", path)
    try:
        with path.open("rb") as stream, np.lib.npyio.NpzFile(stream) as archive:
            content = formats.opened("continual", archive, path)
            number = sum(name.isdecimal() for name in content)
            leaves = [content[str(i)] for i in range(number)]
            identity = json.loads(str(content.get("identity", "null")))
            diverged = tuple(map(int, content.get("diverged", ())))
            return Stored(leaves, str(content["digest"]), identity, diverged)
    except formats.NewerFormatError:
        raise
    except (ValueError, KeyError, EOFError, zipfile.BadZipFile, zlib.error) as error:
        raise ValueError(
            f"file={str(path)!r} is damaged, or is not a file of continual.learn ({error}). "
            f"Nothing was changed; pass another file to start from the beginning"
        ) from None


def as_tree(path: Path, stored: Stored, like: T) -> T:
    """The stored leaves as a tree of the structure, shapes and types of `like`.

    Raises:
        ValueError: if they do not fit.
    """
    leaves, treedef = jax.tree.flatten(like)
    # NumPy knows no bfloat16: what it has written as bytes is seen as the leaf's type again.
    fits = lambda x, own: (
        x.shape == own.shape
        and (x.dtype == own.dtype or (x.dtype.kind == "V" and x.itemsize == own.dtype.itemsize))
    )
    if len(stored.leaves) != len(leaves) or not all(map(fits, stored.leaves, leaves)):
        raise of_another_run(path, "its arrays have other shapes or types")
    return treedef.unflatten(x.view(y.dtype) for x, y in zip(stored.leaves, leaves, strict=True))


def read(path: str | Path, like: T, digest: str) -> T:
    """The tree that `write` has written with this very digest.

    Args:
        path: of the file.
        like: a tree of the same structure and types.
        digest: as it was given to `write`.

    Raises:
        ValueError: if the file is damaged, or belongs to something else.
    """
    path = local_path("path", path)
    if (stored := load(path)).digest != digest:
        raise of_another_run(path, "another digest")
    return as_tree(path, stored, like)


def of_another_run(path: Path, why: str, advice: str = "") -> ValueError:
    """The error for a file that is intact, but cannot be continued by this run."""
    return ValueError(
        f"file={str(path)!r} belongs to another run ({why}). Nothing was changed; pass another "
        f"file, or the arguments that it was written with{advice}"
    )
