"""Stored images as arrays of one shape: decoding, the central crop and random crops."""

import dataclasses
import io
import math
import os
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import numpy as np

from jaxdist.checks import check_fraction, check_integer

MODES = {1: "L", 3: "RGB", 4: "RGBA"}  # Pillow's names, by number of channels
FORMATS = ("BMP", "GIF", "JPEG", "PNG", "TIFF", "WEBP")  # for others Pillow may run programs
ATTEMPTS = 10
"""Random crops that are drawn for an image until one lies in it."""

ASPECTS = 3 / 4, 4 / 3
"""Of a random crop, width over height."""

_ORIENTATION = 0x0112  # the EXIF tag
_TURNS = {  # Pillow's transposition for each of its values; from 5 on, width and height swap
    2: "FLIP_LEFT_RIGHT",
    3: "ROTATE_180",
    4: "FLIP_TOP_BOTTOM",
    5: "TRANSPOSE",
    6: "ROTATE_270",
    7: "TRANSVERSE",
    8: "ROTATE_90",
}

Box = tuple[float, float, float, float]


@dataclasses.dataclass(frozen=True)
class Fit:
    """Brings stored images to uint8 `[H, W, C]`.

    Images are turned upright by their EXIF orientation. 16-bit values and floats in [0, 1] are
    scaled to 0..255. Unless there are four channels, transparent parts are laid over white. Of an
    animation or a file with several pages, the first image is taken.

    Attributes:
        channels: C, 1, 3 or 4.
        size: H = W in pixels; None keeps the images as they are.
        crop_fraction: share of the shorter side that the central crop keeps, above 0, at most 1.
        random_crop: the least share of an image's area that a random crop keeps, above 0, at most
            1; None for the central crop only.

    Raises:
        ValueError: if an option is out of range, or random crops are asked for without a size; by
            a call, if the range of float or signed pixels is ambiguous.

    Example:
        >>> fit = Fit(channels=3, size=4, random_crop=0.08)
        >>> image = np.zeros((6, 9, 3), np.uint8)
        >>> fit(image).shape, fit(image, np.full(fit.draws, 0.5)).shape, fit.draws
        ((4, 4, 3), (4, 4, 3), 40)
    """

    channels: int
    size: int | None = None
    crop_fraction: float = 0.875
    random_crop: float | None = None

    def __post_init__(self):
        if self.size is not None:
            check_integer("size", self.size, 1)
        for name in ("crop_fraction", "random_crop"):
            value = getattr(self, name)
            if value is not None:
                check_fraction(name, value)
        if self.random_crop is not None and self.size is None:
            raise ValueError("size=None with random_crop: allowed is a side in pixels")

    @property
    def draws(self) -> int:
        """The uniform numbers that an image's random crop is made of; 0 without."""
        return 0 if self.random_crop is None else 4 * ATTEMPTS

    def __call__(self, stored: bytes | np.ndarray, draws: np.ndarray | None = None) -> np.ndarray:
        """The image, its central crop without `draws`, else the random crop made of them."""
        from PIL import Image

        channels, size = self.channels, self.size
        if isinstance(stored, bytes):
            image = Image.open(io.BytesIO(stored), formats=FORMATS)
        else:
            image = Image.fromarray(_eight_bit(stored.squeeze(2) if channels == 1 else stored))
        orientation = _orientation(image)

        def turned(sides: tuple[int, int]) -> tuple[int, int]:
            return (sides[1], sides[0]) if orientation >= 5 else sides

        if size is None:
            image = _upright(_converted(image, MODES[channels]), orientation)
            return np.asarray(image).reshape(*image.size[::-1], channels)
        # A large JPEG is decoded at a half, a quarter or an eighth, if no pixel is made up by it.
        if draws is None or self.random_crop is None:
            whole = math.ceil(size / self.crop_fraction)
            image.draft(None, (whole, whole))
            kept = self.crop_fraction * min(image.size)
            left, top = ((side - kept) / 2 for side in turned(image.size))
            box: Box = left, top, left + kept, top + kept
        else:
            full = turned(image.size)
            box = crop_box(*full, draws, self.random_crop)
            sides = box[2] - box[0], box[3] - box[1]
            least = [math.ceil(f * size / side) for f, side in zip(full, sides, strict=True)]
            image.draft(None, turned((least[0], least[1])))
            scale = [new / old for new, old in zip(turned(image.size), full, strict=True)]
            box = box[0] * scale[0], box[1] * scale[1], box[2] * scale[0], box[3] * scale[1]
        image = _upright(_converted(image, MODES[channels]), orientation)
        image = image.resize((size, size), Image.Resampling.BILINEAR, box=box)
        return np.asarray(image).reshape(size, size, channels)


