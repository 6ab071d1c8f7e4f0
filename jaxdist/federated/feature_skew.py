"""Feature skew: the same images, which each client sees in its own way.

Examples are changed when they are read; nothing is copied, and the partition stays as it is.
"""

from collections.abc import Callable, Sequence

import numpy as np

from jaxdist import checks, names
from jaxdist.data import Source
from jaxdist.federated.partition import clients_of

Change = Callable[[np.ndarray, np.ndarray, np.ndarray], np.ndarray]
"""`change(x, client, index)`: the inputs `[B, ...]` of the clients `[B]` at places `[B]`.

uint8 pixels from 0 to 255 are passed as they are. Other inputs are passed as float64, divided by
their scale.
"""


class SkewedFeatures:
    """A source whose inputs are each changed as their client sees them, keeping their type.

    Args:
        source: examples (x, y), where x holds images `[B, H, W, C]`, clips `[B, T, H, W, C]` or
            real-valued features `[B, D]`.
        partition: which examples each client has; those of no client are not changed.
        change: how, as one of `FEATURES`.
        scale: the value of a white pixel, as `Dataset.scale`. None means 255 for integers and 1 for
            real numbers.

    Raises:
        ValueError: if x is none of these, or the partition is none of the source.

    Example:
        >>> from jaxdist import data, federated
        >>> train = data.digits().train
        >>> parts = federated.divide("iid", train, 4, seed=0)
        >>> turned = SkewedFeatures(train, parts, rotation(4, seed=0))
        >>> (own, _), (clean, _) = turned[parts[1]], train[parts[1]]
        >>> bool((own == np.rot90(clean, axes=(1, 2))).all())
        True
    """

    def __init__(
        self,
        source: Source,
        partition: Sequence[np.ndarray],
        change: Change,
        *,
        scale: float | None = None,
    ):
        first = source[np.zeros(1, np.int64)]
        x = first[0] if isinstance(first, tuple) else None
        if not isinstance(x, np.ndarray) or x.dtype.kind not in ("fiu" if x.ndim >= 4 else "f"):
            raise ValueError(
                "source holds no images or real-valued features: feature skew needs examples "
                "(x, y), where x is an image [H, W, C], a clip [T, H, W, C] or an array of floats"
            )
        if scale is None:
            scale = 1.0 if x.dtype.kind == "f" else 255.0
        checks.check_above("scale", scale)
        self._scale = scale
        self.clean = source
        self.client = clients_of(partition, len(source))
        self._change = change
        self._changed(x, self.client[:1], np.zeros(1, np.int64))

    def _changed(self, x: np.ndarray, client: np.ndarray, index: np.ndarray) -> np.ndarray:
        if x.dtype == np.uint8 and self._scale == 255:
            return self._change(x, client, index)
        changed = self._scale * self._change(x.astype(np.float64) / self._scale, client, index)
        if x.dtype.kind == "f":
            return changed
        return np.clip(np.rint(changed), np.iinfo(x.dtype).min, np.iinfo(x.dtype).max)

    def __len__(self) -> int:
        return len(self.clean)

    def __getitem__(self, indices: np.ndarray) -> tuple[np.ndarray, ...]:
        x, *others = self.clean[indices]
        client = self.client[indices]
        has = np.flatnonzero(client >= 0)
        x = np.array(x)
        x[has] = self._changed(x[has], client[has], np.asarray(indices)[has])
        return x, *others

    @property
    def labels(self) -> np.ndarray:
        """The class of each example, `[N]` int32."""
        return self.clean.labels


