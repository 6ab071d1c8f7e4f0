"""Trains several configurations with several seeds each, and compares them.

`jaxdist sweep --configs digits --rule local_sgd mgrawa --seeds 0 1 2 --workdir DIR`
trains into DIR/<configuration>/seed_<seed>, in one process, and leaves a plot, a table and a JSON
file in DIR. The same command again goes on where it stopped, and trains nothing twice. With several
values for a flag, `--rule.period 4 8`, it is a grid: DIR/<configuration>,rule.period=4/seed_<seed>
and so on; several rules, `--rule mgrawa lgrawa`, are DIR/<configuration>,rule=mgrawa/seed_<seed>,
and several federated algorithms, `--algorithm fedavg scaffold`, likewise.
What is wrong with any of the runs is reported before the first is trained. A run that diverges is
recorded in its folder, and the sweep continues with the next.
"""

import argparse
import bisect
import dataclasses
import fnmatch
import functools
import itertools
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

from jaxdist import cli, recipes
from jaxdist._compat import configs as old_configs
from jaxdist._compat import flags as old_flags
from jaxdist.cli import flags

if TYPE_CHECKING:
    from jaxdist.config import Config
    from jaxdist.training import Run

PROG = "jaxdist sweep"


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the command line, trains what is not trained yet, and compares."""
    argv = sys.argv[1:] if argv is None else list(argv)
    parser = cli.Parser(
        prog=PROG,
        usage=f"{PROG} --configs NAME NAME --seeds 0 1 2 --workdir DIR [--epochs 5 ...]",
        description="Train every recipe with every seed and compare the results. Giving several "
        "values to a flag, such as --rule.period 4 8 16, makes one configuration per value. "
        "Several such flags make a grid of all combinations.",
        epilog="Every setting of a recipe is also a flag, which applies to all recipes in the "
        "sweep. To list these flags, use --configs NAME --help.",
        add_help=False,
    )
    parser.add_argument("--configs", nargs="+", help="recipe names, patterns ('digits_*') or files")
    parser.add_argument("--seeds", help="random seeds to train with", metavar="SEED")
    parser.add_argument(
        "--workdir",
        type=cli.location,
        help="folder or gs:// address for the runs and the comparison",
    )
    parser.add_argument(
        "--bytes_budget",
        help="choose each rule's period so that a worker sends at most this many bytes",
    )
    cli.add_unfinished_status(parser)
    asked = cli.peek(parser, argv, "configs")
    with cli.clean_errors(asked.traceback, asked.unfinished_status):
        cli.run_imports(asked.imports)
        _sweep(argv, asked)


def _expand(patterns: Sequence[str], workdir: Path | None = None, old: bool = True) -> list[str]:
    """The names that the patterns match, in order, each once.

    Args:
        patterns: names, patterns and files.
        workdir: the folder of the sweep, which may show that it began with the names of 0.1.0.
        old: whether patterns may match those names.

    Raises:
        ValueError: for a pattern that matches none.
    """
    if twice := [pattern for pattern in dict.fromkeys(patterns) if patterns.count(pattern) > 1]:
        old_flags.repeated(f"configs: {twice[0]!r}", patterns.count(twice[0]))
    names = recipes.available()
    patterns = [old_configs.of_path(pattern, names) for pattern in patterns]

    def matching(pattern: str) -> list[str]:
        among = old_configs.candidates(pattern, names)
        if old:
            return old_configs.matches(pattern, among, workdir)
        return fnmatch.filter(among, pattern)

    matches = [matching(pattern) or [pattern] for pattern in patterns]
    for (first, *_), pattern in zip(matches, patterns, strict=True):
        if first == pattern and set("*?[") & {*pattern} and not Path(pattern).exists():
            raise ValueError(f"configs: {pattern!r} matches no configuration; --list shows them")
    return list(dict.fromkeys(name for match in matches for name in match))


def _choices(flag: str, given: Sequence[str]) -> Sequence[str | None]:
    """The values of a flag, each once; [None] without: each configuration keeps its own.

    Raises:
        ValueError: if one is given twice.
    """
    shown = [flags.in_folder(value) for value in given]
    if twice := [value for value in shown if shown.count(value) > 1]:
        raise ValueError(f"{flag}: {twice[0]!r} is given {shown.count(twice[0])} times")
    return given or [None]


class Job(NamedTuple):
    """A configuration of a sweep: its command line's values, and the sources of these."""

    arguments: Any
    given: Sequence[flags.Given]  # the flags, with its own rule or algorithm only


