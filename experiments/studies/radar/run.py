"""Radar cubes that are searched, then segmented: `python -m experiments.studies.radar.run
--workdir DIR`.

A small network finds the middles of objects, and two more see 16 x 16 bins around each of them,
with a summary of the axis that their view lacks: they say which bins are of which class, seen from
above (range and angle), and over range and Doppler. The others are U-Nets that see whole cubes,
the mean over that axis, or the same summary.
The table has the mean IoU of both views and what an answer costs, also without 40 % of the weights.
DIR gets table, picture and networks.
"""

import functools
from collections.abc import Callable, Sequence
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
from sklearn.metrics import jaccard_score

from experiments.studies.common import fitting, masks
from experiments.studies.radar.data import draw
from experiments.studies.radar.windows import cut, heat, middles, peaks, put
from jaxdist import tasks
from jaxdist.data import Dataset, TreeSource
from jaxdist.losses import heatmap_focal
from jaxdist.losses.segmentation import IGNORED
from jaxdist.models import unet
from jaxdist.pruning import magnitude_masks
from jaxdist.training import Point

VIEWS = {"ra": (0, 1), "rd": (0, 2)}  # the axes of a cube that each has
IN_WINDOWS = {"ra": 2, "rd": 1}  # how many of them end where a window does
OBJECTS = 4  # that are looked at
SEARCHED, WHOLE, PRUNED = "found, then segmented", "U-Net", ", pruned"
MEANS, NARROW = "U-Net of mean views", "narrow U-Net of summaries"
ROWS = (SEARCHED, SEARCHED + PRUNED, WHOLE, WHOLE + PRUNED, MEANS, NARROW)
WIDTHS = {SEARCHED: 8, WHOLE: 16, NARROW: 8, MEANS: 16}

Cubes = tuple[np.ndarray, dict[str, np.ndarray]]
"""Cubes `[N, R, A, D]`, and the classes of both views."""
Fit = Callable[..., Point]
Segment = Callable[[Sequence[Point], jax.Array], dict[str, jax.Array]]
"""The classes of a cube `[R, A, D]`, by view."""


def main(argv: Sequence[str] | None = None) -> None:
    """Runs the study."""
    told = "Whether radar is segmented better, or for less, where objects were found before."
    read = functools.partial(masks.read, inputs="cubes", masks=VIEWS)
    data = "a folder of cubes of your own, see the study's README"
    fitting.main("radar", told, ROWS, measure, argv, read=read, data=data)


@functools.lru_cache(maxsize=1)
def data_of(trial: fitting.Trial) -> list[Cubes]:
    """Cubes for training and testing, in which most noise is 0, and their classes."""
    if trial.data is None:
        rng = trial.rng("cubes")
        parts = [draw(n, rng) for n in ((16, 8) if trial.smoke else (400, 100))]
    else:
        parts = [part.tree for part in (trial.data.train, trial.data.test)]
    mean, deviation = parts[0][0].mean(), parts[0][0].std()
    above = lambda x: np.maximum((x - mean) / deviation - 1.5, 0).astype(np.float32)
    return [(above(x), y) for x, y in parts]


def seen(cubes: jax.Array, view: str, way: str) -> jax.Array:
    """Cubes `[B, R, A, D]` as images, whose channels are made of the axis that a view lacks.

    A summary is the mean, the peak and the part above the noise: it says how far an echo is spread,
    which tells its class, and not where, which does not.
    """
    x = cubes if view == "ra" else cubes.swapaxes(2, 3)
    if way == WHOLE:
        return x
    if way == MEANS:
        return x.mean(-1, keepdims=True)
    return jnp.stack([4 * x.mean(-1), x.max(-1), 4 * (x > 0).mean(-1)], -1)  # of like sizes


@functools.cache
def segmenting(shape: tuple[int, ...], classes: int, width: int) -> tasks.Task:
    """A U-Net learns the class of each bin; at first it says "nothing", as is right for most.

    From random answers it gets there by switching off the units that see objects, for good.
    """
    blank = TreeSource((np.zeros((1, *shape)), np.zeros((1, *shape[:2]), int)))
    model, dataset = unet(shape, classes, width=width), Dataset(blank, blank, shape, classes)
    weights = (0.4, *[1.0] * (classes - 1))

    def init(key):
        params, state = model.init(key)
        kernel, bias = params["head"]["kernel"], params["head"]["bias"]
        return params | {"head": {"kernel": 0.1 * kernel, "bias": bias.at[0].set(4.0)}}, state

    return tasks.segmentation(model._replace(init=init), dataset, weights=weights, dice=1.0)


@functools.cache
def finding(shape: tuple[int, ...]) -> tasks.Task:
    """A U-Net learns where middles are, and predicts their log odds, `[B, R, A]`."""
    task = segmenting(shape, 2, WIDTHS[SEARCHED])

    def predict(params, state, batch):
        z = task.predict(params, state, batch)
        return z[..., 1] - z[..., 0]

    def loss(params, state, batch, key):
        return heatmap_focal(predict(params, state, batch), batch[1]), (state, {})

    return task._replace(predict=predict, loss=loss)


