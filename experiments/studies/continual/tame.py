"""Tasks that nobody announces, after TAME: `python -m experiments.studies.continual.tame`.

Five pairs of digits come one after the other, the second pair twice, and a network sees batches
alone. `LossShiftDetector` says when its loss jumps: then the first other expert whose loss is what
it was on its own task takes over, or a new one begins. Each expert keeps some of its examples. From
these a selector learns in the end which one an image is for; then all networks are pruned.

DIR gets `tame.md`, `tame.json` and `tame.png`: with and without the detector's warm-up, how often
and how late a new task is noticed, how many experts there are, their accuracy when they are told
the task and when the selector chooses, and the same when they are pruned.
"""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
import optax
from jax import lax

from experiments.studies.continual import frame
from experiments.studies.continual.selector import BATCH, loss, make_end
from jaxdist import cli, pictures
from jaxdist.checks import check_integer
from jaxdist.cli.arguments import POSITIVE, images
from jaxdist.continual import LossShiftDetector, Stream, buffers, split
from jaxdist.data import normalize
from jaxdist.models import Model, mlp
from jaxdist.reporting.seeds import spread

VISITS = (0, 1, 2, 1, 3, 4)
EXPERTS = 8  # for how many there is room
KEPT = 100  # examples of each
OPTIMIZER = optax.chain(optax.add_decayed_weights(5e-4), optax.sgd(0.1, momentum=0.9))
FOLLOWED = "new tasks noticed", "after batches, at most", "false alarms", "experts"
ENDED = (
    "right (%), told the task",
    "right (%), the selector chooses",
    "right (%), told the task, pruned",
    "right (%), the selector chooses, pruned",
    "parameters, pruned",
)


class Followed(NamedTuple):
    """What became of N batches with S seeds.

    Attributes:
        expert: which learned from each batch, `[S, N]`.
        losses: its loss before that, `[S, N]`.
        params: of all experts, a tree of `[S, E, ...]`.
        kept: their examples, the same.
    """

    expert: np.ndarray
    losses: np.ndarray
    params: Any = None
    kept: Any = None


