"""Decoding images: bit depths, orientation, transparency and colour modes."""

import io

import numpy as np
import pytest
from PIL import Image, ImageOps

from jaxdist.data import Fit
from tests.data.photos import pixels


def saved(image, kind="PNG", **options):
    image.save(stream := io.BytesIO(), kind, **options)
    return stream.getvalue()


@pytest.mark.parametrize(("kind", "dtype"), [("PNG", "<u2"), ("TIFF", "<u2"), ("TIFF", ">u2")])
def test_sixteen_bit_greys_are_scaled(kind, dtype):
    stored = saved(Image.fromarray(np.array([[0, 4000, 20000, 50000, 65535]], dtype)), kind)
    assert Fit(3)(stored)[0].T.tolist() == [[0, 16, 78, 195, 255]] * 3
    assert Fit(1, 1, crop_fraction=1.0)(stored).item() == 78


def test_float_greys_are_scaled_unless_their_range_is_unknown():
    tiff = lambda *values: saved(Image.fromarray(np.array([values], np.float32)), "TIFF")
    assert Fit(1)(tiff(0, 0.2, 1)).ravel().tolist() == [0, 51, 255]
    assert Fit(1)(tiff(0, 7, 200)).ravel().tolist() == [0, 7, 200]
    assert Fit(3)(np.full((1, 1, 3), 0.2)).ravel().tolist() == [51] * 3
    for value in (-0.5, 1.5, 4000, np.nan):
        with pytest.raises(ValueError, match=r"float32 pixels range from .* scale is unknown"):
            Fit(1)(tiff(0.5, value))


@pytest.mark.parametrize("kind", ["JPEG", "PNG", "TIFF", "WEBP"])
@pytest.mark.parametrize("orientation", range(1, 9))
def test_images_are_turned_upright_before_any_crop(kind, orientation):
    exif = Image.Exif()
    exif[0x0112] = orientation
    stored = saved(pixels(0, 64, 160), kind, exif=exif)
    upright = np.asarray(ImageOps.exif_transpose(Image.open(io.BytesIO(stored))))
    assert upright.shape == ((160, 64, 3) if orientation > 4 else (64, 160, 3))
    np.testing.assert_array_equal(Fit(3)(stored), upright)
    fit = Fit(3, 12, random_crop=0.2)
    for draws in (None, np.random.default_rng(orientation).random(fit.draws)):
        apart = np.abs(fit(stored, draws).astype(int) - fit(upright, draws)).mean()
        assert apart <= (4 if kind == "JPEG" else 0)  # a JPEG is decoded at a smaller size


def test_transparent_parts_are_white():
    """Dropping the alpha channel would make black strokes on a transparent ground all black."""
    strokes = Image.fromarray(np.array([[[0, 0, 0, 255], [0, 0, 0, 0]]], np.uint8))
    palette = Image.fromarray(np.array([[0, 1]], np.uint8))
    palette.putpalette([0] * 6)
    files = [saved(strokes), saved(strokes.convert("LA"))]
    files += [saved(palette, transparency=b"\xff\x00"), saved(palette, transparency=1)]
    for stored in files:
        assert Fit(3)(stored).tolist() == [[[0] * 3, [255] * 3]]
        assert Fit(4)(stored)[0, :, 3].tolist() == [255, 0]


def test_palette_cmyk_and_one_bit_images_keep_their_colours():
    orange = Image.new("RGB", (8, 8), (255, 102, 0))
    for stored in (saved(orange.convert("P"), "GIF"), saved(orange.convert("CMYK"), "JPEG")):
        np.testing.assert_allclose(Fit(3, 2)(stored)[0, 0], [255, 102, 0], atol=2)
    assert Fit(1)(saved(Image.new("1", (1, 1), 1))).item() == 255
