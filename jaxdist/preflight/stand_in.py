"""Data sets of the right shapes without their files. Compilation needs no more than that."""

import dataclasses
import glob
import os
from collections.abc import Mapping
from typing import Any

import numpy as np

from jaxdist.checks import check_integer
from jaxdist.config import Config
from jaxdist.data import Dataset

EXAMPLES = 2**20
"""Training examples that are assumed where their number is unknown."""

_TFDS = {
    "mnist": ((28, 28, 1), 10, {"train": 60_000, "test": 10_000}),
    "fashion_mnist": ((28, 28, 1), 10, {"train": 60_000, "test": 10_000}),
    "cifar10": ((32, 32, 3), 10, {"train": 50_000, "test": 10_000}),
    "cifar100": ((32, 32, 3), 100, {"train": 50_000, "test": 10_000}),
    "imagenet2012": ((None, None, 3), 1000, {"train": 1_281_167, "validation": 50_000}),
}
"""Image shape, classes and split sizes of the data sets that the recipes use."""


@dataclasses.dataclass(frozen=True)
class Shapes:
    """The shapes of a data set whose files are not on this machine.

    Attributes:
        input: Shape of one example: H W C for images, T H W C for clips, D for a table's rows.
            Token and text data take it from --data.length.
        classes: Number of classes. Token and text data take it from --data.vocabulary.
        examples: Number of training examples. It only affects the length of a run in epochs and
            the evaluation batch of a very small data set.
    """

    input: tuple[int, ...] = ()
    classes: int | None = None
    examples: int | None = None

    def check(self) -> None:
        """Raises a ValueError for sizes out of range, or only one of `input` and `classes`."""
        for size in self.input:
            check_integer("shapes.input", size, 1)
        for name, least in (("classes", 2), ("examples", 1)):
            if getattr(self, name) is not None:
                check_integer(f"shapes.{name}", getattr(self, name), least)
        if bool(self.input) != (self.classes is not None):
            raise ValueError("--shapes.input and --shapes.classes must be given together")


@dataclasses.dataclass(frozen=True)
class _Blank:
    """A source of `size` examples whose inputs are zeros."""

    size: int
    shape: tuple[int, ...]
    classes: int
    tokens: bool

    def __len__(self) -> int:
        return self.size

    def __getitem__(self, indices: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        shape = (len(indices), *self.shape)
        if self.tokens:
            return np.zeros(shape, np.int32), np.zeros(shape, np.int32)
        inputs = np.zeros(shape, np.uint8 if len(self.shape) > 2 else np.float32)
        return inputs, (np.asarray(indices) % self.classes).astype(np.int32)

    @property
    def labels(self) -> np.ndarray:
        if self.tokens:
            raise ValueError("tokens have no labels: choose shards that need none (iid)")
        return np.arange(self.size, dtype=np.int32) % self.classes


def without_data(config: Config, shapes: Shapes | None = None) -> tuple[Config, str | None]:
    """The configuration with a stand-in for data that is absent or in a bucket.

    Buckets are never contacted. Local data is read as in training, except for the standard data
    sets of tensorflow-datasets, whose shapes are known.

    Args:
        config: the configuration.
        shapes: of the data set, where its options do not determine them.

    Returns:
        The configuration, and a sentence on what was assumed; None if it reads its own data.

    Raises:
        ValueError: if the data is unavailable and its shapes are unknown.

    Example:
        >>> from jaxdist import recipes
        >>> config, assumed = without_data(recipes.load("cifar10"))
        >>> config.data().input_shape, len(config.data().train)
        ((32, 32, 3), 50000)
    """
    shapes, factory, options = shapes or Shapes(), config.data.factory, config.data.options()
    shapes.check()
    tokens, absent = factory in ("tokens", "text", "tokenized"), _absent(factory, options)
    sizes = shapes.examples or EXAMPLES, max((shapes.examples or EXAMPLES) // 16, 1)
    if tokens and shapes.input:
        raise ValueError(
            f"--shapes.input does not apply to {factory}: use --data.length and --data.vocabulary"
        )
    if shapes.classes is not None:
        shape, classes = shapes.input, shapes.classes
    elif factory == "tfds" and (known := _known(options)):
        shape, classes, (train, test) = known
        sizes = shapes.examples or train, test
    elif absent is None and shapes.examples is None:
        return config, None
    elif tokens:
        if options["vocabulary"] is None:
            raise ValueError(
                f"{absent or '--shapes.examples replaces the data'}, so preflight needs the number "
                f"of token ids, such as --data.vocabulary 50257"
            )
        check_integer("length", options["length"], 1)
        check_integer("vocabulary", options["vocabulary"], 256 if factory == "text" else 2)
        shape, classes = (options["length"],), options["vocabulary"]
    else:
        raise ValueError(
            f"{absent or '--shapes.examples replaces the data'}, so preflight needs the data's "
            f"shapes, such as --shapes.input 224 224 3 --shapes.classes 1000"
        )
    channels = 0 if tokens else shape[-1]
    train_source, test_source = (_Blank(size, shape, classes, tokens) for size in sizes)
    dataset = Dataset(
        train_source,
        test_source,
        shape,
        classes,
        mean=(0.5,) * channels,
        std=(0.25,) * channels,
        scale=255.0 if len(shape) > 2 else 1.0,
        end_token=0 if factory == "tokenized" else None,  # so that document masks are compiled
    )
    assumed = (
        f"{absent or 'No data is read'}: assuming {sizes[0]:,} examples of shape {list(shape)} and "
        f"{classes:,} {'token ids' if tokens else 'classes'}."
    )
    return dataclasses.replace(config, data=config.data.made_by(lambda: dataset)), assumed


def _known(options: Mapping[str, Any]) -> tuple[tuple[int, ...], int, tuple[int, int]] | None:
    """The example shape, classes and split sizes of a standard set; a slice counts as its split."""
    name = options["name"].partition(":")[0]
    if name not in _TFDS or (options["image_key"], options["label_key"]) != ("image", "label"):
        return None
    (height, width, channels), classes, splits = _TFDS[name]
    if options["size"] is not None:
        check_integer("size", options["size"], 1)
        height = width = options["size"]
    train, test = (options[f"{part}_split"].partition("[")[0] for part in ("train", "test"))
    if height is None or width is None or not {train, test} <= splits.keys():
        return None
    return (height, width, channels), classes, (splits[train], splits[test])


def _absent(factory: str, options: Mapping[str, Any]) -> str | None:
    """Why the data cannot be read here, from the names of its files alone; None if it may be."""
    places = {k: os.fspath(x) for k, x in options.items() if isinstance(x, str | os.PathLike)}
    if factory == "tokenized":
        places.pop("tokenizer", None)
        if not places.get("path"):
            return "No data.path is given"
    if factory == "tfds":
        root = places.get("data_dir") or os.environ.get("TFDS_DATA_DIR") or "~/tensorflow_datasets"
        places = {"data_dir": os.path.join(root, options["name"].split(":")[0].split("/")[0])}
    for name, place in places.items():
        if "://" in place:
            return f"data.{name}={place!r} is remote, and preflight reads no bucket"
    for name in ("path", "test_path", "data_dir"):
        if name not in places:
            continue
        place = os.path.expanduser(places[name])
        there = os.path.exists(place) or os.path.exists(f"{place}.bin")
        if not there and next(glob.iglob(place, recursive=True), None) is None:
            return f"data.{name}={places[name]!r} is not on this machine"
    return None
