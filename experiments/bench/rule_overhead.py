"""What a rule costs: `python -m experiments.bench.rule_overhead [--rounds 9] [--rules ...]`.

Step time of the CNN with each rule over the step with no rule, on average over a period of 8 steps
(`ratios`), and on local steps alone (`local_ratios`). Of some rules also what it is with JAX alone
(`by_hand`): less than that cannot be asked of ours. In a user's own loop a rule also checks at each
step whether to retake its copy of the parameters, which the trainer switches off; `own_loop` is the
step time with that check over the step time without it.
"""

import argparse
import dataclasses

import optax
from rich.console import Console
from rich.table import Table

from experiments.bench import by_hand, common
from jaxdist.cli.arguments import POSITIVE
from jaxdist.training import Run
from jaxdist.workers import force_host_devices

NEVER = 1_000_000


def in_own_loop(run: Run) -> Run:
    """The run with its rule called as a user's loop calls it."""

    def update(*args, **extra):
        return run.tx.update(*args, **extra | {"keep_copies": False})

    return dataclasses.replace(run, tx=optax.GradientTransformationExtraArgs(run.tx.init, update))


def main() -> None:
    """Prints the table."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=POSITIVE, default=9)
    parser.add_argument(
        "--rules", nargs="+", choices=common.RULES, default=list(common.RULES), metavar="RULE"
    )
    args = parser.parse_args()
    force_host_devices(common.WORKERS)
    baseline = common.Stepper(common.cnn_run("none"))
    start = baseline.weights()[0], baseline.data(), common.SGD
    plain = by_hand.ByHand(*start, rule=None)
    table = Table("rule", "over no rule, period 8", "local steps", "period 8, by hand", "own loop")
    ratios, local_ratios, by_hand_ratios, own_loop = {}, {}, {}, {}
    for rule in args.rules:
        hyper = common.RULES[rule]
        run = common.cnn_run(rule, **hyper)
        sides = {"none": baseline, "rule": common.Stepper(run)}
        sides["own loop"] = common.Stepper(in_own_loop(run))
        if "period" in hyper:
            sides["local"] = common.Stepper(common.cnn_run(rule, **hyper | {"period": NEVER}))
        if rule in by_hand.RULES:
            sides |= {"plain": plain, "by hand": by_hand.ByHand(*start, rule=rule)}
        taken = common.interleave(sides, 2 * common.PERIOD, args.rounds)
        ratios[rule] = round(common.ratio(taken["rule"], taken["none"]), 4)
        own_loop[rule] = round(common.ratio(taken["own loop"], taken["rule"]), 4)
        if "local" in taken:
            local_ratios[rule] = round(common.ratio(taken["local"], taken["none"]), 4)
        if "by hand" in taken:
            by_hand_ratios[rule] = round(common.ratio(taken["by hand"], taken["plain"]), 4)
        others = (str(of.get(rule, "-")) for of in (local_ratios, by_hand_ratios, own_loop))
        table.add_row(rule, f"{ratios[rule]:.3f}", *others)
    Console().print(table)
    figures = {"ratios": ratios, "local_ratios": local_ratios, "by_hand": by_hand_ratios}
    common.finish("rule_overhead", **figures, own_loop=own_loop)


if __name__ == "__main__":
    main()
