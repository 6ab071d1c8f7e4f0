"""Models as files of named arrays, which need no checkpoint and no configuration to be read.

Names are "params/..." and "state/..." with the path of a leaf, as `jaxdist.trees.path_name` writes
it: "params/dense/kernel". A file is a NumPy archive (.npz) or one of safetensors, whose format is
at https://huggingface.co/docs/safetensors.
"""

import hashlib
import json
import re
import zipfile
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
from flax.traverse_util import unflatten_dict

from jaxdist import formats, storage
from jaxdist.pretrained import container
from jaxdist.training.published import HUB, WEIGHTS, fetch, renamed
from jaxdist.trees import path_name

PARAMS, STATE = "params", "state"
DATASET = "dataset"
_ABOUT, _TYPES = "__metadata__", "dtypes"  # the latter: those that NumPy's files do not know


class Point(NamedTuple):
    """One model's parameters, and its other variables (BatchNorm statistics)."""

    params: Any
    state: Any


class Portable(NamedTuple):
    """A model as named arrays, and its description."""

    leaves: dict[str, np.ndarray]
    about: dict[str, str]

    @property
    def point(self) -> Point:
        """(params, state) as nested dicts, which the models of `jaxdist.models` take."""
        keys = lambda name: [key.replace("\\/", "/") for key in re.split(r"(?<!\\)/", name)]
        trees = unflatten_dict({tuple(keys(name)): x for name, x in self.leaves.items()})
        return Point(trees.get(PARAMS, {}), trees.get(STATE, {}))

    @property
    def dataset(self) -> dict[str, Any]:
        """The fields of the `Dataset` that it was trained on; empty if the file has none.

        Among them are "class_names" and "feature_names". If "mean" is not empty, the model's
        inputs are `(x / scale - mean) / std`.
        """
        return json.loads(self.about.get(DATASET, "{}"))

    @property
    def checksum(self) -> str:
        """The SHA-256 of names, types, shapes and numbers: the same from a run and from a file."""
        digest = hashlib.sha256()
        for name, x in sorted(self.leaves.items()):
            add_to_digest(digest, name, x)
        return digest.hexdigest()


def add_to_digest(digest: Any, name: str, x: np.ndarray) -> None:
    """Adds one leaf to a `Portable.checksum`, which takes them in the order of their names."""
    digest.update(json.dumps([name, str(x.dtype), x.shape]).encode())
    digest.update(np.ascontiguousarray(x).reshape(-1).view(np.uint8).data)


def flatten(point: tuple[Any, Any]) -> dict[str, Any]:
    """The leaves of (params, state) by name.

    Example:
        >>> flatten(({"dense": {"kernel": 1, "bias": 2}}, {}))
        {'params/dense/bias': 2, 'params/dense/kernel': 1}
    """
    roots = {PARAMS: point[0], STATE: point[1]}
    return {
        f"{root}/{path_name(path)}" if path else root: x
        for root, tree in roots.items()
        for path, x in jax.tree_util.tree_leaves_with_path(tree)
    }


def replaced(point: tuple[Any, Any], leaves: Mapping[str, Any]) -> Point:
    """(params, state) with other leaves where there are any of their name."""
    trees, shape = jax.tree.flatten(tuple(point))
    new = [leaves.get(name, x) for name, x in zip(flatten(point), trees, strict=True)]
    return Point(*shape.unflatten(new))


def portable(point: tuple[Any, Any], **about: str) -> Portable:
    """The arrays of a model, on the host.

    Raises:
        ValueError: for leaves that are no numbers, as random keys.
    """
    leaves = flatten(point)
    no_numbers = lambda x: isinstance(x, jax.Array) and jnp.issubdtype(x.dtype, jax.dtypes.extended)
    if odd := [name for name, x in leaves.items() if no_numbers(x)]:
        raise ValueError(f"leaves are {', '.join(odd)}: allowed are arrays of numbers, not keys")
    return Portable({name: np.asarray(x) for name, x in leaves.items()}, about)


def write(path: str | Path, model: Portable, *, force: bool = False) -> None:
    """Writes a file, whole or not at all, straight from the arrays.

    Args:
        path: a local path or `gs://` address that ends in .npz or .safetensors. Its folder is
            created if necessary.
        model: the arrays, and their description.
        force: whether a file that is there may be replaced.

    Raises:
        ValueError: for another ending, a file that is there, or where safetensors is not installed.
        OSError: if it cannot be written, with its name.

    Example:
        >>> import tempfile
        >>> model = portable(({"w": jnp.ones(2)}, {}), of="an example")
        >>> with tempfile.TemporaryDirectory() as folder:
        ...     write(f"{folder}/model.npz", model)
        ...     copy = read(f"{folder}/model.npz")
        >>> copy.leaves["params/w"].tolist(), copy.about, copy.checksum == model.checksum
        ([1.0, 1.0], {'of': 'an example'}, True)
    """
    path = check_free(path, force=force)
    about = model.about | {formats.KEY: str(formats.VERSIONS["export"])}  # metadata must be text
    with storage.writing(path) as temporary:
        _FORMATS[path.suffix][0](model._replace(about=about), temporary)


def check_free(path: str | Path, *, force: bool = False) -> Path:
    """The path of a file that `write` would write.

    Raises:
        ValueError: as it does.
    """
    path = storage.path("file", path)
    _check_format(path)
    if not force and storage.is_file(path):
        raise ValueError(f"file={str(path)!r} is there already: allowed is a new one, or --force")
    return path


