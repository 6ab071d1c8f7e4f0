"""Data sets of tensorflow-datasets, read at random without TensorFlow.

A data set is prepared once, in the array_record format, by `jaxdist prepare NAME`.
"""

import dataclasses
import difflib
import functools
import logging
import os
import shlex
from pathlib import Path
from typing import Any

import numpy as np

from jaxdist import storage
from jaxdist.data.images import MODES, Fit, Threads
from jaxdist.data.sources import ArraySource, Dataset, image_dataset
from jaxdist.names import install

INFO = "dataset_info.json"
"""The file that describes a prepared data set. It is uploaded to a bucket last."""


def tfds(
    *,
    name: str,
    data_dir: str | Path | None = None,
    train_split: str = "train",
    test_split: str = "test",
    image_key: str = "image",
    label_key: str = "label",
    size: int | None = None,
    crop_fraction: float = 0.875,
    random_crop: float | None = None,
    in_memory: bool = True,
) -> Dataset:
    """A prepared tensorflow-datasets data set with an image and a class label per example.

    Prepare it once with `jaxdist prepare NAME --data_dir DIR`.

    Args:
        name: data set name, such as mnist, cifar10 or imagenet2012, or "name/config:version".
        data_dir: folder of the prepared data; None uses $TFDS_DATA_DIR, or else
            ~/tensorflow_datasets. From a gs:// address, each host copies the data set to its disk
            once.
        train_split: split used for training, such as "train" or "train[:90%]".
        test_split: split used for testing ("validation" for imagenet2012).
        image_key: name of the image feature.
        label_key: name of the class label feature.
        size: side length in pixels to which each image is resized, after a centre crop of
            `crop_fraction`. None keeps the images unchanged; they must then all have the same
            shape.
        crop_fraction: fraction of the shorter side kept by the centre crop, in (0, 1].
        random_crop: minimum area fraction (usually 0.08) of the random resized crop applied during
            training, with aspect ratio 3/4 to 4/3. None uses the centre crop.
        in_memory: True decodes all images at the start (small data sets). False decodes them on
            demand in a thread pool (ImageNet), and estimates mean and std from 1,024 training
            images.

    Raises:
        ValueError: if the set is unknown or not prepared, lacks a split or a feature, or an option
            is out of range.
    """
    fit = Fit(3, size, crop_fraction, random_crop)
    if in_memory and random_crop is not None:
        raise ValueError(
            f"in_memory=True with random_crop={random_crop}: allowed is False, as crops are drawn "
            f"anew whenever an image is read"
        )
    builder = _builder(name, None if data_dir is None else str(data_dir))
    features = builder.info.features
    for option, key in ("image_key", image_key), ("label_key", label_key):
        if key not in features:
            raise ValueError(f"{option}={key!r}: allowed are the features of {name}, {[*features]}")
    image, num_classes = features[image_key], getattr(features[label_key], "num_classes", None)
    if np.dtype(image.np_dtype) != np.uint8 or image.shape[2:] not in {(c,) for c in MODES}:
        raise ValueError(
            f"image_key={image_key!r} is {image}: allowed are uint8 [H, W, C] with C in {[*MODES]}"
        )
    if num_classes is None:
        raise ValueError(
            f"label_key={label_key!r} is {features[label_key]}: allowed are ClassLabel"
        )
    if size is None and None in image.shape:
        raise ValueError(
            f"size=None: allowed is a side in pixels; the images of {name} vary in shape"
        )
    fit = dataclasses.replace(fit, channels=image.shape[2])
    central = dataclasses.replace(fit, random_crop=None)
    train, test = (
        RecordSource(_records(builder, image_key, option, split), image_key, label_key, made)
        for option, split, made in (
            ("train_split", train_split, fit),
            ("test_split", test_split, central),
        )
    )
    if in_memory:
        dataset = image_dataset(train.decode(), test.decode(), num_classes)
    else:
        dataset = image_dataset(train, test, num_classes, sample=1024)
    return dataclasses.replace(dataset, class_names=tuple(features[label_key].names))


