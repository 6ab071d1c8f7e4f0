"""Flags and overrides that have no effect in a run: whoever gave one meant something else."""

from collections.abc import Collection, Iterator, Mapping

import jax

from jaxdist import rules
from jaxdist._compat import flags as old_flags
from jaxdist.config import language_models
from jaxdist.config.config import Config
from jaxdist.training import Run, portable
from jaxdist.training.pretrained_start import PretrainedStart

_WITHOUT_NOISE = ("plain", "sam", "asam")
_NO_CLOCK = "there is no virtual clock without --clock.step_seconds"


def check(config: Config, run: Run, written: Mapping[str, str]) -> None:
    """Checks that every value that the user gave has an effect.

    Args:
        config: the configuration with all changes.
        run: the run that was built from it.
        written: for each changed value, such as "rule.period", how the user wrote it.

    Raises:
        ValueError: for the first value without an effect, with the reason, or that contradicts
            the pretrained model that the run starts from.

    Warns:
        DeprecationWarning: instead, for each such value that 0.1.0 accepted.
    """
    for names, why in _without_effect(config, run):
        for name in sorted({*names} & {*written}):
            raise ValueError(f"{written[name]} would change nothing: {why}")
    language_models.check_given(config, run.description, written)
    for names, why in _accepted_before(config, run):
        for name in sorted({*names} & {*written}):
            old_flags.ignored(written[name], why)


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
    if "end_token" not in run.description["model"]:
        yield ["document_masks"], f"the model {run.description['model']['factory']} is no decoder"
    if not config.document_masks:
        yield ["model.end_token"], "document masks are off"
    if config.lora.rank is None:
        options = [f"lora.{name}" for name in vars(config.lora) if name != "rank"]
        yield options, "LoRA is off without --lora.rank"
        if not config.freeze:
            yield ["frozen_precision"], "nothing is frozen without --freeze or --lora.rank"
    if config.start is None:
        yield ["start_from", "start_prefix"], "the run begins from its initialiser without --start"
    elif isinstance(run.start, PretrainedStart) or portable.is_one_model(config.start):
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
