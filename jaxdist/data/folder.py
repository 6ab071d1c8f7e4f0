"""Folders of images: a folder a part, in it a folder a class, in that its files."""

import dataclasses
import logging
import os
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import numpy as np

from jaxdist.data.class_folders import labelled_files, sources_in
from jaxdist.data.images import Fit, Threads
from jaxdist.data.sources import Dataset, image_dataset

log = logging.getLogger(__name__)

_LEGACY_ENDINGS = (".jpg", ".jpeg", ".png", ".bmp", ".gif")
ENDINGS = (*_LEGACY_ENDINGS, ".tif", ".tiff", ".webp")
"""Of the files that are read, in small or capital letters; others are skipped and counted."""

_ENDS = {
    b"\xff\xd8\xff": b"\xff\xd9",
    b"\x89PNG": b"IEND\xaeB`\x82",
}  # of files, by what they begin with


def image_folder(
    *,
    path: str,
    size: int,
    train: str = "train",
    test: str = "val",
    crop_fraction: float = 0.875,
    random_crop: float | None = 0.08,
    check: bool = True,
    skip_broken: bool = False,
    legacy_listing: bool = False,
) -> Dataset:
    """Colour images in ImageNet's layout: `path/train/CLASS/*.JPEG`, `path/val/CLASS/*.JPEG`.

    The classes are the folders in `path/train`, in the order of their names; folders in them belong
    to them. Hidden files, tools' folders such as `__MACOSX`, and files of other types are skipped,
    and a warning counts them. Images are read and decoded when they are asked for (see `Fit`), by a
    pool of threads, or of processes if the run has them; mean and std come from 1,024 training
    images.

    Args:
        path: root folder of the data set.
        size: side length in pixels to which each image is resized, after a centre crop of
            `crop_fraction`.
        train: subfolder of `path` with the training images.
        test: subfolder of `path` with the test images; their classes must occur in the training
            set.
        crop_fraction: fraction of the shorter side kept by the centre crop, in (0, 1].
        random_crop: minimum area fraction of the random resized crop applied during training, with
            aspect ratio 3/4 to 4/3. None uses the centre crop.
        check: before training, check the first and last bytes of every file and decode the
            suspicious ones. This opens every file, but finds corrupt images at once.
        skip_broken: replace each corrupt image with the next image of its class, and report how
            many are corrupt. Otherwise a corrupt image is an error.
        legacy_listing: list the files as jaxdist 0.2.0 did, for runs of that release: with hidden
            and tools' folders, and without TIFF, WebP and linked subfolders.

    Raises:
        ValueError: if a folder is missing or has no images, a class has none to train on, an option
            is out of range, or an image is broken.
    """
    fits = {"train": Fit(3, size, crop_fraction, random_crop), "test": Fit(3, size, crop_fraction)}

    def make(part, folder, classes):
        return FolderSource(
            folder, classes, fits[part], skip_broken=skip_broken, legacy_listing=legacy_listing
        )

    parts, endings = {"train": train, "test": test}, _LEGACY_ENDINGS if legacy_listing else ENDINGS
    (learned, tested), classes = sources_in(path, parts, make, endings, legacy=legacy_listing)
    if check:
        learned.check()
        tested.check()
    dataset = image_dataset(learned, tested, len(classes), sample=1024)
    return dataclasses.replace(dataset, class_names=tuple(classes))


class Broken(NamedTuple):
    """An image that cannot be decoded.

    Attributes:
        file: its path.
        reason: what the decoder says.
    """

    file: str
    reason: str


