"""Fine-tuning with few labels: `python -m experiments.studies.fine_tuning.run --workdir DIR`.

A network learns pairs of classes of `--data` (of digits 0 or 1, 2 or 3, ...) from all training
images. Then it gets a new head and learns the classes themselves from `--labels` images of each: as
it is, and with each regulariser of fine-tuning. The strength of each is the best of `STRENGTHS` on
training images that have no label here, with seeds that are not among those compared. DIR gets a
table, a picture and the accuracies; the same command again goes on with the method that it was at.

`--model reader` is a small language model, which has learned to tell each pixel from those before
it and has seen no label: the kind of network that these regularisers were made for.
"""

import argparse
import functools
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
import optax

from experiments.studies.common import fitting
from experiments.studies.fine_tuning import reader
from jaxdist import cli, continual, files, tasks
from jaxdist.adversarial import objectives
from jaxdist.cli.arguments import DATA, POSITIVE, at_least, images
from jaxdist.config import read_component
from jaxdist.data import ArraySource, Dataset, Source, image_dataset
from jaxdist.models import Model
from jaxdist.reporting import panels
from jaxdist.reporting.seeds import spread
from jaxdist.tasks import Task
from jaxdist.training import Point, metrics, record

STRENGTHS: dict[str, tuple[float, ...]] = {
    "scratch": (0.0,),
    "plain": (0.0,),
    "l2_sp": (0.001, 0.01, 0.1),
    "mixout": (0.1, 0.3, 0.6),
    "smart": (0.3, 1.0, 3.0),
    "lnsr": (0.01, 0.1, 1.0),
    "smart_random": (0.3, 1.0, 3.0),
}
"""Of each method: the weight of its penalty, or the part that mixout exchanges."""
SIGMA = 0.05  # of LNSR's noise on the output of the first layer
EPSILON = 0.1  # within which SMART looks for another answer, in pixels of [0, 1]
TUNING = (1000, 1001)
"""The seeds that strengths are chosen with."""

Fit = Callable[[Any, Any, jax.Array, jax.Array], tuple[Any, Any]]


class Found(NamedTuple):
    """What became of a method: its strength, and accuracies, one for each seed."""

    strength: float
    test: list[float]
    moved: list[float]


def main(argv: Sequence[str] | None = None) -> None:
    """Trains all, and writes the table and the picture."""
    parser = cli.Parser(
        prog="python -m experiments.studies.fine_tuning.run",
        description="Test accuracy after fine-tuning with few labels, by regulariser.",
    )
    parser.add_argument("--workdir", required=True, type=cli.path, help="folder for the results")
    parser.add_argument("--data", default="digits", help=DATA)
    parser.add_argument("--model", default="cnn", help="'resnet20(width=8)', of images; or reader")
    parser.add_argument("--seeds", type=int, nargs="+", default=[0], help="labels and a head each")
    parser.add_argument("--labels", type=POSITIVE, default=3, help="images of a class")
    parser.add_argument("--steps", type=POSITIVE, default=100, help="of Adam")
    parser.add_argument("--learning_rate", type=at_least(float, 0, above=True), default=1e-3)
    parser.add_argument("--smoke", action="store_true", help="3 steps")
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        cli.check_seeds([*args.seeds, *TUNING])
        cli.start(1)
        found = compare(args)
        files.write_atomically(args.workdir / "fine_tuning.md", text := table(found))
        draw(found, args.workdir / "fine_tuning.png")
        print(f"\n{text}")


def compare(args: argparse.Namespace) -> dict[str, Found]:
    """Learns the classes by each method that the folder has no numbers of."""
    steps, rate = 3 if args.smoke else args.steps, args.learning_rate
    new = images(args.data)
    model, learned = pretrained(args, new)
    task = tasks.classification(model, new)

    def fitted(fit: Fit, method: str, seed: int) -> tuple[Any, Any]:
        """The model that a method makes of the seed's labels and head."""
        head, key = jax.random.split(jax.random.key(seed))
        params, state = model.init(head)
        if method != "scratch":
            params, state = {**learned[0], "head": params["head"]}, learned[1]
        few = labelled(new.train.labels, args.labels, seed)
        return fit(params, state, np.tile(few, (steps, 1)), key)

    def validated(fit: Fit, method: str, seed: int) -> float:
        few = labelled(new.train.labels, args.labels, seed)
        rest = np.setdiff1d(np.arange(len(new.train)), few)
        return accuracy(task, fitted(fit, method, seed), new.train[rest])

    file = args.workdir / "fine_tuning.json"
    found = {name: Found(**each) for name, each in (record.read_json(file) or {}).items()}
    for method, strengths in STRENGTHS.items():
        if method in found:
            continue
        fits = {s: make_fit(method, s, model, new, steps, rate) for s in strengths}
        tried = {s: np.mean([validated(fit, method, n) for n in TUNING]) for s, fit in fits.items()}
        best = max(tried, key=tried.__getitem__)
        models = [fitted(fits[best], method, seed) for seed in args.seeds]
        test = new.test[np.arange(len(new.test))]
        tested = [[accuracy(task, each, test, moved) for each in models] for moved in (0, 1)]
        found[method] = Found(best, *tested)
        metrics.write_json(file, {name: each._asdict() for name, each in found.items()})
        shown = ", ".join(f"{strength:g}: {each:.2%}" for strength, each in tried.items())
        print(f"{method:8} {spread(tested[0], 100, ' %')} (validation: {shown})", flush=True)
    return found


