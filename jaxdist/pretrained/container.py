"""A model's tensors in safetensors files: one, or several shards with an index."""

import errno
import json
import os
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

import numpy as np

from jaxdist import hub, storage
from jaxdist.names import install

WEIGHTS = "model.safetensors"
INDEX = "model.safetensors.index.json"
SHARD_BYTES = 2 * 2**30
"""The size at which an export begins another file; one shard is in memory at a time."""

_PICKLES = ("pytorch_model.bin", "pytorch_model.bin.index.json")
_WRITTEN = re.compile(r"model(-\d{5}-of-\d{5})?\.safetensors(\.index\.json)?")


class Stored(NamedTuple):
    """A tensor in a file, of which only the header has been read."""

    file: Path
    name: str
    shape: tuple[int, ...]
    dtype: str

    def read(self) -> np.ndarray:
        """Its values, in their stored type."""
        with _safetensors().safe_open(self.file, framework="numpy") as opened:
            return opened.get_tensor(self.name)


def read_json(path: Path) -> dict[str, Any]:
    """The object in a JSON file; raises a ValueError if it holds none."""
    try:
        content = json.loads(path.read_bytes())
    except (ValueError, RecursionError) as error:
        raise ValueError(f"{path.name} is not valid JSON ({hub.first_line(error)})") from None
    if not isinstance(content, dict):
        raise ValueError(f"{path.name} must hold a JSON object")
    return content


def stored(address: str) -> dict[str, Stored]:
    """The tensors of a model, by name. Files on the hub or in a bucket are downloaded.

    Raises:
        ValueError: if it has no safetensors, a file is damaged, or the index names a file outside
            the folder or disagrees with the shards.
    """
    if single := hub.file(address, WEIGHTS):
        return _header(single)
    index = hub.file(address, INDEX)
    if index is None:
        if not hub.is_address(address) and not holds(address, _PICKLES):
            raise ValueError(f"it has no weights: expected {WEIGHTS} or {INDEX}")
        raise ValueError(
            f"it has no {WEIGHTS}, and pickled weights ({_PICKLES[0]}) are never loaded, because "
            f"they can run code. Convert a model that you trust with transformers' save_pretrained"
        )
    files = read_json(index).get("weight_map")
    if not isinstance(files, dict) or not all(isinstance(name, str) for name in files.values()):
        raise ValueError(f"{INDEX} must have a weight_map from tensor names to file names")
    shards = sorted(set(files.values()))
    for name in shards:
        if re.search(r"[\\:\0]", name) or {"", ".", ".."} & set(name.split("/")):
            raise ValueError(f"{INDEX} names {name!r}, which is outside the model's folder")
        if not name.endswith(".safetensors"):
            raise ValueError(f"{INDEX} names {name!r}, which is not a safetensors file")
    tensors: dict[str, Stored] = {}
    for name in shards:
        if (path := hub.file(address, name)) is None:
            raise ValueError(f"the shard {name}, which {INDEX} names, is missing")
        held = _header(path)
        if differ := sorted(held.keys() ^ {tensor for tensor in files if files[tensor] == name}):
            raise ValueError(f"{INDEX} and the shard {name} disagree about {differ[0]!r}")
        tensors |= held
    return tensors


def holds(folder: str | Path, names: tuple[str, ...]) -> bool:
    """Whether a folder on a disk or in a bucket has any of these files."""
    return any(storage.is_file(storage.path("model", folder) / name) for name in names)


def _header(path: Path) -> dict[str, Stored]:
    safetensors = _safetensors()
    try:
        with safetensors.safe_open(path, framework="numpy") as opened:
            parts = {name: opened.get_slice(name) for name in opened.keys()}  # noqa: SIM118
            return {
                n: Stored(path, n, tuple(x.get_shape()), x.get_dtype()) for n, x in parts.items()
            }
    except safetensors.SafetensorError as error:
        raise ValueError(
            f"{path.name} is damaged or incomplete ({hub.first_line(error)})"
        ) from None


def write(
    folder: Path, tensors: Mapping[str, tuple[int, Callable[[], np.ndarray]]], shard_bytes: int
) -> None:
    """Writes tensors, and removes the weight files of an earlier export to the same folder.

    Args:
        folder: a folder on a disk or in a bucket.
        tensors: for each name, the tensor's size in bytes and a function that returns it.
        shard_bytes: the most in one file, unless a single tensor is larger.
    """
    shards: list[list[str]] = [[]]
    for name, (size, _) in tensors.items():
        if shards[-1] and size + sum(tensors[other][0] for other in shards[-1]) > shard_bytes:
            shards.append([])
        shards[-1].append(name)
    files = {f"model-{i + 1:05}-of-{len(shards):05}.safetensors": x for i, x in enumerate(shards)}
    files = files if len(shards) > 1 else {WEIGHTS: shards[0]}
    for file, names in files.items():
        with storage.writing(folder / file) as temporary:
            write_file(temporary, {name: tensors[name][1]() for name in names}, {"format": "pt"})
    if len(shards) > 1:
        index = {
            "metadata": {"total_size": sum(size for size, _ in tensors.values())},
            "weight_map": {name: file for file, names in files.items() for name in names},
        }
        storage.write(folder / INDEX, json.dumps(index, indent=2) + "\n")
    kept = {*files, INDEX} if len(shards) > 1 else {WEIGHTS}
    for name in storage.files(folder):
        if _WRITTEN.fullmatch(name) and name not in kept:
            storage.remove(folder / name)


def write_file(path: Path, tensors: Mapping[str, np.ndarray], metadata: dict[str, str]) -> None:
    """Writes one local safetensors file; raises an OSError with its name if that fails."""
    safetensors = _safetensors()
    contiguous = {name: np.require(x, requirements="C") for name, x in tensors.items()}
    path.touch()
    mode = path.stat().st_mode  # the library may replace the file by one that others cannot read
    try:
        safetensors.numpy.save_file(contiguous, path, metadata=metadata)
    except safetensors.SafetensorError as error:
        number = re.search(r"os error (\d+)|code: (\d+)", str(error))
        if number is None:
            raise OSError(errno.EIO, hub.first_line(error), str(path)) from None
        code = int(number[1] or number[2])
        raise OSError(code, os.strerror(code), str(path)) from None
    if path.stat().st_mode != mode:
        path.chmod(mode)


def _safetensors() -> ModuleType:
    try:
        import safetensors.numpy
    except ImportError:
        raise ValueError(f"pretrained models need safetensors: {install('hub')}") from None
    return safetensors