def read(source: str | Path) -> Portable:
    """What `write` wrote, or a published ResNet in the form of `resnet18` or `resnet50`.

        params, state = read("hf://timm/resnet18.a1_in1k").point

    Args:
        source: a file, local or in a bucket; the folder of a published model, with its
            "model.safetensors"; or its address on the Hugging Face hub, "hf://OWNER/NAME" or
            "hf://OWNER/NAME@REVISION".

    Raises:
        ValueError: if there is no such file or model, it is of another format or damaged, or
            safetensors or huggingface_hub is not installed.
    """
    on_hub = str(source).startswith(HUB)
    if not on_hub:
        source = storage.path("file", source)
        source = source / WEIGHTS if storage.is_file(source / WEIGHTS) else source
        _check_format(source)
        if not storage.is_file(source):
            raise ValueError(f"file={str(source)!r} is no file: allowed is one that was exported")
    try:
        path = fetch(str(source)) if on_hub else storage.cached(source)
        model = _FORMATS[path.suffix][1](path)
        model = model._replace(about=formats.opened("export", model.about, path))
        ours = all(name.partition("/")[0] in (PARAMS, STATE) for name in model.leaves)
        return model if ours else Portable(renamed(model.leaves), {})
    except formats.NewerFormatError:
        raise
    except Exception as error:
        why = next(iter(str(error).splitlines()), type(error).__name__)[:200]
        raise ValueError(f"file={str(source)!r} cannot be read ({why})") from None


def is_one_model(source: str | Path) -> bool:
    """Whether it is for `read`, and not the folder of a run."""
    if str(source).startswith(HUB):
        return True
    path = storage.path("file", source)
    if storage.is_file(path / WEIGHTS):
        return True
    if storage.is_remote(path):  # a bucket has no folders
        return path.suffix in _FORMATS and not storage.is_file(path / "config.json")
    return not path.is_dir()


def _check_format(path: Path) -> None:
    if path.suffix not in _FORMATS:
        raise ValueError(f"file={str(path)!r}: allowed are names that end in {', '.join(_FORMATS)}")
    if path.suffix == ".safetensors":
        _safetensors(path)


def _safetensors(path: Path) -> ModuleType:
    try:
        import safetensors.numpy
    except ImportError:
        raise ValueError(
            f"file={str(path)!r} needs safetensors: pip install safetensors; .npz needs nothing"
        ) from None
    return safetensors


def write_leaves(
    path: Path, leaves: Iterable[tuple[str, np.ndarray]], about: Mapping[str, str] | None = None
) -> None:
    """Writes a local .npz file for `read`, taking one leaf at a time."""
    about, types = {**(about or {}), formats.KEY: str(formats.VERSIONS["export"])}, {}
    with zipfile.ZipFile(path, "w") as archive:

        def add(name: str, x: np.ndarray) -> None:
            with archive.open(f"{name}.npy", "w", force_zip64=True) as entry:
                np.lib.format.write_array(entry, x, allow_pickle=False)

        for name, x in leaves:
            raw = np.require(x, requirements="C")
            if raw.dtype.kind == "V":
                types[name], raw = str(raw.dtype), raw.view(f"u{raw.itemsize}")
            add(name, raw)
        add(_ABOUT, np.array(json.dumps(about | ({_TYPES: json.dumps(types)} if types else {}))))


def read_leaves(path: Path) -> Iterator[tuple[str, np.ndarray]]:
    """The leaves of a local .npz file with their names, read one at a time in the file's order."""
    types = json.loads(_about_npz(path).get(_TYPES, "{}"))
    with np.load(path, allow_pickle=False) as file:
        for name in (name for name in file.files if name != _ABOUT):
            yield name, file[name].view(jnp.dtype(types[name])) if name in types else file[name]


def _about_npz(path: Path) -> dict[str, str]:
    if not zipfile.is_zipfile(path):
        raise ValueError("it is no archive")
    with np.load(path, allow_pickle=False) as file:
        about = json.loads(file[_ABOUT].item()) if _ABOUT in file.files else {}
    formats.opened("export", about, path)  # before anything in it is interpreted
    return about


def _to_npz(model: Portable, path: Path) -> None:
    write_leaves(path, model.leaves.items(), model.about)


def _of_npz(path: Path) -> Portable:
    about = {name: text for name, text in _about_npz(path).items() if name != _TYPES}
    return Portable(dict(read_leaves(path)), about)


def _to_safetensors(model: Portable, path: Path) -> None:
    container.write_file(path, model.leaves, model.about)


def _of_safetensors(path: Path) -> Portable:
    with _safetensors(path).safe_open(path, framework="numpy") as file:
        leaves = {name: file.get_tensor(name) for name in file.keys()}  # noqa: SIM118
        return Portable(leaves, dict(file.metadata() or {}))


_FORMATS = {".npz": (_to_npz, _of_npz), ".safetensors": (_to_safetensors, _of_safetensors)}


def point_name(which: str | int) -> str:
    """The name of one of a run's models: "mean", "center", or "worker 3" of 3 and "3".

    Raises:
        ValueError: for anything else.

    Example:
        >>> point_name("center"), point_name("3")
        ('center', 'worker 3')
    """
    text = str(which)
    if text.isdecimal():
        return f"worker {int(text)}"
    if text not in ("mean", "center"):
        raise ValueError(f"which={which!r}: allowed are mean, center, or a worker's number")
    return text