def _sweep(argv: Sequence[str], asked: argparse.Namespace) -> None:
    jobs: dict[str, Job] = {}
    choices = _choices("--rule", asked.rules), _choices("--algorithm", asked.algorithms)
    configs = _expand(asked.configs, asked.workdir, old=not (asked.rules or asked.algorithms))
    for config, *chosen in itertools.product(configs, *choices):
        for name, job in _jobs(argv, config, asked.parts, *chosen):
            if name in jobs:
                raise ValueError(
                    f"configs: two are named {name!r}, and would train into one folder; rename one"
                )
            jobs[name] = job
    first = next(iter(jobs.values())).arguments
    seeds, target = first.seeds, first.target
    options = {"progress": first.progress, "allow_changed_data": first.allow_changed_data}
    cli.check_seeds(seeds)
    cli.start(max(job.arguments.run.devices for job in jobs.values()))

    from jaxdist.config import paced
    from jaxdist.reporting import comparison
    from jaxdist.training import DivergedError, multihost, train

    comparison.check_replaceable(asked.workdir)
    todo, timelines = _checked(jobs, seeds, asked.workdir), {}
    diverged = []
    for (name, seed), config in todo.items():
        if multihost.is_main():
            print(f"{name}, seed {seed}", flush=True)
        folder = _folder(asked.workdir, name, seed)
        run, timeline = paced(config, workdir=folder)
        if timeline is not None:
            timelines.setdefault(name, timeline)
        try:
            _raise_if_diverged(folder, run)
            train(run, folder, **options)
        except DivergedError as error:
            diverged.append(error)
            if multihost.is_main():
                said = f"{name}, seed {seed} diverged by step {error.step}"
                print(f"warning: {said}; the sweep continues", file=sys.stderr, flush=True)
    if multihost.is_main():
        comparison.write(asked.workdir, list(jobs), seeds, target)
        if timelines:
            comparison.plot_timelines(timelines, asked.workdir / "timelines.png")
    if len(diverged) == len(todo):
        raise diverged[-1]


def _raise_if_diverged(folder: Path, run: "Run") -> None:
    """Raises the `DivergedError` of an earlier attempt at this very run, which would only recur."""
    from jaxdist.training import record

    if record.began_as(folder, run) and (error := record.divergence(folder)) is not None:
        raise error


def _jobs(
    argv: Sequence[str],
    config: str,
    parts: Sequence[str],
    rule: str | None,
    algorithm: str | None,
) -> Iterator[tuple[str, Job]]:
    """What one configuration makes, by the name of its folder: one job, or those of a grid."""
    from jaxdist.cli import ignored

    default = cli.load(config, parts, rule, algorithm)
    chosen = {"rule": rule, "algorithm": algorithm}
    named = [f"{slot}={flags.in_folder(value)}" for slot, value in chosen.items() if value]
    name = ",".join([Path(config).stem, *named])
    kind = _arguments(default)
    given = cli.check_flags(argv, kind, default, config)
    alone = lambda flag: flag._replace(values=[chosen[flag.name]]) if flag.name in chosen else flag
    own = [alone(flag) for flag in given]
    named = ignored.given(own)
    if "seed" in named:
        old_flags.ignored("--seed", "a sweep trains with each of --seeds SEED SEED ...")
    if {"bytes_budget", "rule.period"} <= {*named}:
        old_flags.ignored(named["rule.period"], "--bytes_budget chooses the period")
    unused = {"seed", "rule.period"} if "bytes_budget" in named else {"seed"}  # they make no grid
    of_config = {n: c for n, c in flags.counts(type(default), default).items() if n not in unused}
    flags.check_single(given, {n: c for n, c in flags.counts(kind).items() if n not in of_config})
    for values, words in flags.grid(given, of_config):
        job = Job(cli.parse(kind, words, PROG), own)
        yield ",".join([name, values]) if values else name, job


def _checked(
    jobs: Mapping[str, Job], seeds: Sequence[int], workdir: Path
) -> "dict[tuple[str, int], Config]":
    """The configuration of each run, by name and seed, once all are known to be trainable.

    Raises:
        ValueError: if data are missing, a rule does not fit, or a folder holds another run: what
            training would find, of all runs before the first of them is trained.
    """
    import jax

    from jaxdist.cli import ignored
    from jaxdist.config import paced
    from jaxdist.training import record, targets
    from jaxdist.training.advance import make_advance
    from jaxdist.training.checkpoint import steps_in
    from jaxdist.training.due import traffic_of
    from jaxdist.training.evaluate import evaluated
    from jaxdist.training.state import initial_model

    todo, headline = {}, None
    for name, (arguments, given) in jobs.items():
        for seed in seeds:
            try:
                config = dataclasses.replace(arguments.run, seed=seed)
                folder = _folder(workdir, name, seed)
                if arguments.bytes_budget is not None:
                    config = within(config, arguments.bytes_budget, folder)
                run, _ = paced(config, workdir=folder)
                record.check_free(folder, run, allow_changed_data=arguments.allow_changed_data)
                if run.start is not None and not steps_in(folder / record.CHECKPOINTS):
                    run.start.given(jax.eval_shape(functools.partial(initial_model, run)))
                todo[name, seed] = config
                if seed != seeds[0]:  # what follows is alike with all
                    continue
                ignored.check(config, run, given)
                make_advance(run, traffic_of(run))
                first = headline or run.task.headline
                if (headline := run.task.headline) != first:
                    raise ValueError(
                        f"it is judged by {headline.title}, those before it by {first.title}: give "
                        f"configurations of one task"
                    )
                if arguments.target is not None:
                    target = targets.read(arguments.target, headline)
                    if target.name != headline.test:
                        targets.check(target, evaluated(run))
                if run.until is not None:
                    targets.check(run.until, evaluated(run), argument="until")
            except ValueError as error:
                raise ValueError(f"{name}, seed {seed}: {error}; nothing was trained") from error
    return todo


