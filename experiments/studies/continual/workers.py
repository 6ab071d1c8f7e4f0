"""Penalties under distributed rules: `python -m experiments.studies.continual.workers`.

Eight workers learn digits whose pixels come in another order in each task, under each rule, and
without a penalty or with that of EWC, SI or DCO. All workers have the same memory of
earlier tasks. At the end of a task it is made at the mean of their models, where the next begins.

DIR gets `workers.md`, `workers.json` and `workers.png`: the mean accuracy at the end, backward
transfer, and what each worker sent.
"""

from collections.abc import Callable, Sequence
from pathlib import Path

import jax
import jax.numpy as jnp
import numpy as np
import optax
from jax import lax

from experiments.studies.continual import frame
from jaxdist import Workers, cli, pictures, rules, stacked
from jaxdist import continual as cl
from jaxdist.cli.arguments import POSITIVE
from jaxdist.config import read_component
from jaxdist.continual.directions import directions, fit_directions, new_units, remember
from jaxdist.data import digits, normalize
from jaxdist.losses import cross_entropy
from jaxdist.models import mlp
from jaxdist.reporting.seeds import spread
from jaxdist.traffic import Traffic

WORKERS, BATCH = 8, 4
OPTIMIZER = optax.sgd(5e-3, momentum=0.9)
SI, EWC, DCO = 6.0, 30.0, 10.0  # strengths
UNITS = 250  # of DCO, for each task
PENALTIES = ("none", "ewc", "si", "dco")


def main(argv: Sequence[str] | None = None) -> None:
    """Learns the tasks under each rule and penalty, and writes the table and the picture."""
    defaults = {"seeds": [0, 1, 2], "tasks": 3, "epochs": 20}
    defaults["rules"] = ["average_gradients", "local_sgd(period=8)", "mgrawa(period=8)"]
    parser = frame.parser("workers", __doc__, **defaults)
    parser.add_argument("--rules", nargs="+", metavar="RULE")
    parser.add_argument("--tasks", type=POSITIVE, help="from 2")
    parser.add_argument("--epochs", type=POSITIVE, help="of each task")
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        frame.begin(args, seeds=[0], tasks=2, epochs=1, rules=["local_sgd(period=8)"])
        stream, rows, found = cl.permuted(digits(), tasks=args.tasks), [], {}
        for rule in args.rules:
            made = [make_learn(rule, stream, args.epochs, directed) for directed in (False, True)]
            for penalty in PENALTIES:
                learn, sent = made[penalty == "dco"]
                R = np.stack([learn(penalty, seed) for seed in args.seeds])
                found[f"{rule}, {penalty}"] = R
                accuracy, backward = cl.metrics.accuracy(R), cl.metrics.backward_transfer(R)
                scores = spread(accuracy, 100, " %"), spread(backward, 100, " %")
                rows.append((rule, penalty, *scores, f"{sent / 1e6:.1f}"))
        draw(found, args.workdir / "workers.png")
        heads = "rule", "penalty", "accuracy at the end", "backward transfer", "MB sent"
        frame.report(args, "workers", heads, rows, found)


