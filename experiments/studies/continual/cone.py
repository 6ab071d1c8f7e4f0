"""Where the loss is steep around a solution: `python -m experiments.studies.continual.cone`.

The picture behind DCO: gradients of the last steps of a training span few directions, v_1 the first
of them. Three things are looked at, on two digits and a network of 2,880 parameters:

1. f(W + b v_i) rises fastest along the first direction.
2. Its mean over random steps within 50 directions is the lower, the later these are.
3. Further on in the direction of the mean descent, f(W - a g + b v_1) is flatter: a cone opens.

DIR gets `cone.md`, `cone.json` and `cone.png`.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import jax
import jax.numpy as jnp
import numpy as np
from jax.flatten_util import ravel_pytree
from scipy.linalg import eigh

from experiments.studies.continual import frame
from jaxdist import cli, pictures
from jaxdist.cli.arguments import POSITIVE
from jaxdist.data import digits, normalize
from jaxdist.losses import cross_entropy
from jaxdist.models import mlp

RATE, BATCH = 1e-3, 128
DIRECTIONS = (1, 11, 51, 101, 201, 501)
NEEDED = DIRECTIONS[-1]
BLOCK, BLOCKS = 50, 4
ONWARD = (0, 5, 10, 15, 20)  # a
ALONG = np.linspace(-1.25, 1.25, 21)  # b


def main(argv: Sequence[str] | None = None) -> None:
    """Trains, finds the directions, and says which of the three hold."""
    defaults = {"seeds": [0, 1], "steps": 8000, "gradients": 5000, "draws": 1000}
    parser = frame.parser("cone", __doc__, **defaults)
    parser.add_argument("--steps", type=POSITIVE, help="before the gradients are kept")
    parser.add_argument("--gradients", type=POSITIVE, help="that are kept, one a step")
    parser.add_argument("--draws", type=POSITIVE, help="random steps in each block")
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        frame.begin(args, seeds=[0], steps=800, gradients=600, draws=20)
        found = [look(seed, args.steps, args.gradients, args.draws) for seed in args.seeds]
        draw(found[0], args.workdir / "cone.png")
        rows = [
            claim("the loss rises fastest along the first direction", found, "along", 1),
            claim(f"random steps in {BLOCK} directions: less in later ones", found, "blocks"),
            claim("along v_1 it is flatter, the further on", found, "onward"),
        ]
        every = {str(seed): each for seed, each in zip(args.seeds, found, strict=True)}
        frame.report(args, "cone", ("", "holds", "mean rise of the loss"), rows, every)


def look(seed: int, steps: int, gradients: int, draws: int) -> dict[str, Any]:
    """What there is around the solution of one seed."""
    dataset = digits()
    x, y = dataset.train[np.flatnonzero(dataset.train.labels < 2)]
    x, y = normalize(jnp.asarray(x), dataset.mean, dataset.std), jnp.asarray(y)
    model = mlp(dataset.input_shape, 2, widths=(30, 30), bias=False)
    params, _ = model.init(jax.random.key(seed))
    start, unravel = ravel_pytree(params)

    def loss(W, x=x, y=y):
        return cross_entropy(model.apply(unravel(W), {}, x, True)[0], y)

    def step(W, key):
        rows = jax.random.permutation(key, len(x))[:BATCH]
        g = jax.grad(loss)(W, x[rows], y[rows])
        return W - RATE * g, g

    keys = jax.random.split(jax.random.key(seed), steps + gradients)
    W, _ = jax.jit(lambda W, keys: jax.lax.scan(lambda *a: (step(*a)[0], None), W, keys))(
        start, keys[:steps]
    )
    W, G = jax.jit(lambda W, keys: jax.lax.scan(step, W, keys))(W, keys[steps:])
    values, vectors = eigh(np.asarray(G.T @ G), subset_by_index=(len(W) - NEEDED, len(W) - 1))
    V = jnp.asarray(vectors[:, ::-1].T)  # the steepest first
    losses = jax.jit(lambda points: jax.lax.map(loss, points, batch_size=32))
    here, mean = loss(W).item(), G.mean(0)

    def rise(points):
        return np.asarray(losses(points)) - here

    some = V[np.array(DIRECTIONS) - 1]
    ends = rise(W[None] + some), rise(W[None] - some)
    codes = jax.random.normal(jax.random.key(seed), (draws, BLOCK)) * (10 / len(W)) ** 0.5
    blocks = [V[i * BLOCK :][:BLOCK] for i in range(BLOCKS)]
    points = [
        W[None] - a * mean[None] + jnp.asarray(ALONG, W.dtype)[:, None] * V[:1] for a in ONWARD
    ]
    valleys = np.stack([losses(each) for each in points])
    return {
        "loss": here,
        "share": values[::-1][:3] / jnp.square(G).sum().item(),
        "along": np.maximum(*ends),
        "blocks": np.array([rise(W[None] + codes @ block).mean() for block in blocks]),
        "onward": valleys.max(1) - valleys.min(1),
        "valleys": valleys,
    }


def claim(
    text: str, found: Sequence[dict[str, Any]], name: str, first: int | None = None
) -> tuple[str, str, str]:
    """A row of the table: in how many runs the first numbers, or all, are above the later ones."""
    every = np.stack([each[name] for each in found])
    highest = every == np.maximum.accumulate(every[:, ::-1], axis=1)[:, ::-1]
    holds = highest[:, :first].all(1).sum()
    means = ", ".join(f"{value:.2g}" for value in every.mean(0))
    return text, f"{holds} of {len(every)} seeds", means


def draw(found: dict[str, Any], path: Path) -> None:
    """The three, of one seed."""
    with pictures.figure(path, width := pictures.WIDTHS["page"], width / 3) as figure:
        along, blocks, onward = figure.subplots(1, 3)
        along.plot(DIRECTIONS, found["along"], "o-")
        along.set(xlabel="direction i", ylabel="rise of the loss at distance 1", xscale="log")
        along.set_yscale(**pictures.scale(found["along"]))
        blocks.plot(range(1, BLOCKS + 1), found["blocks"], "o-")
        blocks.set(xlabel=f"block of {BLOCK} directions", ylabel="mean rise, random steps")
        for number, (a, valley) in enumerate(zip(ONWARD, found["valleys"], strict=True)):
            onward.plot(ALONG, valley, label=f"a = {a}", **pictures.style(number))
        onward.set(xlabel="b, along the first direction", ylabel="loss")
        onward.legend()


if __name__ == "__main__":
    main()
