"""What a rule costs: `python -m experiments.bench.rule_overhead [--rounds 9] [--rules ...]`.

Step time of the CNN with each rule over the step with no rule, on average over a period of 8 steps
(`ratios`), and on local steps alone (`local_ratios`). Of some rules also what it is with JAX alone
(`by_hand`): less than that cannot be asked of ours.
"""

import argparse

from rich.console import Console
from rich.table import Table

from experiments.bench import by_hand, common
from jaxdist.cli.arguments import POSITIVE
from jaxdist.workers import force_host_devices

NEVER = 1_000_000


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
    table = Table("rule", "over no rule, period 8", "local steps", "period 8, by hand")
    ratios, local_ratios, by_hand_ratios = {}, {}, {}
    for rule in args.rules:
        hyper = common.RULES[rule]
        sides = {"none": baseline, "rule": common.Stepper(common.cnn_run(rule, **hyper))}
        if "period" in hyper:
            sides["local"] = common.Stepper(common.cnn_run(rule, **hyper | {"period": NEVER}))
        if rule in by_hand.RULES:
            sides |= {"plain": plain, "by hand": by_hand.ByHand(*start, rule=rule)}
        taken = common.interleave(sides, 2 * common.PERIOD, args.rounds)
        ratios[rule] = round(common.ratio(taken["rule"], taken["none"]), 4)
        if "local" in taken:
            local_ratios[rule] = round(common.ratio(taken["local"], taken["none"]), 4)
        if "by hand" in taken:
            by_hand_ratios[rule] = round(common.ratio(taken["by hand"], taken["plain"]), 4)
        others = (str(of.get(rule, "-")) for of in (local_ratios, by_hand_ratios))
        table.add_row(rule, f"{ratios[rule]:.3f}", *others)
    Console().print(table)
    figures = {"ratios": ratios, "local_ratios": local_ratios, "by_hand": by_hand_ratios}
    common.finish("rule_overhead", **figures)


if __name__ == "__main__":
    main()