def pretrained(args: argparse.Namespace, dataset: Dataset) -> tuple[Model, Point]:
    """The network that is to learn the classes, and what it has learned before."""
    if args.model == "reader":
        model, task = reader.classifier(dataset), reader.pretraining(dataset)
        given = {"steps": 1200, "rate": 3e-3, "batch_size": 32}
    else:
        make, pairs = read_component(f"model={args.model}")[1], paired(dataset)
        model, before = (make(each.input_shape, each.num_classes) for each in (dataset, pairs))
        dataset, task = pairs, tasks.classification(before, pairs)
        given = {"steps": 500, "rate": 1e-3}
    names = ("data", "model", "seeds", "labels", "steps", "learning_rate", "smoke")
    fitting.claim(args.workdir, {name: getattr(args, name) for name in names})
    trial = fitting.Trial(0, args.workdir, args.smoke)
    examples = dataset.train[np.arange(len(dataset.train))]
    return model, trial.fit("pretrained", task, examples, **given)


def paired(dataset: Dataset) -> Dataset:
    """The same images, in classes of two each."""

    def of(source: Source) -> ArraySource:
        images, labels = source[np.arange(len(source))]
        return ArraySource(images, labels // 2)

    classes = (dataset.num_classes + 1) // 2
    return image_dataset(of(dataset.train), of(dataset.test), classes)


def labelled(labels: np.ndarray, number: int, seed: int) -> np.ndarray:
    """The examples that have a label: so many of each class, at random."""
    rng = np.random.default_rng(seed)
    of = lambda c: rng.choice(np.flatnonzero(labels == c), number, replace=False)
    return np.concatenate([of(c) for c in range(labels.max() + 1)])


def make_fit(
    method: str, strength: float, model: Model, dataset: Dataset, steps: int, learning_rate: float
) -> Fit:
    """Compiles `fit(params, state, indices, key) -> (params, state)`.

    Args:
        method: one of `STRENGTHS`.
        strength: of its regulariser.
        model: the network.
        dataset: of whose training images `indices [steps, B]` are the batches.
        steps: of Adam.
        learning_rate: of its cosine.
    """
    task = tasks.classification(model, dataset)
    tx = optax.adam(optax.cosine_decay_schedule(learning_rate, steps))
    at = lambda params, start, key: params
    if method == "l2_sp":
        tx = optax.chain(continual.add_penalty(continual.l2_sp(), strength=strength), tx)
    elif method == "mixout":
        at = functools.partial(continual.mixout, rate=strength)
    elif method == "smart":
        task = objectives.trades(task, beta=strength, symmetric=True, epsilon=EPSILON, steps=1)
    elif method == "smart_random":
        task = shaken(task, strength)
    elif method == "lnsr":
        task = tasks.lnsr(model, dataset, sigma=SIGMA, coef=strength)
    x, y = dataset.train[np.arange(len(dataset.train))]

    @jax.jit
    def fit(start, state, indices, key):
        def step(carry, now):
            (params, state, opt_state), (i, key) = carry, now
            batch, (of_mix, of_task) = (jnp.asarray(x)[i], jnp.asarray(y)[i]), jax.random.split(key)
            loss = lambda params: task.loss(at(params, start, of_mix), state, batch, of_task)
            (_, (state, _)), grads = jax.value_and_grad(loss, has_aux=True)(params)
            updates, opt_state = tx.update(grads, opt_state, params)
            return (optax.apply_updates(params, updates), state, opt_state), None

        begin = start, state, tx.init(start)
        (params, state, _), _ = jax.lax.scan(step, begin, (indices, jax.random.split(key, steps)))
        return params, state

    return fit


def shaken(task: Task, strength: float) -> Task:
    """The penalty of SMART for a change as large in a random direction, which LNSR's noise has."""

    def loss(params, state, batch, key):
        (x, y), (key, of_signs) = batch, jax.random.split(key)
        moved = jnp.clip(x + 255 * EPSILON * jax.random.rademacher(of_signs, x.shape), 0, 255)
        p, q = (jax.nn.log_softmax(task.forward(params, state, (a, y), key)[0]) for a in (x, moved))
        value, rest = task.loss(params, state, batch, key)
        return value + strength * ((jnp.exp(p) - jnp.exp(q)) * (p - q)).sum(-1).mean(), rest

    return task._replace(loss=loss)


def accuracy(task: Task, point: tuple[Any, Any], batch: Any, moved: int = 0) -> float:
    """The accuracy on images that are moved to the right by so many pixels."""
    x, y = batch
    x = np.pad(x, [(0, 0), (0, 0), (moved, 0), (0, 0)])[:, :, : x.shape[2]]
    return fitting.judge(task, point, (x, y))["accuracy"]


def table(found: Mapping[str, Found]) -> str:
    """The accuracies in percent, mean +- deviation over the seeds, as Markdown.

    Each seed has its labels and its head with all methods, so the gains are differences of pairs.
    """
    head = ("method", "strength", "test", "over `plain`", "worst seed", "moved by a pixel")
    lines = [f"| {' | '.join(head)} |", "|---" * len(head) + "|"]
    for method, (strength, test, moved) in found.items():
        gains = np.subtract(test, found["plain"].test)
        shown = [spread(each, 100, " %") for each in (test, gains, [min(test)], moved)]
        lines.append(
            f"| `{method}` | {f'{strength:g}' if strength else ''} | {' | '.join(shown)} |"
        )
    return "\n".join([*lines, ""])


def draw(found: Mapping[str, Found], path: Any) -> None:
    """A point for the accuracies of each seed, and their means."""
    percent = lambda of: {"as they are": 100 * np.array(of.test), "moved": 100 * np.array(of.moved)}
    panels.dots({name: percent(of) for name, of in found.items()}, path, "test accuracy (%)")


if __name__ == "__main__":
    main()
