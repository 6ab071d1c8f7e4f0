"""A run from its configuration: workers, data, task, rule, and how it advances."""

import dataclasses
import functools
import math
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import jax
import numpy as np
import optax

from jaxdist import rules
from jaxdist.checks import LARGEST
from jaxdist.clock import Timeline
from jaxdist.config import language_models, opening
from jaxdist.config.clients import clocked, federated, rounds_within, seen
from jaxdist.config.config import Augment, Config, completed
from jaxdist.config.inherited import inherited
from jaxdist.config.optimizers import LOG_LINEAR, by_step
from jaxdist.config.pace import is_bounded, pace
from jaxdist.config.parts import Split, layered, make_attack, make_model, make_task, noisy
from jaxdist.config.places import places
from jaxdist.config.staging import stages_of
from jaxdist.data import Dataset, Sampler, with_flipped_labels
from jaxdist.models import Model
from jaxdist.training import Loaded, Run, Start, targets
from jaxdist.training.pretrained_start import PretrainedStart
from jaxdist.training.rates import Stretched
from jaxdist.training.run_start import RunStart
from jaxdist.training.way import Way
from jaxdist.training.ways import EveryStep, Overlap, Rounds, Staged, staged
from jaxdist.workers import Workers


def build(
    config: Config, devices: Sequence[jax.Device] | None = None, workdir: str | Path | None = None
) -> Run:
    """Builds what the run needs: workers, data, model and transformation.

    Args:
        config: the configuration.
        devices: where its workers are; None for where a run trains.
        workdir: the folder that it is to be trained in, which is only read. A run that resumes
            there takes its tokenizer and its pretrained model's architecture from the folder.

    Raises:
        ValueError: from the part that a wrong value belongs to.
    """
    return paced(config, devices, workdir)[0]


def paced(
    config: Config, devices: Sequence[jax.Device] | None = None, workdir: str | Path | None = None
) -> tuple[Run, Timeline | None]:
    """`build`, and the run's timeline on its virtual clock, None without one."""
    config, kind = language_models.resolve(config, workdir)
    run, timeline = _budgeted(config, devices, workdir)
    run = dataclasses.replace(run, start=_start(config, kind))
    resumed = functools.partial(_resumed, config, devices, workdir, run)
    return dataclasses.replace(run, resumed=resumed), timeline


def _resumed(
    config: Config,
    devices: Sequence[jax.Device] | None,
    workdir: str | Path | None,
    built: Run,
    run: Run,
    saved: Mapping[str, Any],
) -> Run:
    """`Run.resumed` of the run that was `built` from `config`.

    Fields that the caller has replaced since then stay. If the task or the transformation is among
    them, the run cannot be rebuilt, and comparing it with `saved` names the option to set.
    """
    names = [field.name for field in dataclasses.fields(run) if field.name != "resumed"]
    own = {n: getattr(run, n) for n in names if getattr(run, n) is not getattr(built, n)}
    if own.keys() & {"task", "tx", "description"} or (old := inherited(config, saved)) is config:
        return run
    return dataclasses.replace(build(old, devices, workdir), **own)


