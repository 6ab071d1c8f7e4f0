"""The trainer's evaluation against the bare model: `python -m experiments.bench.evaluation`.

The `cifar10` recipe (ResNet-20, 4 workers on a CPU device each) on synthetic images, with training
and test set in CIFAR-10's proportion of 5 to 1. Each row is the evaluation's forward passes per
second over those of the compiled model alone, on one device with its batch already there. Every
forward pass counts, also those that re-estimate BatchNorm; "passes" says how many there are for
each test image, which is what the options reduce.
"""

import argparse
import dataclasses
import statistics
from collections.abc import Callable
from typing import Any

import jax
import numpy as np

from experiments.bench import common
from jaxdist import config, recipes, stacked
from jaxdist.cli.arguments import POSITIVE
from jaxdist.data import ArraySource, Dataset
from jaxdist.training import Run, create, make_evaluate
from jaxdist.workers import force_host_devices

WORKERS, BATCH = 4, 32
TEST = WORKERS * BATCH
ROWS: dict[str, tuple[dict[str, Any], int]] = {  # fields of the run, passes for each test image
    "recipe": ({}, WORKERS + 2 + 2 * 5),
    "batch_norm average": ({"batch_norm": "average"}, WORKERS + 2),
    "mean": ({"eval_models": ("mean",)}, 1 + 5),
}


def main() -> None:
    """Prints a line for each choice of options."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--pairs", type=POSITIVE, default=3, help="how often each is timed")
    args = parser.parse_args()
    jax.config.update("jax_platforms", "cpu")
    force_host_devices(WORKERS)
    run = synthetic_run()
    state = create(run)
    sides = {"bare": bare(run, state)}
    for name, (fields, _) in ROWS.items():
        sides[name] = trainer(dataclasses.replace(run, **fields), state)
    taken = common.interleave(sides, 1, args.pairs)
    rate = TEST / statistics.median(taken["bare"])
    print(f"bare model: {rate:.0f} images/s")
    ratios, costs = {}, {}
    for name, (_, passes) in ROWS.items():
        costs[name] = round(common.ratio(taken[name], taken["bare"]), 2)
        ratios[name] = round(passes * common.ratio(taken["bare"], taken[name]), 2)
        print(f"{name}: {passes} passes in the time of {costs[name]}, ratio {ratios[name]}")
    figures = {"ours_over_bare": ratios, "time_in_bare_passes": costs}
    common.finish("evaluation", bare_images_per_second=round(rate), **figures)


def synthetic_run() -> Run:
    """The recipe on random images."""
    rng = np.random.default_rng(0)
    images = lambda n: ArraySource(
        rng.integers(0, 256, (n, 32, 32, 3), np.uint8), np.arange(n) % 10
    )
    dataset = Dataset(images(5 * TEST), images(TEST), (32, 32, 3), 10, (0.5,) * 3, (0.25,) * 3)
    recipe = recipes.load("cifar10", workers=WORKERS, batch_size=BATCH)
    return config.build(dataclasses.replace(recipe, data=recipe.data.made_by(lambda: dataset)))


def bare(run: Run, state: Any) -> Callable[[int], float]:
    """Steps that are one pass of the first worker's model over the test set."""
    model = stacked.worker((state.params, state.model_state), 0)
    given = jax.device_put((*model, run.dataset.test[np.arange(TEST)]), jax.devices()[0])
    assert run.task.predict is not None
    predict = jax.jit(run.task.predict)
    step = lambda _: jax.block_until_ready(predict(*given))
    return common.repeated(step, step(None))


def trainer(run: Run, state: Any) -> Callable[[int], float]:
    """Steps that are one evaluation."""
    evaluate = make_evaluate(run)
    return common.repeated(lambda _: evaluate(state), evaluate(state))


if __name__ == "__main__":
    main()
