"""Segmentation from explanations of classes: `python -m experiments.studies.pseudo_labels.run
--workdir DIR`.

Of 1,000 drawn images the class is known, and of a few which pixels are of it. Small networks learn
the classes. Maps of what they go by, averaged, become masks of all images, from which a U-Net
learns before it gets the few true ones. The table says how good these masks are, and has the mean
IoU on test images, beside that of U-Nets that begin at random, or know the classes alone. The rows
of explainers say how well the maps of one network, and their mean over four, cover the objects.
DIR gets table, picture and networks.
"""

import functools
from collections.abc import Sequence

import jax
import jax.numpy as jnp
import numpy as np
from scipy import ndimage
from sklearn.metrics import jaccard_score

from experiments.studies.common import fitting, masks
from jaxdist import explain, tasks
from jaxdist.data import Dataset, TreeSource, scenes
from jaxdist.losses.segmentation import IGNORED
from jaxdist.models import Model, unet
from jaxdist.models.convolution import convolve
from jaxdist.models.layers import max_pool
from jaxdist.training import Point

FEW = 20, 80  # true masks
WIDTH, DOWN = 12, ("down1", "down2", "middle")  # of the U-Net: the layers of its way down
MEMBERS = {"maps of one": 1, "maps of four": 4}
MASKING = explain.smooth_grad(samples=5)
EXPLAINERS = {
    "SmoothGrad": explain.smooth_grad(samples=20),
    "Grad-CAM": explain.grad_cam(),
    "LIME": explain.lime(),
}
ROWS = ("from scratch", "classes", *MEMBERS, *EXPLAINERS)


def main(argv: Sequence[str] | None = None) -> None:
    """Runs the study."""
    told = "What masks are worth that come from explanations of classes."
    read = functools.partial(masks.read, inputs="images", masks={"masks": (0, 1)})
    data = "a folder of images and masks of your own, see the study's README"
    fitting.main("pseudo_labels", told, ROWS, measure, argv, read=read, data=data)


@functools.lru_cache(maxsize=1)
def data_of(trial: fitting.Trial) -> list[tuple[np.ndarray, np.ndarray]]:
    """Images and their masks, for training and testing."""
    if trial.data is None:
        dataset = scenes(seed=trial.seed, **({"train": 80, "test": 16} if trial.smoke else {}))
        parts = [part[np.arange(len(part))] for part in (dataset.train, dataset.test)]
    else:
        parts = [(x, y["masks"]) for x, y in (trial.data.train.tree, trial.data.test.tree)]
        x, _ = parts[0]
        if x.dtype != np.uint8 or len(x) < max(FEW):
            raise ValueError(
                f"--data has {len(x)} images {x.dtype} for training: allowed are uint8, {max(FEW)} "
                f"or more"
            )
    return parts


def described(shape: tuple[int, ...], classes: int) -> Dataset:
    """What tasks know of images; all are normalised alike."""
    blank = TreeSource((np.zeros((1, *shape)), np.zeros(1, int)))
    mean, std = (0.4,) * shape[2], (0.2,) * shape[2]
    return Dataset(blank, blank, shape, classes, mean, std)


@functools.cache
def segmenting(shape: tuple[int, ...], classes: int, background: float = 0.4) -> tasks.Task:
    """A U-Net learns the class of each pixel, those of the background by that weight."""
    model, weights = unet(shape, classes, width=WIDTH), (background, *[1.0] * (classes - 1))
    return tasks.segmentation(model, described(shape, classes), weights=weights, dice=1.0)


@functools.cache
def classifying(shape: tuple[int, ...], classes: int) -> tuple[Model, tasks.Task]:
    """A network learns the class of an image, by the U-Net's way down."""
    whole = unet(shape, classes, width=WIDTH)

    def init(key):
        params, state = whole.init(key)
        head = jnp.zeros((4 * WIDTH, classes))  # for the mean and the maximum of 2 WIDTH channels
        return {name: params[name] for name in DOWN} | {"head": head}, state

    def stages(params, state, x):
        maps = []
        for name in DOWN:
            kernel, bias = params[name]["kernel"], params[name]["bias"]
            h = convolve(max_pool(maps[-1]) if maps else x, kernel, (1, 1), "SAME")
            maps.append(jax.nn.relu(h + bias[None, None, None]))
        return tuple(maps)

    def finish(params, state, h):
        return jnp.concatenate([h.mean((1, 2)), h.max((1, 2))], -1) @ params["head"]

    def apply(params, state, x, train, key=None):
        return finish(params, state, stages(params, state, x)[-1]), state

    model = Model(init, apply, stages=stages, finish=finish)
    return model, tasks.classification(model, described(shape, classes))


