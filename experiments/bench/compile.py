"""How long a rule takes to compile: `python -m experiments.bench.compile [--leaves 1000]`.

Seconds to lower and compile a step of a rule on a model of many small leaves (a ResNet, LoRA), over
those of the same equations written by hand as an optax transformation, all workers on one device.
By hand once as the equations stand, and once guarded, as the rules are: a worker whose parameters
are not finite is left out of the mean. Neither has metrics. Measured in turn; JAX's caches are
emptied before each.
"""

import argparse
import time
from collections.abc import Callable, Sequence

import jax
import jax.numpy as jnp
import optax
from rich.console import Console
from rich.table import Table

from experiments.bench import common
from experiments.bench.by_hand import RULES as BY_HAND
from jaxdist import Workers, rules
from jaxdist.cli.arguments import POSITIVE


def main(argv: Sequence[str] | None = None) -> None:
    """Prints the table."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--leaves", type=POSITIVE, default=1000)
    parser.add_argument("--size", type=POSITIVE, default=8, help="numbers in each leaf")
    parser.add_argument("--rounds", type=POSITIVE, default=3)
    parser.add_argument("--rules", nargs="+", default=[*BY_HAND], choices=[*BY_HAND])
    args = parser.parse_args(argv)
    workers = Workers.create(common.WORKERS, devices=jax.devices()[:1])
    x = {f"leaf{i:05d}": jnp.zeros((common.WORKERS, args.size)) for i in range(args.leaves)}
    table = Table("rule", "seconds", "by hand", "guarded by hand", "ratio", "ratio to guarded")
    seconds, ratios = {}, {}
    for name in args.rules:
        sides = {
            "rule": rules.compose(
                optax.identity(), name, workers.axis, **HYPER.get(name, common.RULES[name])
            ),
            "by hand": BY_HAND[name](workers.axis, guarded=False),
            "guarded": BY_HAND[name](workers.axis, guarded=True),
        }
        compiled = {side: compiling(workers, x, tx) for side, tx in sides.items()}
        taken = common.interleave(compiled, 1, args.rounds)
        seconds[name] = {side: round(sorted(t)[len(t) // 2], 2) for side, t in taken.items()}
        ratios[name] = {
            side: round(common.ratio(taken["rule"], taken[side]), 3)
            for side in ("by hand", "guarded")
        }
        shown = [f"{ratio:.2f}" for ratio in ratios[name].values()]
        table.add_row(name, *map(str, seconds[name].values()), *shown)
    Console().print(table)
    common.finish("compile", leaves=args.leaves, seconds=seconds, ratios=ratios)


def compiling(
    workers: Workers, x: dict, tx: optax.GradientTransformationExtraArgs
) -> Callable[[int], float]:
    """A function that compiles a step of all workers, from the beginning, and gives the seconds."""

    def step(t, x, state, u):
        grad = jax.tree.map(jnp.negative, u)
        updates, state = tx.update(u, state, x, step=t, value=jnp.float32(1), grad=grad)
        return t + 1, (optax.apply_updates(x, updates), state)

    def once(times: int) -> float:
        state = jax.vmap(tx.init)(x)
        jax.clear_caches()
        began = time.perf_counter()
        for _ in range(times):
            workers.spmd(step).lower(jnp.int32(0), x, state, x).compile()
        return time.perf_counter() - began

    return once


HYPER = {"dpsgd": {"period": common.PERIOD, "topology": "ring"}}


if __name__ == "__main__":
    main()
