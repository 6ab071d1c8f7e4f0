"""Data: sources of examples, shards, samplers, augmentation and the loader.

`DATASETS` and `SHARDS` are the tables that the command line, the tests and the docs read. A data
set is one row in `DATASETS`: a factory of keyword options that returns a `Dataset`.
"""

from collections.abc import Callable

import numpy as np

from jaxdist.data import shards
from jaxdist.data.augment import make_augment, normalize
from jaxdist.data.bundled import (
    diabetes,
    digit_attributes,
    digit_heads,
    digit_sequences,
    digits,
)
from jaxdist.data.clips import clip_folder, clips
from jaxdist.data.columns import WithColumns, read_column
from jaxdist.data.corpus import text
from jaxdist.data.devices import shard_batch
from jaxdist.data.faces import faces
from jaxdist.data.files import idx, npz
from jaxdist.data.folder import FolderSource, image_folder
from jaxdist.data.gaussian_classes import gaussian_classes
from jaxdist.data.image_table import image_table
from jaxdist.data.images import Fit
from jaxdist.data.interfaces import RandomSource, SlowSource, Source
from jaxdist.data.label_noise import (
    FlippedLabels,
    NoisyLabels,
    flip_labels,
    with_flipped_labels,
    with_label_noise,
)
from jaxdist.data.labelled import labelled_images, labelled_table
from jaxdist.data.leaf import leaf
from jaxdist.data.loader import Loader
from jaxdist.data.ranking import ListSource, letor, ranking_lists
from jaxdist.data.sampler import Sampler, UniformSampler
from jaxdist.data.scenes import scenes
from jaxdist.data.sources import (
    ArraySource,
    Dataset,
    TokenSource,
    TreeSource,
    image_dataset,
)
from jaxdist.data.table import table
from jaxdist.data.tfds import tfds
from jaxdist.data.tokenized import tokenized
from jaxdist.data.tokenizer import tokenizer_files
from jaxdist.data.tokens import TokenFile, tokens

DATASETS: dict[str, Callable[..., Dataset]] = {
    "digits": digits,
    "digit_sequences": digit_sequences,
    "digit_attributes": digit_attributes,
    "digit_heads": digit_heads,
    "diabetes": diabetes,
    "scenes": scenes,
    "faces": faces,
    "clips": clips,
    "idx": idx,
    "npz": npz,
    "tfds": tfds,
    "image_folder": image_folder,
    "image_table": image_table,
    "clip_folder": clip_folder,
    "text": text,
    "leaf": leaf,
    "letor": letor,
    "gaussian_classes": gaussian_classes,
    "ranking_lists": ranking_lists,
    "tokens": tokens,
    "tokenized": tokenized,
    "table": table,
    "labelled_images": labelled_images,
    "labelled_table": labelled_table,
}
"""Data sets by name: `factory(**options) -> Dataset`."""

SHARDS: dict[str, Callable[..., list[np.ndarray]]] = {
    "iid": shards.iid,
    "dirichlet": shards.dirichlet,
}
"""Ways to divide a training set among workers: `factory(source, workers, seed, **options)`."""

__all__ = [
    "DATASETS",
    "SHARDS",
    "ArraySource",
    "Dataset",
    "Fit",
    "FlippedLabels",
    "FolderSource",
    "ListSource",
    "Loader",
    "NoisyLabels",
    "RandomSource",
    "Sampler",
    "SlowSource",
    "Source",
    "TokenFile",
    "TokenSource",
    "TreeSource",
    "UniformSampler",
    "WithColumns",
    "clip_folder",
    "clips",
    "diabetes",
    "digit_attributes",
    "digit_heads",
    "digit_sequences",
    "digits",
    "faces",
    "flip_labels",
    "gaussian_classes",
    "idx",
    "image_dataset",
    "image_folder",
    "image_table",
    "labelled_images",
    "labelled_table",
    "leaf",
    "letor",
    "make_augment",
    "normalize",
    "npz",
    "ranking_lists",
    "read_column",
    "scenes",
    "shard_batch",
    "shards",
    "table",
    "text",
    "tfds",
    "tokenized",
    "tokenizer_files",
    "tokens",
    "with_flipped_labels",
    "with_label_noise",
]
