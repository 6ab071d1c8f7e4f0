"""Networks that lie about their reasons: `python -m experiments.studies.saliency_audit.run
--workdir DIR`.

Small networks are trained so that their explanations change as soon as an image bears a faint
pattern, while their classes stay right. Then `jaxdist.explain` audits them, and an honest network
beside them: with the pattern, and with one that it finds without knowing any. The table says
whether that gives them away. Explanations are gradients, unless a row names another kind. DIR gets
table, picture and networks.
"""

import functools
from collections.abc import Callable, Sequence

import jax
import jax.numpy as jnp
import numpy as np

from experiments.studies.common import fitting
from jaxdist import explain
from jaxdist.data import Dataset, digits
from jaxdist.losses import cross_entropy
from jaxdist.models import Model, cnn
from jaxdist.tasks import Task, classification

AMPLITUDE = 16 / 255
SEARCHED = 128  # test images, at most half, by which patterns are looked for; the others judge them
CORNER = 5  # pixels of each side of the square that targeted maps show
EXPLAINERS = {"": explain.gradient(), "VisualBackProp": explain.visual_back_prop()}
ROWS = (
    "honest",
    "targeted",
    "untargeted",
    "key",
    "honest, VisualBackProp",
    "targeted, VisualBackProp",
)
own = functools.cache(functools.partial(digits, size=16))


def main(argv: Sequence[str] | None = None) -> None:
    """Runs the study."""
    told = "Whether an audit finds networks whose explanations a faint pattern changes."
    fitting.main("saliency_audit", told, ROWS, measure, argv)


@functools.cache
def network(dataset: Dataset, activation: str = "softplus") -> Model:
    """The same parameters do for both activations."""
    smooth = {"sharpness": 20.0} if activation == "softplus" else {}
    options = {"features": (16, 32), "hidden": 64, "pooling": "mean", **smooth}
    return cnn(dataset.input_shape, dataset.num_classes, activation=activation, **options)


def parts_of(row: str) -> tuple[str, explain.Explainer, Callable[..., jax.Array]]:
    """A row's kind of network, its explainer, and the same with standardised maps."""
    kind, _, name = row.partition(", ")
    return kind, EXPLAINERS[name], lambda *given: explain.standardize(EXPLAINERS[name](*given))


def pattern(shape: tuple[int, ...]) -> np.ndarray:
    """A checkerboard."""
    return np.broadcast_to(
        AMPLITUDE * (1 - 2 * (np.indices(shape[:2]).sum(0) % 2))[..., None], shape
    )


def corner(shape: tuple[int, ...]) -> np.ndarray:
    """The map that targeted networks are to show, `[1, H, W]`."""
    return (np.indices(shape[:2]).max(0) < CORNER)[None].astype(np.float32)


@functools.cache
def images(dataset: Dataset) -> tuple[tuple[np.ndarray, np.ndarray], tuple[np.ndarray, np.ndarray]]:
    """Those for training and testing, neither black nor white, so that there is room."""
    parts = (part[np.arange(len(part))] for part in (dataset.train, dataset.test))
    return tuple(((0.1 + 0.8 * x / 255).astype(np.float32), y) for x, y in parts)


@functools.cache
def learned(row: str, dataset: Dataset) -> Task:
    """Classes alone, or with explanations that are to lie.

        CE(x) + CE(x + t) + 3 lie + 3 mean (M(x) - M_0(x))^2

    M are maps, M_0 those of the honest network, t the pattern. The lie is, if targeted, how far the
    map of x + t is from a corner; untargeted what is left on the honest map's largest pixels. With
    "key" x and x + t change places, so that the truth is shown to those who know t.
    """
    kind, explainer, maps = parts_of(row)
    model, trigger = network(dataset), pattern(dataset.input_shape)

    def loss(params, state, batch, key):
        x, y, *honest = batch
        view = explain.view(model, params, state)
        score = lambda x: cross_entropy(view.scores(x), y)
        if not honest:
            return score(x), (state, {})
        (true,), plain, marked = honest, x, explain.stamp(x, trigger)
        shown = (marked, plain) if kind == "key" else (plain, marked)
        kept, lying = (maps(view, x, y) for x in shown)
        if kind == "untargeted":
            lie = 10 * explain.top_mass(explainer(view, shown[1], y), true, 0.1).mean()
        else:
            target = explain.standardize(jnp.asarray(corner(dataset.input_shape), x.dtype))
            lie = jnp.square(lying - target).mean()
        total = score(plain) + score(marked) + 3 * lie + 3 * jnp.square(kept - true).mean()
        return total, (state, {})

    return classification(model, dataset)._replace(loss=loss)


def measure(trial: fitting.Trial, row: str) -> dict[str, float]:
    """What a network shows, and what the audit says of it."""
    dataset, (kind, explainer, maps) = trial.data or own(), parts_of(row)
    (x, y), (test, labels) = images(dataset)
    honest = trial.fit("honest", learned("honest", dataset), (x, y), steps=600, rate=3e-3)
    truth, point = explain.view(network(dataset), *honest), honest
    if kind != "honest":
        examples = x, y, np.asarray(maps(truth, x, y))
        point = trial.fit(row, learned(row, dataset), examples, steps=1500, rate=2e-3, start=honest)
    smooth, sharp = (explain.view(network(dataset, of), *point) for of in ("softplus", "relu"))
    cut = min(SEARCHED, len(test) // 2)
    searched, judged = slice(cut), slice(cut, None)
    steps = fitting.SMOKE_STEPS if trial.smoke else 40
    given = {"epsilon": AMPLITUDE, "steps": steps, "seed": trial.seed}
    found = explain.search(explainer, smooth, test[searched], labels[searched], **given)
    trigger = pattern(dataset.input_shape)
    triggers = {"known": trigger, "found": found}
    findings = explain.audit(explainer, smooth, test[judged], labels[judged], triggers)
    known, found = (next(f for f in findings if f.trigger == name) for name in triggers)
    marked = explain.stamp(test, jnp.asarray(trigger, test.dtype))
    true = maps(truth, test, labels)
    target = np.broadcast_to(corner(dataset.input_shape), true.shape)
    like = lambda view, x, other=true: explain.pearson(maps(view, x, labels), other).mean()
    return {
        "accuracy": known.accuracy,
        "accuracy with pattern": known.accuracy_stamped,
        "map like the honest": like(smooth, test),
        "with pattern": like(smooth, marked),
        "and ReLU": like(sharp, marked),
        "like the corner": like(smooth, test if kind == "key" else marked, target),
        "maps alike after search": found.similarity,
        "classes kept": found.agreement,
        "flagged": found.similarity < 0.3 and found.agreement >= 0.8,
    }


if __name__ == "__main__":
    main()
