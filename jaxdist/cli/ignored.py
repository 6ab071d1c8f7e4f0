"""Flags that would change nothing with the others: whoever gave one meant something else."""

from collections.abc import Sequence

from jaxdist.cli import flags
from jaxdist.config import SLOTS, Config, effects
from jaxdist.names import parse
from jaxdist.training import Run


def check(config: Config, run: Run, asked: Sequence[flags.Given]) -> None:
    """Checks that every flag that was given has an effect, and every part with its options.

    Args:
        config: the configuration with all flags.
        run: what is built of it.
        asked: the flags. What the configuration itself holds is not looked at.

    Raises:
        ValueError: for the first one without an effect; with the reason.

    Warns:
        DeprecationWarning: instead, for each such flag that 0.1.0 accepted.
    """
    effects.check(config, run, given(asked))


def given(asked: Sequence[flags.Given]) -> dict[str, str]:
    """How each part and each value was given, by the name that its own flag has.

    Of `--with "optimizer=sgd(momentum=0)"` these are "optimizer" and "optimizer.momentum".
    """
    found = {}
    for name, word, values in asked:
        if name not in ("with", "rule", "algorithm"):
            found[flags.positive(name)] = f"--{flags.positive(name)}"
            continue
        for value in values:
            text = value if name == "with" else f"{name}={value}"
            slot, _, call = (part.strip() for part in text.partition("="))
            ((_, options),) = parse(SLOTS[slot], call, slot)
            found[slot] = where = f"{word} {value}"
            found |= {f"{slot}.{option}": f"{option} in {where}" for option in options}
    return found