@functools.partial(jax.jit, static_argnames=("classes", "explainer"))
def maps_of(
    points: Sequence[Point],
    x: jax.Array,
    labels: jax.Array,
    key: jax.Array,
    classes: int,
    explainer: explain.Explainer,
) -> jax.Array:
    """What the networks go by, on average, `[N, H, W]`."""
    model, _ = classifying(x.shape[1:], classes)
    known = described(x.shape[1:], classes)
    views = [explain.view(model, *point, mean=known.mean, std=known.std) for point in points]
    return explain.consensus(explainer, views, x / jnp.float32(255), labels, key=key)


def masks_of(maps: np.ndarray, labels: np.ndarray) -> np.ndarray:
    """The class of an image where its map is high, 0 where it is low, and -1 between.

    Example:
        >>> maps = np.zeros((1, 3, 9)) + [9, 9, 9, 4, 1, 0, 0, 0, 0]
        >>> masks_of(maps, np.array([7]))[0, 0].tolist()
        [7, 7, 7, 7, -1, 0, 0, 0, 0]
    """
    smooth = ndimage.uniform_filter(maps, (1, 3, 3))
    top = smooth.max((1, 2), keepdims=True)
    high, low = smooth >= 0.3 * top, smooth <= 0.15 * top
    return np.select([high, low], [labels[:, None, None], 0], IGNORED)


def covered(maps: np.ndarray, objects: np.ndarray) -> float:
    """The IoU of maps and objects `[N, H, W]`, at the threshold that is best on the first 20."""
    smooth = np.asarray(explain.unit(ndimage.uniform_filter(maps, (1, 3, 3))))
    iou = lambda at, part: jaccard_score(objects[part].ravel(), smooth[part].ravel() >= at)
    best = max(np.arange(1, 10) / 10, key=lambda at: iou(at, np.s_[: min(FEW)]))
    return iou(best, np.s_[min(FEW) :])


def measure(trial: fitting.Trial, row: str) -> dict[str, float]:
    """How good a U-Net is after few true masks, by what it learned before."""
    (x, y), test = data_of(trial)
    shape, classes = x.shape[1:], 1 + int(y.max())
    areas = np.stack([np.zeros(len(y)), *((y == k).sum((1, 2)) for k in range(1, classes))])
    labels = areas.argmax(0)
    task, found = segmenting(shape, classes), {}
    score = lambda point: fitting.judge(task, point, test)["mean_iou"]

    def member(i: int) -> Point:
        _, learned = classifying(shape, classes)
        return trial.fit(f"member_{i}", learned, (x, labels), steps=400, rate=1e-2, batch_size=32)

    if row in EXPLAINERS:
        few, key = np.s_[: max(FEW)], jax.random.key(trial.seed)
        given, keys = (x[few], labels[few]), enumerate(jax.random.split(key, 4))
        each = [maps_of([member(i)], *given, key, classes, EXPLAINERS[row]) for i, key in keys]
        alone = np.mean([covered(maps, y[few] > 0) for maps in each])
        return {"map of one": alone, "consensus": covered(np.mean(each, 0), y[few] > 0)}

    start, name = None, row.replace(" ", "_")
    if row != "from scratch":
        params, state = task.init(jax.random.key(trial.seed))
        start = Point(params | {layer: member(0).params[layer] for layer in DOWN}, state)
    if row in MEMBERS:
        points = [member(i) for i in range(MEMBERS[row])]
        maps = maps_of(points, x, labels, jax.random.key(trial.seed), classes, MASKING)
        made = masks_of(np.asarray(maps), labels)
        found["IoU of objects"] = jaccard_score((y > 0).ravel(), (made > 0).ravel())
        given = {"steps": 800, "rate": 5e-3, "batch_size": 32, "start": start}
        start = trial.fit(name, segmenting(shape, classes, 0.1), (x, made), **given)
        found["no mask"] = score(start)
    for number in FEW:
        few = trial.rng("few").permutation(len(x))[:number]
        given = {"steps": 400, "rate": 3e-3, "batch_size": 16, "start": start}
        point = trial.fit(f"{name}_{number}", task, (x[few], y[few]), **given)
        found[f"{number} masks"] = score(point)
    return found


if __name__ == "__main__":
    main()
