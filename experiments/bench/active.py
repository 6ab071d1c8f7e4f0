"""Seconds of a selection in scikit-activeml over ours, core-set and BADGE.

`python -m experiments.bench.active [--examples 20000 200000] [--pairs 3] [--check]`

Both sides choose 100 examples of a pool with 128 features and 10 classes, of which 200 are
labelled, in turn and on one core; the seconds are those of the processor. Core-sets have to be the
same. Compiling ours is timed apart, and the bytes an example that a selection needs besides the
pool are read from the compiled program. `--check` compares what is chosen instead: the core-sets of
100 small pools, and how accurate a logistic regression of the digits becomes by each BADGE, which
draws.

It needs `pip install scikit-activeml`.
"""

import argparse
import importlib.metadata
import importlib.util
import os
import statistics
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

import jax
import jax.numpy as jnp
import numpy as np
import threadpoolctl
from rich.console import Console
from rich.table import Table

from experiments.bench import common
from jaxdist import active, cli
from jaxdist.cli.arguments import POSITIVE
from jaxdist.data import digits
from jaxdist.reporting.seeds import spread

PROG = "python -m experiments.bench.active"
FEATURES, CLASSES, LABELLED, PICKS = 128, 10, 200, 100
STRATEGIES = {"core_set": active.core_set(), "badge": active.badge()}
PROBLEMS = 100
SEEDS, START, BATCH, ROUNDS = 10, 20, 20, 9  # of the digits


class Pool(NamedTuple):
    """What both sides are given: float32 `[N, D]` and `[N, C]`, and which are labelled, `[N]`."""

    features: np.ndarray
    probs: np.ndarray
    labelled: np.ndarray


def drawn(seed: int, examples: int, features: int = FEATURES, labelled: int = LABELLED) -> Pool:
    """A cluster for each class, and the probabilities of a linear model."""
    rng = np.random.default_rng(seed)
    centers = rng.normal(size=(CLASSES, features))
    x = centers[rng.integers(CLASSES, size=examples)] + rng.normal(size=(examples, features))
    probs = np.exp(x @ centers.T / features**0.5)
    probs /= probs.sum(1, keepdims=True)
    mask = np.zeros(examples, bool)
    mask[rng.choice(examples, labelled, replace=False)] = True
    return Pool(x.astype(np.float32), probs.astype(np.float32), mask)


def view_of(pool: Pool, seed: int = 0) -> active.View:
    """The pool as our strategies see it."""
    labels = np.where(pool.labelled, 0, active.UNLABELLED).astype(np.int32)
    fields = ~pool.labelled, labels, pool.probs, pool.features
    return active.View(jax.random.key(seed), *map(jnp.asarray, fields))


def ours(name: str, pool: Pool, picks: int, seed: int = 0) -> np.ndarray:
    """What our strategy of that name chooses."""
    return np.asarray(STRATEGIES[name].select(view_of(pool, seed), picks))


def theirs(name: str, pool: Pool, picks: int, seed: int = 0) -> np.ndarray:
    """What scikit-activeml chooses."""
    from skactiveml.base import SkactivemlClassifier
    from skactiveml.pool import Badge, CoreSet

    class Trained(SkactivemlClassifier):
        def fit(self, X, y):
            return self

        def predict_proba(self, X):  # which it asks of all that are not labelled
            return pool.probs[~pool.labelled]

    y = np.where(pool.labelled, 0.0, np.nan)
    if name == "core_set":
        return CoreSet(random_state=seed).query(pool.features, y, batch_size=picks)
    model = Trained(classes=range(CLASSES))
    badge = Badge(random_state=seed)
    return np.array(badge.query(pool.features, y, model, fit_clf=False, batch_size=picks))


def main(argv: Sequence[str] | None = None) -> None:
    """Times or compares the two sides, as the command line asks."""
    parser = argparse.ArgumentParser(prog=PROG, description=__doc__.splitlines()[0])
    parser.add_argument("--examples", type=POSITIVE, nargs="+", default=[20_000, 200_000])
    parser.add_argument("--pairs", type=POSITIVE, default=3, help="how often both sides are timed")
    parser.add_argument("--check", action="store_true", help="compare what is chosen instead")
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        if importlib.util.find_spec("skactiveml") is None:
            raise ValueError("scikit-activeml is not installed: pip install scikit-activeml")
        os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})  # before JAX starts its threads
        jax.config.update("jax_platforms", "cpu")
        with threadpoolctl.threadpool_limits(1):
            found = check() if args.check else measure(args.examples, args.pairs)
    version = importlib.metadata.version("scikit-activeml")
    common.finish("active" + " --check" * args.check, **found, scikit_activeml=version)


