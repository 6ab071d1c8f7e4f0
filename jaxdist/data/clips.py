"""Clips: drawn ones of digits that move, and folders of one's own."""

import dataclasses
from pathlib import Path

import numpy as np

from jaxdist.checks import check_integer, check_seed
from jaxdist.data.bundled import digits
from jaxdist.data.class_folders import labelled_files, sources_in
from jaxdist.data.images import Threads
from jaxdist.data.interfaces import Source
from jaxdist.data.sources import Dataset, TreeSource, image_dataset

ENDINGS = (".npy",)
FRAMES, SIDE, DIGIT = 8, 20, 8

DIRECTIONS = ((0, 1), (1, 1), (1, 0), (1, -1), (0, -1), (-1, -1), (-1, 0), (-1, 1))
"""Down and to the right, by class; the opposite of class c is (c + 4) % 8."""


def clips(*, train: int = 1200, test: int = 600, seed: int = 0) -> Dataset:
    """Synthetic video of a digit moving over 8 frames of 20 x 20; the class is one of 8 directions.

    A digit moves by 1 to 1.6 pixels a frame along each axis, from anywhere, and comes in again
    where it leaves. So no single frame says anything of the class, and a clip that is played
    backwards has the opposite one. Digits of the training part are in training clips only.

    Args:
        train: number of training clips.
        test: number of test clips.
        seed: random seed of the synthetic data.

    Raises:
        ValueError: if an option is out of range.

    Example:
        >>> dataset = clips(train=20, test=10)
        >>> x, y = dataset.test[np.arange(3)]
        >>> x.shape, dataset.input_shape, dataset.num_classes
        ((3, 8, 20, 20, 1), (8, 20, 20, 1), 8)
    """
    check_integer("train", train, 1)
    check_integer("test", test, 1)
    check_seed(seed)
    whole, rng = digits(), np.random.default_rng(seed)
    learned, tested = (_draw(*of, rng) for of in ((whole.train, train), (whole.test, test)))
    return image_dataset(learned, tested, num_classes=len(DIRECTIONS))


def _draw(source: Source, num: int, rng: np.random.Generator) -> TreeSource:
    """Clips uint8 `[N, 8, 20, 20, 1]` and their classes int32 `[N]`."""
    ink, _ = source[rng.integers(len(source), size=num)]
    classes = rng.integers(len(DIRECTIONS), size=num, dtype=np.int32)
    speed = rng.uniform(1, 1.6, (num, 1, 1))
    way = speed * np.arange(FRAMES)[:, None] * np.array(DIRECTIONS)[classes][:, None]
    corner = np.floor(rng.uniform(0, SIDE, (num, 1, 2)) + way).astype(int)[..., None, None]
    rows = (corner[:, :, 0] + np.arange(DIGIT)[:, None]) % SIDE
    columns = (corner[:, :, 1] + np.arange(DIGIT)) % SIDE
    clip, frame, _, _ = np.ogrid[:num, :FRAMES, :1, :1]
    pixels = rng.normal(0, 0.05, (num, FRAMES, SIDE, SIDE))
    pixels[clip, frame, rows, columns] += ink[:, None, ..., 0] / 255
    images = np.rint(255 * pixels.clip(0, 1)).astype(np.uint8)
    return TreeSource((images[..., None], classes), classes)


def clip_folder(
    *, path: str, train: str = "train", test: str = "test", legacy_listing: bool = False
) -> Dataset:
    """A folder of clips: `path/train/CLASS/*.npy` and `path/test/CLASS/*.npy`, as NumPy saves them.

    Each file holds the frames of one clip, uint8 `[T, H, W, C]`, and all have one shape. The
    classes are the folders in `path/train`, in the order of their names; folders in them belong to
    them. Hidden files, tools' folders and files of other types are skipped, and a warning counts
    them. Clips are read when they are asked for; mean and std come from 128 training clips.

    Args:
        path: root folder of the data set.
        train: subfolder of `path` with the training clips.
        test: subfolder of `path` with the test clips; their classes must occur in the training set.
        legacy_listing: list the files as jaxdist 0.2.0 did, for runs of that release: with hidden
            and tools' folders, and without linked subfolders.

    Raises:
        ValueError: if a folder is missing or has no clips, a class has none to train on, a file is
            broken, or clips differ in length or size.
    """
    make = lambda _, folder, classes: ClipSource(folder, classes, legacy_listing=legacy_listing)
    parts = {"train": train, "test": test}
    (learned, tested), classes = sources_in(path, parts, make, ENDINGS, legacy=legacy_listing)
    dataset = image_dataset(learned, tested, len(classes), sample=128)
    return dataclasses.replace(dataset, class_names=tuple(classes))


class ClipSource:
    """Clips in files, in a folder a class, that are read when they are asked for.

    Args:
        folder: which holds the folders.
        classes: their names; a clip's class is the place of its folder here.
        legacy_listing: as of `clip_folder`.

    Attributes:
        labels: the class of each clip, `[N]` int32, ascending.
        skipped: the number of files that are left out, by cause.

    Raises:
        ValueError: if a file holds no clip, or one of another shape than the first; it is named.
    """

    def __init__(self, folder: str | Path, classes: list[str], *, legacy_listing: bool = False):
        files, self.labels, self.skipped = labelled_files(
            Path(folder), classes, ENDINGS, legacy=legacy_listing
        )
        self._files = [str(Path(folder, name)) for name in files]
        self._threads = Threads()
        shapes = self._threads.map(lambda file: _open(file).shape, self._files)
        for file, shape in zip(self._files, shapes, strict=True):
            if shape != shapes[0]:
                raise ValueError(
                    f"{file!r} is {list(shape)}: allowed are clips of one length and size, as the "
                    f"first, {list(shapes[0])}"
                )

    def __len__(self) -> int:
        return len(self.labels)

    def __getitem__(self, indices: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        clips = self._threads.map(
            lambda i: np.array(_open(self._files[i])), np.asarray(indices).tolist()
        )
        return np.stack(clips), self.labels[indices]


def _open(file: str) -> np.ndarray:
    """A clip of which nothing but the header is read yet."""
    try:
        clip = np.lib.format.open_memmap(file, mode="r")
    except ValueError as error:
        raise ValueError(f"{file!r} cannot be read as an array of NumPy: {error}") from error
    if clip.dtype != np.uint8 or clip.ndim != 4 or not clip.size:
        raise ValueError(
            f"{file!r} is {clip.dtype} {list(clip.shape)}: allowed is a clip, uint8 [T, H, W, C]"
        )
    return clip
