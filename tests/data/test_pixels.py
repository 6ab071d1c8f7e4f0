"""The range of pixel values that attacks and saliency maps assume."""

import types

import numpy as np
import pytest

from jaxdist.data import Dataset, TreeSource
from jaxdist.data.pixels import pixel_range

NORMALISED = {"mean": (0.5,), "std": (0.2,)}


def dataset(low, high, dtype, **described):
    x = np.linspace(low, high, 200).reshape(100, 1, 2, 1).astype(dtype)
    source = TreeSource((x, np.zeros(100, np.int32)))
    return Dataset(source, source, (1, 2, 1), 2, **described)


@pytest.mark.parametrize(
    ("pixels", "described", "expected"),
    [
        ((0, 1, np.uint8), {}, (0, 255)),
        ((0, 15, np.uint8), NORMALISED | {"scale": 16.0}, (0, 16)),
        ((0.25, 0.5, np.float32), {}, (0, 1)),
        ((0.25, 0.5, np.float16), NORMALISED | {"scale": 1.0}, (0, 1)),
        ((3, 200, np.float32), {}, (0, 255)),
        ((3, 100, np.float32), NORMALISED, (0, 255)),
        ((0, 16, np.float32), {}, (0, 16)),
        ((0, 4000, np.uint16), {}, (0, 4000)),
        ((-2, 2.5, np.float32), NORMALISED | {"scale": 1.0}, (-2, 2.5)),
        ((-1, -1, np.float32), {}, (-1, 0)),
    ],
)
def test_the_range(pixels, described, expected):
    assert pixel_range(dataset(*pixels, **described)) == expected


def test_nan_pixels_have_no_range():
    with pytest.raises(ValueError, match="must be finite"):
        pixel_range(dataset(0, np.nan, np.float32))


def test_the_range_of_bytes_needs_no_examples():
    gone = types.SimpleNamespace(example=(np.zeros((1, 1, 2, 1), np.uint8), np.zeros(1, int)))
    assert pixel_range(Dataset(gone, gone, (1, 2, 1), 2)) == (0, 255)
