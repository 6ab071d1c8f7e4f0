"""Folders of one's own examples with masks, which have a class for each pixel.

    FOLDER/train/images/NAME.png    FOLDER/train/masks/NAME.png    and the same in FOLDER/test

An input and its masks have the same name up to the ending. They are images, or arrays of NumPy
(.npy). Classes are 0, for the background, 1, 2 and so on; pixels of 255 do not count.
"""

from collections.abc import Mapping
from pathlib import Path

import numpy as np
from PIL import Image

from jaxdist.checks import local_path
from jaxdist.data import Dataset, TreeSource
from jaxdist.data.images import FORMATS
from jaxdist.losses.segmentation import IGNORED

UNKNOWN = 255


def read(path: str, *, inputs: str, masks: Mapping[str, tuple[int, int]]) -> Dataset:
    """Reads a folder as `--data` names it.

    Args:
        path: the folder, which holds the folders "train" and "test".
        inputs: the folder in each of them of the inputs, which have three axes.
        masks: by the name of a folder of masks the two axes of the inputs that they have.

    Returns:
        A data set of pairs: the inputs, and the masks by the name of their folder, int32, with -1
        for pixels that do not count.

    Raises:
        ValueError: if a folder or a file is missing, a file is broken, the sizes do not fit, or a
            mask has a class that is not among those for training. It names the file.
    """
    parts = [_part(local_path("--data", path) / part, inputs, masks) for part in ("train", "test")]
    known = {label for name in masks for y in parts[0][name].values() for label in np.unique(y)}
    classes = len(known - {IGNORED})
    for file, y in (item for part in parts for name in masks for item in part[name].items()):
        if (outside := y[(y < IGNORED) | (y >= classes)]).size:
            raise ValueError(
                f"{file} has pixels of class {outside[0]}: allowed are those from 0 to "
                f"{classes - 1}, as {classes} are in the masks for training, and {UNKNOWN}"
            )
    whole = [{name: np.stack([*found.values()]) for name, found in part.items()} for part in parts]
    train, test = (TreeSource((part.pop(inputs), part)) for part in whole)
    return Dataset(train, test, train.tree[0].shape[1:], classes)


def _part(
    folder: Path, inputs: str, masks: Mapping[str, tuple[int, int]]
) -> dict[str, dict[Path, np.ndarray]]:
    """The arrays of each folder by their files."""
    files = {name: _files(folder / name) for name in (inputs, *masks)}
    x = {file: _read(file, "RGB") for file in files[inputs].values()}
    first = next(iter(x.values())).shape
    for file, each in x.items():
        if each.ndim != 3 or each.shape != first or not np.isfinite(each).all():
            raise ValueError(
                f"{file} is {each.dtype} {list(each.shape)}: allowed are three axes, in all files "
                f"of one size, here {list(first)}, and finite numbers"
            )
    found = {inputs: x}
    for name, axes in masks.items():
        if odd := sorted(files[inputs].keys() ^ files[name].keys()):
            raise ValueError(f"{folder}: {odd[0]!r} is not both in {inputs!r} and in {name!r}")
        found[name] = {files[name][stem]: _mask(files[name][stem]) for stem in files[inputs]}
        size = tuple(first[axis] for axis in axes)
        for file, y in found[name].items():
            if y.shape != size:
                raise ValueError(
                    f"{file} is {list(y.shape)}: allowed is the size of {inputs}, {list(size)}"
                )
    return found


def _files(folder: Path) -> dict[str, Path]:
    """The files by their names without endings."""
    files = sorted(folder.glob("[!.]*"))
    if not files:
        raise ValueError(f"{folder} is no folder with files: allowed is one with a file an example")
    return {file.stem: file for file in files}


def _mask(file: Path) -> np.ndarray:
    y = _read(file)
    if y.dtype.kind not in "bui":
        raise ValueError(f"{file} is {y.dtype}: allowed are classes, which are integers")
    return np.where(y == UNKNOWN, IGNORED, y.astype(np.int32))


def _read(file: Path, mode: str | None = None) -> np.ndarray:
    """An array, or an image: brought to a mode, or as it is, so that palettes stay numbers."""
    try:
        if file.suffix == ".npy":
            return np.load(file, allow_pickle=False)
        with Image.open(file, formats=FORMATS) as image:
            return np.asarray(image if mode is None else image.convert(mode))
    except Exception as error:  # Pillow has no common one for what it cannot decode
        why = type(error).__name__
        raise ValueError(f"{file} cannot be read ({why}): allowed are images and .npy") from None