def main(argv: Sequence[str] | None = None) -> None:
    """Follows the stream with both detectors, and writes the table and the picture."""
    parser = frame.parser("tame", __doc__, seeds=[*range(5)], epochs=20, window=35)
    parser.add_argument("--epochs", type=POSITIVE, help="of each visit")
    parser.add_argument("--window", type=POSITIVE, help="of the detector")
    parser.add_argument("--data", default="digits", help="\"idx(path='FOLDER')\", of ten classes")
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        frame.begin(args, seeds=[0, 1])
        dataset = images(args.data)
        if dataset.num_classes != 10:
            raise ValueError(f"--data has {dataset.num_classes} classes: allowed are 10")
        stream = split(dataset, tasks=5, scenario="domain")
        steps = args.epochs * (int(stream.sizes.min()) // BATCH)
        check_integer("--window", args.window, 1, steps, ", the batches of a visit")
        model, chooser = (mlp(stream.x.shape[2:], n, widths=(100, 100)) for n in (2, EXPERTS))
        real = np.arange(stream.test_y.shape[1]) < stream.test_sizes[:, None]
        tests = (
            normalize(stream.test_x, stream.mean, stream.std, stream.scale),
            np.where(real, stream.test_y, -1),
        )
        end, found, every, columns = make_end(model, chooser, *tests), {}, {}, []
        for warmup in (10, 0):
            name = f"warm-up {warmup}"
            detector = LossShiftDetector(classes=2, window=args.window, warmup=warmup)
            of = found[name] = follow(model, detector, stream, args.seeds, steps)
            scores = dict(zip(ENDED, ended(of, end, args.seeds).T, strict=True))
            every[name] = {"began": began(of.expert)} | scores
            columns.append((*summary(of, steps), *map(spread, scores.values())))
        draw(found, steps, args.workdir / "tame.png")
        rows = [*zip((*FOLLOWED, *ENDED), *columns, strict=True)]
        frame.report(args, "tame", ("", *found), rows, every)


def follow(
    model: Model, detector: LossShiftDetector, stream: Stream, seeds: Sequence[int], steps: int
) -> Followed:
    """Trains the experts of each seed on the visits, of so many batches each."""
    tasks = np.repeat(VISITS, steps)
    rows = np.stack([batches(stream.sizes, steps, seed) for seed in seeds])
    x, y = normalize(stream.x, stream.mean, stream.std, stream.scale), jnp.asarray(stream.y)

    def step(carry, now):
        experts, active, used = carry
        task, rows, key = now
        batch = x[task, rows], y[task, rows]
        losses = jax.vmap(lambda params: loss(model, params, *batch))(experts[0])
        fits = jax.vmap(detector.fits)(experts[2], losses) & (jnp.arange(EXPERTS) < used)
        fired = detector.fired(jax.tree.map(lambda a: a[active], experts[2]), losses[active])
        other = jnp.where(fits.any(), fits.argmax(), jnp.minimum(used, EXPERTS - 1))
        active = jnp.where(fired, other, active)
        params, opt_state, state, kept = jax.tree.map(lambda a: a[active], experts)
        grads = jax.grad(lambda params: loss(model, params, *batch))(params)
        updates, opt_state = OPTIMIZER.update(grads, opt_state, params)
        params, state = optax.apply_updates(params, updates), detector.accept(state, losses[active])
        new = params, opt_state, state, buffers.add(kept, batch, key)
        experts = jax.tree.map(lambda old, new: old.at[active].set(new), experts, new)
        return (experts, active, jnp.maximum(used, active + 1)), (active, losses[active])

    def begin(key):
        params, _ = model.init(key)
        kept = buffers.empty(KEPT, (x[0, 0], y[0, 0]))
        return params, OPTIMIZER.init(params), detector.init(), kept

    def one(key, rows):
        experts = jax.vmap(begin)(jax.random.split(key, EXPERTS))
        now = jnp.asarray(tasks), rows, jax.random.split(jax.random.fold_in(key, 0), len(tasks))
        start = experts, jnp.int32(0), jnp.int32(1)
        ((params, *_, kept), *_), (active, losses) = lax.scan(step, start, now)
        return active, losses, params, kept

    keys = jax.vmap(jax.random.key)(jnp.array(seeds))
    expert, losses, *left = jax.jit(jax.vmap(one))(keys, rows)
    return Followed(np.asarray(expert), np.asarray(losses), *left)


def ended(found: Followed, end: Callable[..., Any], seeds: Sequence[int]) -> np.ndarray:
    """What `selector.make_end` says of each seed: four accuracies in %, and a size, `[S, 5]`."""
    rows = []
    for i, seed in enumerate(seeds):
        last = found.expert[i].reshape(len(VISITS), -1)[:, -1].tolist()
        experts, kept = jax.tree.map(lambda a, i=i: a[i], (found.params, found.kept))
        right, left = end(experts, kept, [*zip(VISITS, last, strict=True)], jax.random.key(seed))
        rows.append([*(100 * right), left])
    return np.array(rows)


def batches(sizes: np.ndarray, steps: int, seed: int) -> np.ndarray:
    """The examples of each batch, `[N, BATCH]`: visits are made of epochs."""
    rng, visits = np.random.default_rng(seed), []
    for task in VISITS:
        whole = sizes[task] // BATCH * BATCH
        epochs = [rng.permutation(sizes[task])[:whole] for _ in range(-(-steps * BATCH // whole))]
        visits.append(np.concatenate(epochs)[: steps * BATCH])
    return np.concatenate(visits).reshape(-1, BATCH)


def began(expert: np.ndarray) -> list[list[tuple[int, int]]]:
    """For each seed the steps at which another expert took over, and which."""
    return [
        [(int(t), int(each[t])) for t in [0, *(np.flatnonzero(np.diff(each)) + 1)]]
        for each in expert
    ]


def summary(found: Followed, steps: int) -> tuple[str, ...]:
    """The first cells of a column, of all runs."""
    visits = found.expert.reshape(len(found.expert), len(VISITS), steps)
    moved = visits[:, 1:] != visits[:, :-1, -1:]  # since the task before
    noticed, delays = moved.any(-1), moved.argmax(-1)
    changes = (np.diff(found.expert) != 0).sum() + (found.expert[:, 0] != 0).sum()
    return (
        f"{noticed.sum()} of {noticed.size}",
        f"{delays[noticed].max(initial=0)}",
        f"{changes - noticed.sum()}",
        spread(found.expert.max(1) + 1),
    )


def draw(found: dict[str, Followed], steps: int, path: Path) -> None:
    """The loss of each batch in the first run, in its expert's colour; lines are new tasks."""
    with pictures.figure(path, width := pictures.WIDTHS["page"], 0.5 * width) as figure:
        panels = figure.subplots(len(found), 1, sharex=True, sharey=True)
        for axes, (name, of) in zip(panels, found.items(), strict=True):
            for expert in range(EXPERTS):
                at = np.flatnonzero(of.expert[0] == expert)
                color = pictures.style(expert)["color"]
                axes.plot(at, of.losses[0, at], ".", color=color, ms=2)
            for boundary in range(steps, len(VISITS) * steps, steps):
                axes.axvline(boundary, color="gray", lw=0.5)
            axes.set(title=name, ylabel="loss before the step")
        panels[-1].set(xlabel="batch")


if __name__ == "__main__":
    main()