def measure(trial: fitting.Trial, row: str) -> dict[str, float]:
    """How well one way segments cubes, and what it costs."""
    train, test = data_of(trial)
    way = row.removesuffix(PRUNED)

    def fit(name: str, task: tasks.Task, examples: Any, steps: int, batch_size: int) -> Point:
        point = trial.fit(name, task, examples, steps=steps, rate=5e-3, batch_size=batch_size)
        if row == way:
            return point
        inner = lambda path, leaf: leaf.ndim > 1 and "head" not in path
        kept = magnitude_masks(point.params, 0.4, include=inner)
        program = lambda *given: functools.partial(fitting.program_of(task, *given), masks=kept)
        given = {"steps": steps // 4, "rate": 1e-3, "batch_size": batch_size, "start": point}
        return trial.fit(f"{name}_pruned", task, examples, **given, program=program)

    classes = 1 + int(max(y.max() for y in train[1].values()))
    if way == SEARCHED:
        points, segment = searched(train, classes, fit, trial.rng("windows"))
    else:
        points, segment = whole(train, classes, fit, way)
    cubes, true = test
    found = jax.jit(jax.vmap(segment, (None, 0)))(points, cubes)
    scores = {}
    for view, title in (("ra", "range-angle"), ("rd", "range-Doppler")):
        pair = (y[true[view] != IGNORED] for y in (true[view], np.asarray(found[view])))
        scores[title] = jaccard_score(*pair, average="macro")
    one = jax.jit(segment).lower(points, cubes[0])
    weights = [leaf for point in points for leaf in jax.tree.leaves(point.params)]
    return scores | {
        "million operations": one.cost_analysis()["flops"] / 1e6,
        "thousand weights": sum(map(np.count_nonzero, weights)) / 1e3,
    }


def whole(train: Cubes, classes: int, fit: Fit, way: str) -> tuple[list[Point], Segment]:
    """A U-Net for each view, which sees all bins."""
    task = lambda x: segmenting(x.shape[1:], classes, WIDTHS[way])
    see, name = functools.partial(seen, way=way), way.replace(" ", "_")
    cubes, classes_of = train
    points = []
    for view, y in classes_of.items():
        x = see(cubes, view)
        points.append(fit(f"{name}_{view}", task(x), (x, y), steps=300, batch_size=8))

    def segment(points, cube):
        found = {}
        for point, view in zip(points, VIEWS, strict=True):
            x = see(cube[None], view)
            found[view] = task(x).predict(*point, (x,))[0].argmax(-1)
        return found

    return points, segment


def searched(
    train: Cubes, classes: int, fit: Fit, rng: np.random.Generator
) -> tuple[list[Point], Segment]:
    """A U-Net that finds middles, and one for each view, which sees the windows around them."""
    task = lambda x: segmenting(x.shape[1:], classes, WIDTHS[SEARCHED])
    cubes, classes_of = train
    size = cubes.shape[1:3]
    places = [middles(y) for y in classes_of["ra"]]
    heats = np.stack([heat(each, size) for each in places]).astype(np.float32)
    above = seen(cubes, "ra", SEARCHED)
    points = [fit("middles", finding(above.shape[1:]), (above, heats), steps=300, batch_size=8)]
    # What is found is not quite the middle, and at times no object at all.
    near = [(i, at + rng.integers(-2, 3, 2)) for i, of in enumerate(places) for at in (*of, *of)]
    near += [(i, rng.integers(size)) for i in range(len(cubes))]
    windows = np.stack([cut(cubes[i], at) for i, at in near])
    for view, ends in IN_WINDOWS.items():
        y = np.stack([cut(classes_of[view][i], at[:ends], fill=IGNORED) for i, at in near])
        x = seen(windows, view, SEARCHED)
        points.append(fit(f"windows_{view}", task(x), (x, y), steps=750, batch_size=16))

    def segment(points, cube):
        finder, *others = points
        [odds] = finding(above.shape[1:]).predict(*finder, (seen(cube[None], "ra", SEARCHED),))
        at, there = peaks(odds, OBJECTS)
        windows = jax.vmap(cut, (None, 0))(cube, at)
        found = {}
        for point, (view, ends) in zip(others, IN_WINDOWS.items(), strict=True):
            x = seen(windows, view, SEARCHED)
            p = jax.nn.softmax(task(x).predict(*point, (x,)))[..., 1:]
            shape = *(cube.shape[axis] for axis in VIEWS[view]), classes - 1
            p = jnp.where(there[:, None, None, None], p, 0)
            p = jnp.stack([put(*each, shape) for each in zip(p, at[:, :ends], strict=True)]).max(0)
            found[view] = jnp.where(p.max(-1) > 0.5, 1 + p.argmax(-1), 0)
        return found

    return points, segment


if __name__ == "__main__":
    main()
