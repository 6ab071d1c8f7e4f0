"""Drawn vectors of many classes, of which two are hard to tell apart."""

import numpy as np

from jaxdist.checks import check_integer, check_seed
from jaxdist.data.sources import Dataset, TreeSource


def gaussian_classes(
    *, classes: int = 11, features: int = 16, per_class: int = 150, seed: int = 0
) -> Dataset:
    """Synthetic classes, each a mixture of two Gaussians; classes 0 and 1 overlap.

        x ~ N(m_cj, 0.49 A_c' A_c),  A_c = I + 0.4 G_c / sqrt(D),  m_cj ~ N(m_c, 0.25 I)

    where m_c ~ N(0, I), but m_1 ~ N(m_0, 0.36 I), G_c has entries of N(0, 1), and j is 0 or 1. As a
    pool of which only 0 and 1 are to be learned it has strangers near to and far from them.

    Args:
        classes: number of classes, at least 2.
        features: number of input features, D.
        per_class: examples per class, in the training set and again in the test set.
        seed: random seed of the synthetic data.

    Raises:
        ValueError: if a number is out of range.

    Example:
        >>> dataset = gaussian_classes()
        >>> len(dataset.train), len(dataset.test), dataset.input_shape, dataset.num_classes
        (1650, 1650, (16,), 11)
    """
    check_integer("classes", classes, 2)
    check_integer("features", features, 1)
    check_integer("per_class", per_class, 1)
    check_seed(seed)
    rng = np.random.default_rng(seed)
    means = rng.normal(size=(classes, 1, features))
    means[1] = means[0] + 0.6 * rng.normal(size=features)
    means = means + 0.5 * rng.normal(size=(classes, 2, features))
    shape = np.eye(features) + 0.4 * rng.normal(size=(classes, features, features)) / features**0.5
    y = np.repeat(np.arange(classes, dtype=np.int32), per_class)

    def part():
        noise = 0.7 * rng.normal(size=(classes, per_class, features)) @ shape
        x = means[:, np.arange(per_class) % 2] + noise
        return TreeSource((x.reshape(-1, features), y), y)

    return Dataset(part(), part(), input_shape=(features,), num_classes=classes)