def _budgeted(
    config: Config, devices: Sequence[jax.Device] | None, workdir: str | Path | None
) -> tuple[Run, Timeline | None]:
    if not config.workers:
        workers = max(jax.device_count() // config.devices_per_worker, 1)
        config = dataclasses.replace(config, workers=workers)
    described, config = config, language_models.with_kept_tokenizer(config, workdir)
    clock = config.clock
    if not clock.budget:
        return _paced(config, described, devices)
    longest = dataclasses.replace(clock, budget=0.0)
    is_federated = config.algorithm() is not None
    steps = 1 if is_federated else math.ceil(clock.budget / clock.step_seconds) * 2
    run, _ = _paced(dataclasses.replace(config, clock=longest, steps=steps), described, devices)
    assert run.virtual_seconds is not None
    if is_federated:
        within = rounds_within(run, clock.budget)
    else:
        within = int(np.searchsorted(run.virtual_seconds, clock.budget, side="right"))
    steps = max(within, 1) * run.way.unit
    return _paced(dataclasses.replace(config, clock=longest, steps=steps), described, devices)


def load(
    workdir: str | Path,
    run: Run | None = None,
    *,
    step: int | None = None,
    base: str | Path | None = None,
) -> Loaded:
    """The run in a folder, its task, and the models of one of its checkpoints.

    It is opened on the devices that there are here, whatever it was trained on, and without its
    teacher, if it had one: nobody need be there, and its batches have no soft labels.

    The training data is not needed either. If it cannot be read, only using the examples of
    `run.dataset` fails. The model always gets the normalisation that it was trained with.

    Args:
        workdir: the folder that it was trained in.
        run: the run itself, if it was not built of a configuration; else that of the folder's
            `config.json` is built.
        step: of a checkpoint that is kept; None for the last one.
        base: another copy of the model whose weights the run froze, if that has moved.

    Returns:
        A `jaxdist.training.Loaded`: `.mean`, `.center` and `.worker(i)` are points (params, state),
        `.predictor("mean")` is a function of a batch, `.task` what was learned.

    Raises:
        ValueError: if the folder holds no run or no such checkpoint, one that is damaged, or a part
            of the run is of a user's own file that was not run.
    """
    return opening.open_run(workdir, run, step, build, base)


def _paced(
    config: Config, described: Config, devices: Sequence[jax.Device] | None
) -> tuple[Run, Timeline | None]:
    stages = stages_of(config)
    inner = {name: size for name, size in vars(config.mesh).items() if size > 1}
    where = places(config) if devices is None else [devices]
    workers, *others = (Workers.create(config.workers, devices=d, inner=inner) for d in where)
    config, described = (_grouped(each, workers) for each in (config, described))
    dataset = as_read = config.data()
    if len(dataset.input_shape) != 3 and config.augment != Augment():
        raise ValueError(
            f"augment={config.augment}: allowed is {Augment()}, as augment changes images; the "
            f"data set {config.data.factory} has none"
        )
    config, described = (
        language_models.with_document_masks(each, dataset) for each in (config, described)
    )
    split = Split(config, dataset)
    if (algorithm := config.algorithm()) is not None:
        of_clients: dict[str, Any] = federated(config, split.divide, algorithm)
        of_clients |= {"validation": split.validation}
        dataset = seen(config, noisy(config, dataset), of_clients["way"].parts)
        model = make_model(config, dataset)
        run = _run(config, described, workers, dataset, as_read, model, **of_clients)
        return clocked(config, run), None
    shards = split.divide(config.shards, config.workers)
    dataset = noisy(config, dataset)
    if config.attack.factory == "label_flip":
        bad = shards[len(shards) - config.attack.options()["workers"] :]
        dataset = with_flipped_labels(dataset, np.concatenate([[], *bad]).astype(np.int64))
    dataset = config.teacher(dataset)
    of_base = shards  # the length of a run and its schedule must not change with its workers
    if config.base_workers not in (0, config.workers):
        of_base = split.divide(config.shards, config.base_workers)
    per_epoch = Sampler(of_base, config.batch_size, config.seed).steps_per_epoch
    if stages is not None:
        examples = sum(map(len, shards))
        per_epoch = staged.steps_per_epoch(stages, examples, config.workers * config.batch_size)
    batch_size, learning_rate = config.rescaled
    steps = config.steps or max(1, round(config.epochs * per_epoch))
    if steps > LARGEST:
        raise ValueError(f"epochs={config.epochs}, {steps:.2g} steps: allowed are up to {LARGEST}")
    model = make_model(config, dataset)
    workers, *others = (
        config.mesh.split(each, model, config.model.factory) for each in (workers, *others)
    )
    rule, options = config.rule.factory, config.rule.options()
    row = rules.row(rule)
    _check_shares(config, options)
    rate = by_step(config.schedule(learning_rate, steps))
    drop = config.drop(per_epoch, total_steps=steps, axis=workers.axis)
    optimizer: optax.GradientTransformation
    optimizer = optax.chain(config.optimizer(1.0), rate, drop, make_attack(config, workers))
    schedule: optax.Schedule = Stretched(functools.partial(config.schedule, learning_rate), steps)
    way = _way(config, next(iter(others), None))
    if stages is not None:
        optimizer, way = stages.optimizer(optimizer), Staged(stages, steps)
        schedule, steps = _repeated(schedule, steps), steps * stages.count
    make = lambda **options: rules.compose(optimizer, rule, workers.axis, **layered(options, model))
    run = _run(
        config,
        described,
        workers,
        dataset,
        as_read,
        model,
        tx=make(**options),
        rule=rule,
        shards=shards,
        validation=split.validation,
        batch_size=batch_size,
        steps=steps,
        schedule=schedule,
        probe_period=row.barrier(options) if "probe_grad" in row.asks(options) else None,
        way=way,
    )
    return pace(config, run, make)


def _repeated(schedule: optax.Schedule, steps: int) -> Callable[[Any], Any]:
    return lambda step: schedule(step % steps)


def _run(
    config: Config,
    described: Config,
    workers: Workers,
    dataset: Dataset,
    as_read: Dataset,
    model: Model,
    **others: Any,
) -> Run:
    """A run of a configuration, with what depends on how it learns in `others`."""
    task, until = make_task(config, model, dataset), None
    if config.until is not None:
        held_out = config.validation > 0
        until = targets.read(config.until, task.headline, argument="until", validation=held_out)
    fields: dict[str, Any] = {
        "batch_size": config.batch_size,
        "microbatches": config.microbatches,
        "seed": config.seed,
        "gradient": None if config.gradient.factory == "plain" else config.gradient,
        "features": config.optimizer.make in LOG_LINEAR,
        "shared_noise": config.shared_noise,
        "local": config.local,
        "batch_norm": config.batch_norm,
        "eval_every": config.eval_every,
        "eval_models": config.eval_models,
        "eval_examples": config.eval_examples,
        "log_every": config.log_every,
        "checkpoint_every": config.checkpoint_every,
        "checkpoint_seconds": config.checkpoint_seconds,
        "revive_every": config.revive_every,
        "until": until,
        "read_ahead": config.read_ahead,
        "read_processes": config.read_processes,
        "tensorboard": config.tensorboard,
        "wandb": config.wandb,
        "elastic": config.base_workers > 0,
        "unwrapped": lambda given: as_read if given is dataset else given,
        "description": described.plain(),
        "completed": completed,
    }
    return Run(workers=workers, task=task, dataset=dataset, **fields | others)


def _grouped(config: Config, workers: Workers) -> Config:
    """With the groups of a hierarchical rule, which are so also in what the run records.

    On whatever devices it is opened later, its state has the same form.
    """
    given = config.rule.options()
    options = rules.row(config.rule.factory).grouped(given, workers.groups)
    if options is given:
        return config
    return dataclasses.replace(config, rule=dataclasses.replace(config.rule, **options))


def _check_shares(config: Config, options: dict[str, Any]) -> None:
    """Raises a ValueError where a state that is split over workers is to be made anew."""
    if options.get("shard_state") is not None and (config.base_workers or config.revive_every):
        raise ValueError(
            f"rule.shard_state={options['shard_state']}, base_workers={config.base_workers}, "
            f"revive_every={config.revive_every}: allowed is None, or 0 for these two; no other "
            f"worker has a worker's share of the state"
        )


def _start(config: Config, kind: language_models.Kind | None) -> Start | None:
    if config.start is None:
        return None
    if kind == "pretrained":
        return PretrainedStart(config.start, config.start_prefix)
    read = functools.partial(opening.read_start, config.start, config.start_from, build)
    if kind == "run":
        return RunStart(config.start, read, config.start_prefix)
    return Start(read, config.start_prefix)


def _way(config: Config, others: Workers | None) -> Way:
    """How the run advances; asynchronous ones begin as others, and are changed by `pace`."""
    chosen = {
        f"round_steps={config.round_steps}": config.round_steps > 1,
        f"overlap={config.overlap!r}": others is not None,
        f"asynchronous={config.asynchronous}": config.asynchronous,
    }
    if sum(chosen.values()) - is_bounded(config) > 1:
        given = ", ".join(name for name, is_set in chosen.items() if is_set)
        raise ValueError(f"{given}: allowed is one of them; a run advances in one of these ways")
    if others is not None:
        return Overlap(others)
    return Rounds(config.round_steps) if config.round_steps > 1 else EveryStep()