class FolderSource:
    """Images in files, in a folder a class, that are decoded when they are asked for.

    Args:
        folder: which holds the folders.
        classes: their names; an image's class is the place of its folder here.
        fit: makes a batch's array of a file's bytes.
        skip_broken: whether the next image of the class takes the place of one that is broken.
        legacy_listing: as of `image_folder`.
        listed: the files' paths within `folder` and their ascending classes, in place of the
            files in the class folders.

    Attributes:
        labels: the class of each image, `[N]` int32, ascending.
        broken: the images that were seen to be broken, by index.
        skipped: the number of files that are left out, by cause.
    """

    def __init__(
        self,
        folder: str | Path,
        classes: list[str],
        fit: Fit,
        *,
        skip_broken: bool = False,
        legacy_listing: bool = False,
        listed: tuple[list[str], np.ndarray] | None = None,
    ):
        folder, endings = Path(folder), _LEGACY_ENDINGS if legacy_listing else ENDINGS
        files, self.labels, self.skipped = (
            labelled_files(folder, classes, endings, legacy=legacy_listing)
            if listed is None
            else (*listed, Counter[str]())
        )
        names = [os.fsencode(name) for name in files]
        self._names = np.array(names, np.bytes_)  # a tenth of the memory of as many strings
        self._folder, self._fit, self._skip = folder, fit, skip_broken
        self._threads = Threads()
        self.broken: dict[int, Broken] = {}

    def __len__(self) -> int:
        return len(self.labels)

    def __getitem__(self, indices: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        return self.read(indices, None)

    @property
    def draws(self) -> int:
        """The numbers that an image's random crop is made of; 0 without."""
        return self._fit.draws

    def read(self, indices: np.ndarray, draws: np.ndarray | None) -> tuple[np.ndarray, np.ndarray]:
        """A batch: the random crops made of `draws`, or the central ones.

        Raises:
            ValueError: if an image cannot be decoded and is not to be skipped; it names the file.
            OSError: if a file cannot be read.
        """
        each = [None] * len(indices) if draws is None else draws
        images = self._threads.map(self._image, np.asarray(indices).tolist(), each)
        return np.stack(images), self.labels[indices]

    def file(self, index: int) -> Path:
        """The file of an image."""
        return self._folder / os.fsdecode(bytes(self._names[index]))

    def check(self) -> None:
        """Looks at the beginning and the end of every file, and decodes those that seem broken.

        Raises:
            ValueError: if some are broken and are not to be skipped; it names the first of them.
            OSError: if a file cannot be read.
        """
        suspects = np.flatnonzero(self._threads.map(self._suspicious, range(len(self))))
        self._threads.map(self._decoded, suspects.tolist(), [None] * len(suspects))
        if not self.broken:
            return
        first, number = self.broken[min(self.broken)], len(self.broken)
        if not self._skip:
            others = f" and {number - 1} more are" if number > 1 else " is"
            raise ValueError(
                f"{first.file!r}{others} broken ({first.reason}): repair it, move it aside, or set "
                f"skip_broken=True, which takes the next image of the class"
            )
        log.warning(
            "%d of %d images in %s are broken, and the next of their class take their places: %s%s",
            *(number, len(self), self._folder, first.file, ", ..." * (number > 1)),
        )

    def _suspicious(self, index: int) -> bool:
        with self.file(index).open("rb", buffering=0) as stream:
            begins = stream.read(12)
            ends = next((end for start, end in _ENDS.items() if begins.startswith(start)), None)
            size = stream.seek(0, os.SEEK_END)
            if begins[8:] == b"WEBP":  # whose header has the file's length
                return int.from_bytes(begins[4:8], "little") + 8 != size
            if ends is None or size < 16:
                return True
            stream.seek(-len(ends), os.SEEK_END)
            return stream.read() != ends

    def _image(self, index: int, draws: np.ndarray | None) -> np.ndarray:
        """An image, or the one that takes its place."""
        for candidate in self._and_next(index):
            known = candidate in self.broken
            if not known and (image := self._decoded(candidate, draws)) is not None:
                return image
            if not self._skip:
                broken = self.broken[candidate]
                raise ValueError(f"{broken.file!r} is broken ({broken.reason}); see skip_broken")
            if not known:
                file = self.broken[candidate].file
                log.warning("%r is broken (%d so far in its folder)", file, len(self.broken))
        raise ValueError(f"all images in the class of {str(self.file(index))!r} are broken")

    def _and_next(self, index: int) -> Iterator[int]:
        """An image's index, and those of the rest of its class, in turn."""
        first, last = np.searchsorted(self.labels, self.labels[index] + np.arange(2)).tolist()
        yield from range(index, last)
        yield from range(first, index)

    def _decoded(self, index: int, draws: np.ndarray | None) -> np.ndarray | None:
        """An image; None, and a note of it, if it is broken."""
        stored = self.file(index).read_bytes()
        try:
            return self._fit(stored, draws)
        except Exception as error:  # Pillow has no common one for what it cannot decode
            self.broken[index] = Broken(str(self.file(index)), reason(error))
            return None


def reason(error: Exception) -> str:
    if type(error).__name__ == "UnidentifiedImageError":  # its message shows an address in memory
        return "of no format that is read"
    return (str(error).splitlines() or [type(error).__name__])[0]
