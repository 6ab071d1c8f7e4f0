"""The range of a data set's pixel values, which attacks and saliency maps rescale to [0, 1]."""

import jax
import numpy as np

from jaxdist.data.sources import Dataset

SAMPLE = 1024
"""How many evenly spaced training images are read to find the range of float pixels."""

_CHUNK = 64


def pixel_range(dataset: Dataset) -> tuple[float, float]:
    """The values of black and white in the images of a data set whose batches are (x, ...).

    The result is the first of these ranges that holds a sample of the training images:

    - [0, `dataset.scale`], if the scale is not the default of 255;
    - [0, 1], unless the pixels are uint8;
    - [0, 255], if the pixels are uint8, exceed 127, or have a `mean` on the scale of 255;
    - from the smallest to the largest pixel of the sample, as for images that are normalised.

    Args:
        dataset: a data set of images.

    Raises:
        ValueError: if a sampled pixel is NaN or infinite.

    Example:
        >>> from jaxdist.data import TreeSource
        >>> source = TreeSource((np.linspace(-1, 1, 8).reshape(2, 2, 2, 1), np.arange(2)))
        >>> pixel_range(Dataset(source, source, (2, 2, 1), 2))
        (-1.0, 1.0)
    """
    source, scale = dataset.train, float(dataset.scale)
    images = lambda batch: np.asarray(jax.tree.leaves(batch)[0])
    # A source that is slow, or whose files are gone, keeps an example of its types.
    kept = getattr(source, "example", None)
    example = kept if isinstance(kept, tuple) else source[np.zeros(1, np.int64)]
    is_bytes = images(example).dtype == np.uint8
    if is_bytes and scale == 255:
        return 0.0, 255.0
    indices = np.linspace(0, len(source) - 1, min(len(source), SAMPLE)).round().astype(np.int64)
    chunks = (images(source[indices[at : at + _CHUNK]]) for at in range(0, len(indices), _CHUNK))
    ends = np.array([(x.min(), x.max()) for x in chunks], np.float64)
    low, high = float(ends.min()), float(ends.max())
    if not np.isfinite(ends).all():
        raise ValueError(f"the training images have pixels in [{low}, {high}]; they must be finite")
    like_bytes = is_bytes or high > 127 or (bool(dataset.mean) and scale == 255)
    for white, applies in ((scale, scale != 255), (1.0, not is_bytes), (255.0, like_bytes)):
        if applies and low >= 0 and high <= white:
            return 0.0, white
    return low, high if high > low else low + 1
