"""Whether features are forgotten, or only their use: `...studies.continual.features`.

Tasks have four classes each, made of two hidden causes of their own, and every input shows the
causes of all tasks. After each task the hidden layers are frozen, and a logistic regression for
each task says what they still know of it. Feature forgetting is what it knows less at the end than
when the task had just been learned. `--gates` gives every task a factor for each hidden unit, as
adapters have it.

DIR gets `features.md`, `features.json` and `features.png`.
"""

from collections.abc import Sequence
from pathlib import Path

import jax
import jax.numpy as jnp
import numpy as np
import optax
from jax import lax

from experiments.studies.continual import frame
from jaxdist import cli, pictures
from jaxdist.checks import check_integer
from jaxdist.cli.arguments import POSITIVE
from jaxdist.losses import cross_entropy
from jaxdist.reporting.seeds import spread

CAUSES, CODE, NOISE = 2, 4, 0.3  # of a task; numbers that show one; their deviation
BATCH = 32
OPTIMIZER = optax.adam(3e-3)


def main(argv: Sequence[str] | None = None) -> None:
    """Learns the tasks with networks of several widths, and probes them."""
    defaults = {"seeds": [0, 1, 2], "tasks": 8, "widths": [16, 48], "examples": 2000, "epochs": 40}
    parser = frame.parser("features", __doc__, **defaults)
    parser.add_argument("--tasks", type=POSITIVE, help="from 2")
    parser.add_argument("--widths", type=POSITIVE, nargs="+", help="of both hidden layers")
    parser.add_argument("--examples", type=POSITIVE, help="of each task")
    parser.add_argument("--epochs", type=POSITIVE)
    parser.add_argument("--gates", action="store_true", help="a factor for each unit and task")
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        frame.begin(args, seeds=[0], tasks=3, widths=[16], examples=400, epochs=10)
        check_integer("--tasks", args.tasks, 2)
        found = {
            f"width {width}{', gates' * gates}": np.stack(
                [known(args, width, seed, gates) for seed in args.seeds]
            )
            for width in args.widths
            for gates in (False, True)[: 1 + args.gates]
        }
        draw(found, args.workdir / "features.png")
        rows = [(name, *map(spread, scores(P).values())) for name, P in found.items()]
        heads = "", *scores(next(iter(found.values())))
        notes = "Accuracies of logistic regressions on the second hidden layer; chance is 0.25."
        frame.report(args, "features", heads, rows, found, notes)


def composite(tasks: int, num: int, seed: int) -> tuple[np.ndarray, np.ndarray]:
    """Inputs `[T, num, 8 T]` and classes `[T, num]`, of which each task has its own.

    A cause is 0 or 1, and shown by four numbers; which, also depends on a coin that means nothing.
    An orthogonal matrix mixes the numbers of all causes.
    """
    rng, causes = np.random.default_rng(seed), CAUSES * tasks
    shown = rng.normal(size=(causes, 2, 2, CODE))
    mixing, _ = np.linalg.qr(rng.normal(size=(causes * CODE, causes * CODE)))
    value, coin = rng.integers(0, 2, (2, tasks, num, causes))
    code = shown[np.arange(causes), value, coin]
    code = code + NOISE * rng.normal(size=code.shape)
    own = value.reshape(tasks, num, tasks, CAUSES)[np.arange(tasks), :, np.arange(tasks)]
    return code.reshape(tasks, num, -1) @ mixing, own @ 2 ** np.arange(CAUSES)


def hidden(params, x, task):
    """The second hidden layer, `[B, H]`."""
    for W, b, gate in zip(params["W"], params["b"], params["gates"][task], strict=True):
        x = 2 * jax.nn.sigmoid(gate)[None] * jax.nn.relu(x @ W + b[None])
    return x


def known(args, width: int, seed: int, gates: bool) -> np.ndarray:
    """What is known of task j before the first task, and after each, `[T + 1, T]`."""
    x, y = composite(args.tasks, 2 * args.examples, seed)
    half, sizes = args.examples, (x.shape[-1], width, width)
    keys = jax.random.split(jax.random.key(seed), 4)
    draw = lambda key, a, b: jax.random.normal(key, (a, b)) * (2 / a) ** 0.5
    params = {
        "W": [draw(key, a, b) for key, a, b in zip(keys, sizes, sizes[1:], strict=False)],
        "b": [jnp.zeros(width)] * 2,
        "gates": jnp.zeros((args.tasks, 2, width)),
        "heads": jnp.stack([draw(keys[2], width, 2**CAUSES)] * args.tasks),
    }

    def loss(params, x, y, task):
        if not gates:
            params = params | {"gates": jnp.zeros_like(params["gates"])}
        return cross_entropy(hidden(params, x, task) @ params["heads"][task], y)

    @jax.jit
    def learn(params, x, y, task, rows):
        def step(carry, rows):
            params, state = carry
            grads = jax.grad(loss)(params, x[rows], y[rows], task)
            updates, state = OPTIMIZER.update(grads, state)
            return (optax.apply_updates(params, updates), state), None

        return lax.scan(step, (params, OPTIMIZER.init(params)), rows)[0][0]

    rng, P = np.random.default_rng(seed), [probe(params, x, y, half)]
    for task in range(args.tasks):
        epochs = [rng.permutation(half)[: half // BATCH * BATCH] for _ in range(args.epochs)]
        rows = np.concatenate(epochs).reshape(-1, BATCH)
        data = jnp.asarray(x[task], jnp.float32), jnp.asarray(y[task])
        params = learn(params, *data, jnp.int32(task), rows)
        P.append(probe(params, x, y, half))
    return np.stack(P)


def probe(params, x: np.ndarray, y: np.ndarray, half: int) -> list[float]:
    """The accuracy on each task of a logistic regression, trained on one half of it."""
    from sklearn.linear_model import LogisticRegression  # takes a second to import
    from sklearn.pipeline import make_pipeline
    from sklearn.preprocessing import StandardScaler

    found = []
    for task in range(len(x)):
        h = np.asarray(hidden(params, jnp.asarray(x[task], jnp.float32), task))
        fitted = make_pipeline(StandardScaler(), LogisticRegression(max_iter=1000))
        fitted.fit(h[:half], y[task, :half])
        found.append(fitted.score(h[half:], y[task, half:]))
    return found


def scores(P: np.ndarray) -> dict[str, np.ndarray]:
    """Of each seed, from `[S, T + 1, T]`."""
    before, learned = P[:, 0], np.diagonal(P[:, 1:], axis1=1, axis2=2)
    return {
        "before": before.mean(1),
        "just learned": learned.mean(1),
        "at the end": P[:, -1].mean(1),
        "feature forgetting": (learned - P[:, -1])[:, :-1].mean(1),
    }


def draw(found: dict[str, np.ndarray], path: Path) -> None:
    """What is known of each task but the last, from just before it is learned on."""
    with pictures.figure(path, width := pictures.WIDTHS["page"], 0.4 * width) as figure:
        panels = figure.subplots(1, len(found), sharey=True, squeeze=False)[0]
        for axes, (name, P) in zip(panels, found.items(), strict=True):
            mean = P.mean(0)
            for task in range(len(mean) - 2):
                after = range(task, len(mean))
                axes.plot(after, mean[task:, task], **pictures.style(task))
            axes.set(title=name, xlabel="tasks learned")
        panels[0].set(ylabel="accuracy of a probe")


if __name__ == "__main__":
    main()