def _orientation(image: Any) -> int:
    """The EXIF orientation that remains to be applied to a Pillow image; 1 is upright."""
    if image.format == "TIFF":
        image.load()  # which applies it
        return 1
    if image.format == "PNG":
        image.load()  # the tag may follow the pixels, and a damaged image must raise here
    try:
        value = image.getexif().get(_ORIENTATION)
    except Exception:  # damaged metadata leaves the pixels usable
        return 1
    return int(value) if value in _TURNS else 1


def _upright(image: Any, orientation: int) -> Any:
    from PIL import Image

    return image if orientation == 1 else image.transpose(Image.Transpose[_TURNS[orientation]])


def _converted(image: Any, mode: str) -> Any:
    """A Pillow image in an 8-bit mode; `convert` alone would clip values and drop transparency."""
    from PIL import Image

    if image.mode.startswith(("I", "F")):
        image = Image.fromarray(_eight_bit(np.asarray(image)))
    if mode != "RGBA" and image.has_transparency_data:
        white = Image.new("RGBA", image.size, "white")
        image = Image.alpha_composite(white, image.convert("RGBA"))
    return image if image.mode == mode else image.convert(mode)


def _eight_bit(pixels: np.ndarray) -> np.ndarray:
    """Pixels of any type as uint8; booleans stay as they are."""
    if pixels.dtype in (np.uint8, np.bool_):
        return pixels
    if pixels.dtype.kind == "u" and pixels.dtype.itemsize == 2:
        return ((pixels.astype(np.uint32) + 128) // 257).astype(np.uint8)
    low, high = pixels.min(), pixels.max()
    if pixels.dtype.kind == "f" and 0 <= low <= high <= 1:
        return np.rint(255 * pixels).astype(np.uint8)
    if 0 <= low <= high <= 255 and not (pixels % 1).any():
        return pixels.astype(np.uint8)
    raise ValueError(
        f"{pixels.dtype.name} pixels range from {low:g} to {high:g}, so their scale is unknown: "
        f"convert them to uint8, uint16 or floats in [0, 1]"
    )


def crop_box(width: int, height: int, draws: np.ndarray, least: float) -> Box:
    """A random part of an image, in pixels: (left, top, right, bottom).

    Up to `ATTEMPTS` times it draws an area, uniform in [least, 1] of the image's, a width over
    height whose logarithm is uniform in that of `ASPECTS`, and a place, uniform among the whole
    pixels where the part would lie in the image; the first that does is taken. If none does it is
    the largest central part whose aspect is allowed.

    Args:
        width: of the image, in pixels.
        height: of the image, in pixels.
        draws: uniform numbers in [0, 1), `[4 ATTEMPTS]`.
        least: the least share of the area.

    Reference:
        Szegedy et al. 2015, "Going deeper with convolutions": RECONSTRUCTED, the number of attempts
        and what follows when all fail as in the usual ImageNet recipe.
    """
    low, high = map(math.log, ASPECTS)
    for area, shape, x, y in draws.reshape(ATTEMPTS, 4).tolist():
        pixels = width * height * (least + (1 - least) * area)
        aspect = math.exp(low + (high - low) * shape)
        w, h = round(math.sqrt(pixels * aspect)), round(math.sqrt(pixels / aspect))
        if 0 < w <= width and 0 < h <= height:
            left, top = int(x * (width - w + 1)), int(y * (height - h + 1))
            return left, top, left + w, top + h
    w, h = min(width, round(height * ASPECTS[1])), min(height, round(width / ASPECTS[0]))
    left, top = (width - w) // 2, (height - h) // 2
    return left, top, left + w, top + h


class Threads:
    """Calls a function for many items at once, in threads; what C code computes runs in parallel.

    A copy in another process, as one that reads for this, calls it for one after the other.
    """

    def __init__(self, number: int | None = None):
        self._number = number or min(32, 4 + (os.cpu_count() or 1))
        self._pool: ThreadPoolExecutor | None = None

    def map(self, function: Callable, *items: Iterable) -> list[Any]:
        """`[*map(function, *items)]`."""
        if self._number == 1:
            return [*map(function, *items)]
        if self._pool is None:
            self._pool = ThreadPoolExecutor(self._number, thread_name_prefix="jaxdist_decode")
        return [*self._pool.map(function, *items)]

    def __reduce__(self) -> tuple[type, tuple[int]]:
        return Threads, (1,)