def _folder(workdir: Path, name: str, seed: int) -> Path:
    return workdir / name / f"seed_{seed}"


def _arguments(default: "Config") -> type:
    import tyro

    @dataclasses.dataclass(frozen=True)
    class Arguments:
        """Train every recipe with every seed and compare the results.

        Giving several values to a single-valued flag, such as --rule.period 4 8 16, makes one
        configuration per value. Several such flags make a grid of all combinations. The values
        appear in each configuration's folder name and table row.

        Attributes:
            configs: Recipe names, patterns such as 'digits_*', or paths of .py files.
            workdir: Folder or gs:// address for the runs and for the comparison.
            parts: Replace components in every recipe, such as 'shards=dirichlet(alpha=0.1)'.
            imports: Python files that register your own components.
            seeds: Random seeds to train with, replacing the recipe's seed.
            rules: Rules to compare, such as mgrawa or 'easgd(period=8)'. Each replaces the recipe's
                rule in a configuration of its own.
            algorithms: Federated algorithms to compare, such as fedavg or 'fedprox(mu=0.1)'. Each
                makes a configuration of its own.
            bytes_budget: Give each rule the shortest period at which a worker sends at most this
                many bytes in the whole run.
            target: Report in the table when each run first reached this target. A number refers to
                the task's primary metric: on the validation split if all runs have one, otherwise
                on the test set. For any other evaluation metric, write NAME=VALUE (such as
                test_loss=0.5), 'NAME>=VALUE' or 'NAME<=VALUE'.
            progress: Show a progress bar for each run.
            allow_changed_data: Resume runs although the data differs from what they trained on.
            unfinished_status: Exit status of a run that saved and stopped early on SIGTERM. Use 75
                so that a scheduler can tell it from a finished run.
            traceback: Show the full traceback of an error.
        """

        configs: tuple[str, ...]
        workdir: Path
        run: Annotated[type(default), tyro.conf.arg(name="")] = default
        parts: Annotated[tuple[str, ...], tyro.conf.arg(name="with")] = ()
        imports: Annotated[tuple[str, ...], tyro.conf.arg(name="import")] = ()
        seeds: tuple[int, ...] = (0,)
        rules: Annotated[tuple[str, ...], tyro.conf.arg(name="rule")] = ()
        algorithms: Annotated[tuple[str, ...], tyro.conf.arg(name="algorithm")] = ()
        bytes_budget: float | None = None
        target: str | None = None
        progress: bool = True
        allow_changed_data: bool = False
        unfinished_status: int = 0
        traceback: bool = False

    return Arguments


def within(config: "Config", budget: float, workdir: Path | None = None) -> "Config":
    """The configuration with the shortest period of its rule that keeps to a budget.

    Args:
        config: a configuration whose rule has a period.
        budget: bytes that each worker may send in the whole run.
        workdir: the run's folder, if it may exist already.

    Raises:
        ValueError: if the rule has no period, or sends more with any period.
    """
    import jax
    import optax

    from jaxdist import rules
    from jaxdist.config import build
    from jaxdist.training.state import initial_trained

    run, rule = build(config, workdir=workdir), config.rule
    if "period" not in rule.options():
        raise ValueError(
            f"bytes_budget={budget:g}: allowed are rules with a period to choose; {run.rule!r} has "
            f"no period"
        )
    params, _ = jax.eval_shape(lambda: initial_trained(run))
    drop = config.drop(run.sampler.steps_per_epoch, total_steps=run.steps, axis=run.workers.axis)
    optimizer = optax.chain(config.optimizer(0.0), drop)

    def sent(period: int) -> int:
        options = rule.options() | {"period": period}
        tx = rules.compose(optimizer, run.rule, run.workers.axis, **options)
        chosen = dataclasses.replace(run, tx=tx)
        return run.way.traffic(chosen, params).bytes_sent(0, run.steps)

    periods = range(1, run.steps + 1)
    index = bisect.bisect_left(periods, True, key=lambda period: sent(period) <= budget)
    if index == len(periods):
        least = sent(periods[-1])
        raise ValueError(
            f"bytes_budget={budget:g}: allowed are bytes from {least:,}; the rule {run.rule!r} "
            f"sends at least as many"
        )
    return dataclasses.replace(config, rule=dataclasses.replace(rule, period=periods[index]))