class RecordSource:
    """Examples that are read and decoded when asked for, by a pool of threads.

    Args:
        records: a data source of tensorflow-datasets, its images not decoded.
        image_key: the feature that is the image.
        label_key: the feature that is the class.
        fit: turns a stored image (encoded bytes, or an array) into uint8 `[H, W, C]`.
    """

    def __init__(self, records: Any, image_key: str, label_key: str, fit: Fit):
        self._records = records
        self._image_key = image_key
        self._label_key = label_key
        self._fit = fit
        self._threads = Threads()

    def __len__(self) -> int:
        return len(self._records)

    def __getitem__(self, indices: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        return self.read(indices, None)

    @property
    def draws(self) -> int:
        """The numbers that an image's random crop is made of; 0 without."""
        return self._fit.draws

    def read(self, indices: np.ndarray, draws: np.ndarray | None) -> tuple[np.ndarray, np.ndarray]:
        """A batch: the random crops made of `draws`, or the central ones.

        Raises:
            ValueError: if an image cannot be decoded; it names the record.
        """
        examples = self._read(indices)
        stored = [example[self._image_key] for example in examples]
        each = [None] * len(stored) if draws is None else draws
        images = self._threads.map(self._image, np.asarray(indices).tolist(), stored, each)
        return np.stack(images), self._classes(examples)

    @functools.cached_property
    def labels(self) -> np.ndarray:
        """The class of each example, `[N]` int32; the first use reads the whole split."""
        return np.concatenate([self._classes(self._read(part)) for part in self._parts()])

    def decode(self) -> ArraySource:
        """The same examples in memory."""
        images, labels = zip(*map(self.__getitem__, self._parts()), strict=True)
        return ArraySource(np.concatenate(images), np.concatenate(labels))

    def _image(self, index: int, stored: Any, draws: np.ndarray | None) -> np.ndarray:
        try:
            return self._fit(stored, draws)
        except Exception as error:  # Pillow has no common one for what it cannot decode
            raise ValueError(f"record {index} is broken: {error}") from error

    def _parts(self) -> list[np.ndarray]:
        return np.split(np.arange(len(self)), range(1024, len(self), 1024))

    def _read(self, indices: np.ndarray) -> list[dict[str, Any]]:
        return self._records.__getitems__(np.asarray(indices).tolist())

    def _classes(self, examples: list[dict[str, Any]]) -> np.ndarray:
        return np.array([example[self._label_key] for example in examples], np.int32)


def data_root(data_dir: str | Path | None) -> storage.Location:
    """The folder or bucket address that `data_dir` stands for."""
    default = os.environ.get("TFDS_DATA_DIR") or "~/tensorflow_datasets"
    return storage.path("data_dir", data_dir or default)


def find_builder(name: str, local: str | Path | None, shown: str | None) -> Any:
    """The builder of a data set in a local folder, prepared or not.

    Args:
        name: the data set's name.
        local: the folder; None for the default.
        shown: the `data_dir` that the user gave, for the error.

    Raises:
        ValueError: if the data set is unknown or cannot be read.
    """
    import tensorflow_datasets  # takes half a second to import

    logging.getLogger("absl").addFilter(_is_informative)
    try:
        parsed, _ = tensorflow_datasets.core.naming.parse_builder_name_kwargs(name)
        if parsed.namespace:
            raise ValueError(f"sets of others, as {parsed.namespace!r}, come with code of theirs")
        return tensorflow_datasets.builder(name, data_dir=local and str(local))
    except (ValueError, AssertionError, ImportError, FileNotFoundError) as error:
        known = tensorflow_datasets.list_builders(with_community_datasets=False)
        near = difflib.get_close_matches(name, known, n=1)
        hint = f"; did you mean {near[0]!r}?" if near and name not in known else ""
        reason = (str(error).splitlines() or [""])[0]
        raise ValueError(
            f"name={name!r} is no set of tensorflow-datasets that can be read in "
            f"data_dir={shown!r}{hint} ({reason})"
        ) from error


def _is_informative(record: logging.LogRecord) -> bool:
    """False for the warning about a damaged folder that every unprepared data set causes."""
    return not str(record.msg).startswith("Variant folder")


def _builder(name: str, data_dir: str | None) -> Any:
    """The builder of a set that is prepared."""
    root = data_root(data_dir)
    local = _local_copy(name, root) if storage.is_remote(root) else data_dir
    if local is not None or not storage.is_remote(root):
        builder = find_builder(name, local, data_dir)
        if builder.info.splits:
            return builder
    how = _how_to_prepare(name, data_dir)
    if storage.is_remote(root):
        how = f"check that the bucket exists, and {how}"
    raise ValueError(f"name={name!r} is not prepared in data_dir={str(root)!r}; {how}")


def _local_copy(name: str, root: storage.Location) -> str | None:
    """A local data folder with a copy of the bucket's data set; None if that is not prepared."""
    import tensorflow_datasets

    folder = root / tensorflow_datasets.core.naming.parse_builder_name_kwargs(name)[0].name
    if not any(Path(file).name == INFO for file in storage.files(folder)):
        return None
    return str(storage.cached(folder).parent)


def _records(builder: Any, image_key: str, option: str, split: str) -> Any:
    """The records of a split at random, their images not decoded."""
    import tensorflow_datasets

    try:
        return builder.as_data_source(
            split, decoders={image_key: tensorflow_datasets.decode.SkipDecoding()}
        )
    except NotImplementedError as error:
        raise ValueError(
            f"name={builder.name!r} is prepared in a format that cannot be read at random; "
            f"keep {str(builder.data_path)!r} under another name, and "
            + _how_to_prepare(builder.name, str(builder.data_dir_root))
        ) from error
    except ValueError as error:
        raise ValueError(
            f"{option}={split!r}: allowed are the splits {[*builder.info.splits]} or parts of them"
        ) from error


def _how_to_prepare(name: str, data_dir: str | None) -> str:
    command = shlex.join(
        ["jaxdist", "prepare", name, *(["--data_dir", data_dir] if data_dir else [])]
    )
    return f"prepare it once with `{command}`, after {install('prepare')}"