def rotation(clients: int, seed: int, *, turns: int = 4) -> Change:
    """Client i sees its images turned by (i mod turns) 360 / turns degrees, anticlockwise.

    Args:
        clients: number of clients, N; decides nothing.
        seed: decides nothing.
        turns: 2, or 4 for square images.

    Raises:
        ValueError: if it is another number, and when images are read that are not square.

    Example:
        >>> image = np.arange(4, dtype=np.uint8).reshape(1, 2, 2, 1)
        >>> rotation(2, seed=0)(image, np.array([1]), np.array([0]))[0, ..., 0].tolist()
        [[1, 3], [0, 2]]

    Reference:
        Rotated MNIST as in Ghosh et al. 2020, "An efficient framework for clustered federated
        learning": RECONSTRUCTED.
    """
    checks.check_choice("turns", turns, (2, 4))

    def change(images: np.ndarray, client: np.ndarray, index: np.ndarray) -> np.ndarray:
        if images.ndim < 4:
            raise ValueError(
                f"rotation needs images [H, W, C], but the inputs are {list(images.shape[1:])}; "
                "use the feature skew 'noise' instead"
            )
        if turns == 4 and images.shape[-3] != images.shape[-2]:
            raise ValueError(
                f"images are {list(images.shape[1:])}: allowed with turns=4 are square ones"
            )
        changed = images.copy()
        for turn in range(1, turns):
            own = client % turns == turn
            changed[own] = np.rot90(images[own], turn * 4 // turns, axes=(-3, -2))
        return changed

    return change


def noise(clients: int, seed: int, *, sigma: float = 0.1) -> Change:
    """Client i sees its images with Gaussian noise of deviation sigma (i + 1) / N.

    The deviation refers to pixels in [0, 1], and an image within that range is clipped to it. Other
    images, such as standardised ones, and the features of a table are not clipped; there the
    deviation is in the inputs' own units. An example has the same noise whenever it is read.

    Args:
        clients: number of clients, N.
        seed: decides the noise; 0 or above.
        sigma: deviation at the last client.

    Raises:
        ValueError: if an argument is out of range.

    Example:
        >>> image = np.full((1, 100, 100, 1), 128, np.uint8)
        >>> noisy = noise(10, seed=0)(image, np.array([4]), np.array([0]))
        >>> round(float(noisy.std()) / 255, 3)
        0.05

    Reference:
        Li et al. 2022, "Federated learning on non-IID data silos", noise-based feature imbalance:
        RECONSTRUCTED: noise that grows with the number of the client.
    """
    checks.check_integer("clients", clients, 1)
    checks.check_above("sigma", sigma)
    checks.check_integer("seed", seed, 0)

    def change(images: np.ndarray, client: np.ndarray, index: np.ndarray) -> np.ndarray:
        changed, real = np.empty_like(images), images.dtype.kind == "f"
        white = 1 if real else 255
        for i, (image, of, at) in enumerate(zip(images, client, index, strict=True)):
            rng = np.random.Generator(np.random.Philox(key=[seed, int(at)]))
            noisy = image + white * sigma * (of + 1) / clients * rng.standard_normal(image.shape)
            if image.ndim >= 3 and image.min() >= 0 and image.max() <= white:
                noisy = np.clip(noisy, 0, white)
            changed[i] = noisy if real else np.rint(noisy)
        return changed

    return change


FEATURES: dict[str, Callable[..., Change]] = {"rotation": rotation, "noise": noise}
"""Ways in which clients see images: `factory(clients, seed, **options) -> Change`."""


def apply(
    spec: str,
    source: Source,
    partition: Sequence[np.ndarray],
    seed: int,
    *,
    scale: float | None = None,
) -> SkewedFeatures:
    """The source as the clients of a partition see it.

    Args:
        spec: a name of `FEATURES`, with options as in a call: "noise(sigma=0.2)".
        source: examples (x, y), as for `SkewedFeatures`.
        partition: which examples each client has.
        seed: decides every draw; 0 or above.
        scale: the value of a white pixel, as for `SkewedFeatures`.

    Raises:
        ValueError: if a name or an option is unknown, with the nearest one, or as `SkewedFeatures`.

    Example:
        >>> from jaxdist import data, federated
        >>> train = data.digits().train
        >>> parts = federated.divide("shards", train, 30, seed=0)
        >>> x, y = apply("noise", train, parts, seed=0)[parts[29]]
        >>> x.shape, x.dtype
        ((48, 8, 8, 1), dtype('uint8'))
    """
    calls = names.parse(FEATURES, spec, "feature skew")
    if len(calls) != 1:
        raise ValueError(f"features={spec!r}: allowed is one name, with or without options")
    ((name, options),) = calls
    change = FEATURES[name](len(partition), seed, **options)
    return SkewedFeatures(source, partition, change, scale=scale)
