"""Flags that would change nothing with the others: whoever gave one meant something else."""

from collections.abc import Collection, Iterator, Sequence

import jax

from jaxdist import rules
from jaxdist._compat import flags as old_flags
from jaxdist.cli import flags
from jaxdist.config import SLOTS, Config
from jaxdist.names import parse
from jaxdist.training import Run, portable

_WITHOUT_NOISE = ("plain", "sam", "asam")
_NO_CLOCK = "there is no virtual clock without --clock.step_seconds"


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
    written = given(asked)
    for names, why in _without_effect(config, run):
        for name in sorted({*names} & {*written}):
            raise ValueError(f"{written[name]} would change nothing: {why}")
    for names, why in _accepted_before(config, run):
        for name in sorted({*names} & {*written}):
            old_flags.ignored(written[name], why)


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


def _without_effect(config: Config, run: Run) -> Iterator[tuple[Collection[str], str]]:
    """Flags that have no effect in this run and are refused, with the reason."""
    if not config.clock.step_seconds:
        yield ["clock.spread"], _NO_CLOCK
    if run.rule != config.algorithm.factory:
        why = "nothing is federated without --algorithm"
        yield [f"federated.{name}" for name in vars(config.federated)], why
        yield ["partition", *(f"partition.{name}" for name in config.partition.options())], why
    else:
        why = f"the algorithm {run.rule} is learned by"
        yield [f"rule.{name}" for name in config.rule.options()], why
        yield ["local"], "clients are taken one after the other"
        yield ["revive_every"], "replies that are not finite are left out"
        yield ["clock.network"], "clients have a link each to the server"
        yield ["read_processes"], "a round's examples are read by a thread"
        if config.federated.local_steps is not None:
            yield ["federated.local_epochs"], "clients take --federated.local_steps"
    sizes = [config.model.options().get(name) for name in ("width", "depth", "heads")]
    if None not in sizes:
        yield ["model.size"], "--model.width, --model.depth and --model.heads are given"
    if config.start is None:
        yield ["start_from", "start_prefix"], "the run begins from its initialiser without --start"
    elif portable.is_one_model(config.start):
        yield ["start_from"], f"--start {config.start} is a file, of one model"


def _accepted_before(config: Config, run: Run) -> Iterator[tuple[Collection[str], str]]:
    """Flags that have no effect in this run and that 0.1.0 accepted. New flags do not go here."""
    clock, row = config.clock, rules.row(config.rule.factory)
    if config.steps is not None:
        yield ["epochs"], f"the run has --steps {config.steps} (--steps None leaves it to --epochs)"
    if clock.budget:
        yield ["epochs", "steps"], f"--clock.budget {clock.budget:g} decides the run's length"
    if not clock.step_seconds:
        yield [f"clock.{name}" for name in vars(clock) if name != "step_seconds"], _NO_CLOCK
    if not config.asynchronous:
        yield [f"rule.{row.bound}"], "it is for runs that are --asynchronous"
    elif clock.step_seconds:
        yield [f"rule.{row.table}"], "it comes from the clock in runs that are --asynchronous"
    if not config.base_workers:
        yield ["rescale"], "the run is not elastic without --base_workers"
    if (gradient := config.gradient.factory) in _WITHOUT_NOISE:
        yield ["shared_noise"], f"gradient={gradient} perturbs at random nowhere (lpf does)"
    optimizer = config.optimizer.options()
    if optimizer.get("nesterov") and not optimizer.get("momentum", 1):
        yield ["optimizer.nesterov"], "momentum is 0"
    if not jax.eval_shape(run.task.init, jax.random.key(0))[1]:
        yield ["batch_norm"], f"the model {config.model.factory} has no BatchNorm"
