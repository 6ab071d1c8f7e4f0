"""Virtual seconds to an accuracy: `python -m experiments.studies.tuned.clock --workdir DIR`.

The rules of the grid `late` learn the digits. All workers take as many steps, however long these
are, so a run is the same on every clock: it is trained once, and each clock says how long its steps
and what they wait for take. The clocks differ in how steady the workers are and in the link between
them. Each rule may choose from six settings, of which a clock's is the fastest on held-out
examples. DIR gets a table, its numbers and a figure.
"""

import dataclasses
import functools
from collections.abc import Callable, Sequence

import jax
import numpy as np

from experiments.studies.common import fitting
from experiments.studies.tuned.grids import GRIDS, Given
from experiments.studies.tuned.run import TUNING, arguments, begin
from experiments.studies.tuned.trials import Trial, configuration
from jaxdist import cli, clock, files
from jaxdist.checks import check_fraction
from jaxdist.config import Clock, build
from jaxdist.reporting import panels
from jaxdist.traffic import Traffic
from jaxdist.training import Run, metrics
from jaxdist.training.due import traffic_of

GRID = GRIDS["late"]
POINTS = 120
CLOCKS = {  # bandwidths are in models a second
    "steady, fast link": Clock(step_seconds=1.0, sigma=0.1, latency=1e-3, bandwidth=50),
    "unsteady, fast link": Clock(step_seconds=1.0, sigma=1.0, latency=1e-3, bandwidth=50),
    "steady, slow link": Clock(step_seconds=1.0, sigma=0.1, latency=1e-2, bandwidth=1),
}


def main(argv: Sequence[str] | None = None) -> None:
    """Trains, and writes the table and the figure."""
    parser = arguments("clock", "Virtual seconds to an accuracy, of late averages and of others.")
    parser.add_argument("--target", type=float, default=0.95, help="the accuracy")
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        check_fraction("--target", args.target)
        (trial, data), (alike,) = begin(args, GRID.config, POINTS), GRID.alike.values()
        timed = functools.partial(seconds, trial, args.config or GRID.config, args.target)
        found = {
            rule: compare(timed, [data | alike | each for each in given], args.seeds)
            for rule, given in GRID.methods.items()
        }
        metrics.write_json(args.workdir / "clock.json", found)
        files.write_atomically(args.workdir / "clock.md", text := fitting.table(found))
        unit = f"virtual seconds to a test accuracy of {args.target:.0%}"
        panels.dots(found, args.workdir / "clock.png", unit)
        print(f"\n{text}")


def seconds(
    trial: Trial, name: str, target: float, given: Given, seed: int, validation: bool = False
) -> list[float]:
    """Until a trial of that configuration has an accuracy, on each clock; infinite if never."""
    tested = trial(given, seed, validation)
    reached = tested.steps[tested.mean >= target]
    if not reached.size:
        return [np.inf] * len(CLOCKS)
    run, traffic, size = sent(name, **{key: of for key, of in given.items() if key != "rate"})
    clocks = [dataclasses.replace(of, bandwidth=size * of.bandwidth) for of in CLOCKS.values()]
    return [duration(run, traffic, seed, int(reached[0]), of) for of in clocks]


def compare(
    timed: Callable[..., list[float]], tried: Sequence[Given], seeds: Sequence[int]
) -> dict[str, list[float]]:
    """By clock the virtual seconds of each seed, with the setting that is the fastest there."""
    held_out = np.array([[timed(each, seed, True) for seed in TUNING] for each in tried]).mean(1)
    best = dict(zip(CLOCKS, held_out.argmin(0).tolist(), strict=True))
    found = {at: np.array([timed(tried[at], seed) for seed in seeds]) for at in {*best.values()}}
    return {name: found[at][:, column].tolist() for column, (name, at) in enumerate(best.items())}


def duration(run: Run, traffic: Traffic, seed: int, steps: int, of: Clock) -> float:
    """The virtual seconds of the first steps of a run."""
    told = run.description["rule"]
    # what AD-PSGD averages is there before the gradient, which is computed meanwhile
    delay = told.get("delay", int(told["factory"] == "ad_psgd"))
    speeds = of.speeds(run.workers.num, seed)
    return clock.simulate(traffic, speeds, of.link, steps, delay=delay).end


@functools.cache
def sent(name: str, **given: str) -> tuple[Run, Traffic, int]:
    """A run of that configuration, what it sends, and the bytes of its model."""
    run = build(configuration(name, given))
    params, _ = jax.eval_shape(run.task.init, jax.random.key(0))
    return run, traffic_of(run), sum(x.size * x.dtype.itemsize for x in jax.tree.leaves(params))


if __name__ == "__main__":
    main()