def make_learn(
    rule: str, stream: cl.Stream, epochs: int, directed: bool
) -> tuple[Callable[[str, int], np.ndarray], int]:
    """`learn(penalty, seed) -> R [T, T]`, and the bytes that a worker sends in all tasks.

    The penalty is that of DCO if `directed`, whose directions are searched around the mean model.
    Else that of SI stands for the others: its memory is empty, or of the weights of EWC.
    """
    workers = Workers.create(WORKERS, devices=jax.devices()[:1])
    chosen = read_component(f"rule={rule}")[1]
    kind, optimizer = cl.quadratic(), cl.synaptic_intelligence(OPTIMIZER, strength=SI)
    if directed:
        kind = directions(tasks=stream.tasks - 1, units=UNITS)
        optimizer = optax.chain(cl.add_penalty(kind, strength=DCO, clip_norm=1.0), OPTIMIZER)
    tx = rules.compose(optimizer, chosen.factory, workers.axis, **chosen.options())
    model = mlp(stream.x.shape[2:], stream.outputs, widths=(100, 100), bias=False)
    x, test_x = (
        normalize(x, stream.mean, stream.std, stream.scale) for x in (stream.x, stream.test_x)
    )
    logits = lambda params, x: model.apply(params, {}, x, True)[0]
    num = int(stream.sizes[0])
    steps = epochs * (num // (WORKERS * BATCH))

    def train(t, params, state, x, y):
        def step(carry, now):
            t, params, state = carry
            loss = lambda params: cross_entropy(logits(params, now[0]), now[1])
            value, grad = jax.value_and_grad(loss)(params)
            extra = {"step": t, "value": value, "grad": grad}
            updates, state = tx.update(grad, state, params, **extra)
            return (t + 1, optax.apply_updates(params, updates), state), None

        (t, *own), _ = lax.scan(step, (t, params, state), (x, y))
        return t, tuple(own)

    @jax.jit
    def begin(params, memory):
        own = stacked.replicate((params, memory), WORKERS)
        return own[0], cl.with_memory(jax.vmap(tx.init)(own[0]), own[1])

    @jax.jit
    def accuracies(mean):
        return (jax.vmap(lambda x: logits(mean, x).argmax(-1))(test_x) == stream.test_y).mean(1)

    @jax.jit
    def memories(mean, memory, own, task, key):
        """What each penalty remembers after a task."""
        inputs, y = x[task], jnp.asarray(stream.y)[task]

        def grad(params, key):
            rows = jax.random.randint(key, (WORKERS * BATCH,), 0, num)
            return jax.grad(lambda w: cross_entropy(logits(w, inputs[rows]), y[rows]))(params)

        if directed:
            first, key = jax.random.split(key)
            start = new_units(first, UNITS, mean)
            u, v, *_ = fit_directions(grad, mean, mean, start, key=key, gradients=32)
            return {"dco": remember(memory, task, u, v, mean)}
        close = lambda params, state: cl.memory_of(cl.consolidate(state, params, axis="w"))
        si = jax.tree.map(lambda a: a[0], jax.vmap(close, axis_name="w")(*own))
        weight = jax.tree.map(lambda w: EWC / SI * w, cl.fisher(logits, mean, (inputs, y, num)))
        return {"ewc": cl.merge(memory, weight, mean), "si": si}

    train = workers.spmd(train)

    def learn(penalty, seed):
        params, _ = model.init(jax.random.key(seed))
        rng, t, R = np.random.default_rng(seed), jnp.int32(0), []
        memory = kind.empty(params)
        for task in range(stream.tasks):
            size = num // (WORKERS * BATCH) * WORKERS * BATCH
            rows = np.stack([rng.permutation(num)[:size] for _ in range(epochs)])
            rows = rows.reshape(steps, WORKERS, BATCH).swapaxes(0, 1)
            of_task = x[task], jnp.asarray(stream.y[task])
            batches = workers.put(tuple(a[rows] for a in of_task))
            t, own = train(t, *workers.put(begin(params, memory)), *batches)
            params = stacked.mean(own[0])
            R.append(accuracies(params))
            if penalty != "none" and task < stream.tasks - 1:
                key = jax.random.fold_in(jax.random.key(seed), task)
                memory = memories(params, memory, own, task, key)[penalty]
        return np.stack(R)

    params = jax.eval_shape(lambda: model.init(jax.random.key(0))[0])
    return learn, Traffic.of(tx, params, WORKERS).bytes_sent(0, steps * stream.tasks)


def draw(found: dict[str, np.ndarray], path: Path) -> None:
    """The mean accuracy on the first task after each task, a panel for each rule."""
    names = list(dict.fromkeys(name.rpartition(", ")[0] for name in found))
    with pictures.figure(path, width := pictures.WIDTHS["page"], 0.4 * width) as figure:
        panels = figure.subplots(1, len(names), sharey=True, squeeze=False)[0]
        for axes, rule in zip(panels, names, strict=True):
            for number, penalty in enumerate(PENALTIES):
                first = 100 * found[f"{rule}, {penalty}"][:, :, 0].mean(0)
                after = range(1, len(first) + 1)
                axes.plot(after, first, label=penalty, **pictures.style(number))
            axes.set(title=rule, xlabel="tasks learned")
        panels[0].set(ylabel="accuracy on the first task (%)")
        panels[0].legend()


if __name__ == "__main__":
    main()