def measure(sizes: Sequence[int], pairs: int) -> dict[str, dict]:
    """Times both sides in turn; prints the table, and gives the figures."""
    heads = ("strategy", "examples", "ours", "theirs", "ratio", "compiled in", "bytes")
    table = Table(*heads, box=None)
    found: dict[str, dict] = {name: {} for name in STRATEGIES}
    for size in sizes:
        pool = drawn(0, size)
        view = view_of(pool)
        for name, strategy in STRATEGIES.items():
            began = time.process_time()
            program = strategy.select.lower(view, PICKS).compile()
            compiled = time.process_time() - began
            chosen = np.asarray(program(view))
            if name == "core_set" and (chosen != theirs(name, pool, PICKS)).any():
                raise SystemExit(f"core-sets of {size} examples differ")
            sides = {
                "ours": timed(lambda program=program, view=view: program(view)),
                "theirs": timed(lambda name=name, pool=pool: theirs(name, pool, PICKS)),
            }
            taken = common.interleave(sides, 1, pairs)
            found[name][size] = row = {
                **{side: statistics.median(seconds) for side, seconds in taken.items()},
                "ratio": common.ratio(taken["theirs"], taken["ours"]),
                "compiled": compiled,
                "bytes": program.memory_analysis().temp_size_in_bytes / size,
            }
            table.add_row(name, f"{size:,}", *(f"{value:.3g}" for value in row.values()))
    Console(soft_wrap=True, highlight=False).print(table)
    least = {name: min(row["ratio"] for row in rows.values()) for name, rows in found.items()}
    return {"ratio": least, "measured": found}


def timed(choose: Callable[[], object]) -> Callable[[int], float]:
    """A side for `common.interleave`, in seconds of the processor."""

    def run(times: int) -> float:
        began = time.process_time()
        for _ in range(times):
            jax.block_until_ready(choose())
        return time.process_time() - began

    return run


def check() -> dict[str, object]:
    """Compares what the two sides choose; exit status 1 if core-sets differ."""
    pools = [
        drawn(seed, 1000, features=(2, 12, 22, 32)[seed % 4], labelled=10 + seed)
        for seed in range(PROBLEMS)
    ]
    equal = sum(
        np.array_equal(ours("core_set", pool, 50), theirs("core_set", pool, 50)) for pool in pools
    )
    print(f"core-sets that are equal: {equal} of {PROBLEMS}")
    if equal < PROBLEMS:
        raise SystemExit(1)
    areas = {side.__name__: [area(side, seed) for seed in range(SEEDS)] for side in (ours, theirs)}
    for side, values in areas.items():
        print(f"accuracy by BADGE, mean over the budget, {side}: {spread(values, 100, ' %')}")
    apart = active.paired(*areas.values())
    print(
        f"ours less theirs: {100 * apart.mean:.2f} points (standard error {100 * apart.error:.2f})"
    )
    return {"equal": equal, "accuracy": areas}


def area(side: Callable[..., np.ndarray], seed: int) -> float:
    """The mean accuracy over the budget of a logistic regression, by what a side's BADGE asks."""
    from sklearn.linear_model import LogisticRegression

    dataset = digits()
    (x, y), (test_x, test_y) = (
        part[np.arange(len(part))] for part in (dataset.train, dataset.test)
    )
    x, test_x = (each.reshape(len(each), -1).astype(np.float32) / 255 for each in (x, test_x))
    labelled = np.zeros(len(y), bool)
    labelled[active.first(active.pool_of(dataset), seed, START)] = True
    accuracies = []
    for number in range(ROUNDS + 1):
        model = LogisticRegression(max_iter=1000).fit(x[labelled], y[labelled])
        accuracies.append(model.score(test_x, test_y))
        pool = Pool(x, model.predict_proba(x).astype(np.float32), labelled)
        labelled[side("badge", pool, BATCH, 1000 * seed + number)] = True
    return float(active.aubc(accuracies, START + BATCH * np.arange(ROUNDS + 1)))


if __name__ == "__main__":
    main()
