"""Trains one configuration: `jaxdist train --config digits_mgrawa --workdir DIR`.

`--list` shows the configurations; `--config NAME --help` shows all that can be changed in one.
"""

import argparse
import dataclasses
import math
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from jaxdist import cli
from jaxdist.cli import flags

if TYPE_CHECKING:
    from jaxdist.config import Config
    from jaxdist.tasks import Headline

PROG = "jaxdist train"
COMMON = """\
common overrides:
  --workers N           number of workers; 0 for as many as the devices can hold
  --epochs X, --steps N length of the run
  --batch_size N        examples per worker and step
  --learning_rate X     peak learning rate
  --rule.period N       local steps between syncs
  --seed N              random seed
  --start PATH          initial parameters: a run, an export or a pretrained model (hf://...)
  --lora.rank N         train low-rank adapters only; --freeze PATTERN... freezes parameters

Every value of a recipe is a flag: `jaxdist train --config NAME --help` lists them all.

examples:
  jaxdist train --config digits_mgrawa --workdir runs/first
  jaxdist train --config digits --rule diloco --rule.period 8 --workdir runs/diloco
  jaxdist train --config finetune_lm --start hf://distilbert/distilgpt2 --data.path my.txt \\
      --workdir runs/tuned"""


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the command line, trains, and prints how it went."""
    argv = sys.argv[1:] if argv is None else list(argv)
    parser = cli.Parser(
        prog=PROG,
        usage=f"{PROG} --config NAME --workdir DIR [--rule easgd --rule.period 16 --seed 1 ...]",
        description="Train one recipe. Run the same command again to resume.",
        epilog=COMMON,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        add_help=False,
    )
    parser.add_argument("--config", help="a recipe's name, a .py file, or a run's config.json")
    parser.add_argument(
        "--workdir", type=cli.location, help="folder or gs:// address for metrics and checkpoints"
    )
    cli.add_unfinished_status(parser)
    given = cli.peek(parser, argv, "config")
    with cli.clean_errors(given.traceback, given.unfinished_status):
        cli.run_imports(given.imports)
        rule = cli.single("--rule", given.rules)
        algorithm = cli.single("--algorithm", given.algorithms)
        _train(argv, given, cli.load(given.config, given.parts, rule, algorithm))


def _train(argv: Sequence[str], given: argparse.Namespace, default: "Config") -> None:
    import tyro

    @dataclasses.dataclass(frozen=True)
    class Arguments:
        """Train one recipe. Run the same command again to resume.

        Attributes:
            config: A recipe's name (see --list), a .py file that sets `config`, or a run's
                config.json.
            workdir: Folder or gs:// address for metrics, plots and checkpoints.
            parts: Replace components, such as 'model=cnn' or 'shards=dirichlet(alpha=0.1)'.
            rules: Replace the rule, such as easgd or 'easgd(period=8)'. Its options default to the
                recipe's settings for that rule; flags such as --rule.period change them.
            algorithms: Train with a federated algorithm, such as fedprox or 'fedprox(mu=0.1)'.
                Flags such as --algorithm.mu change its options.
            imports: Python files that register your own components.
            progress: Show a progress bar.
            profile: Trace a few early steps into WORKDIR/profile, for XProf and Perfetto.
            allow_changed_data: Resume although the data differs from what the run was trained on.
            base: When resuming, another copy of the model whose weights the run froze.
            unfinished_status: Exit status of a run that saved and stopped early on SIGTERM. Use 75
                so that a scheduler can tell it from a finished run.
            traceback: Show the full traceback of an error.
        """

        config: str
        workdir: Path
        run: Annotated[type(default), tyro.conf.arg(name="")] = default
        parts: Annotated[tuple[str, ...], tyro.conf.arg(name="with")] = ()
        rules: Annotated[tuple[str, ...], tyro.conf.arg(name="rule")] = ()
        algorithms: Annotated[tuple[str, ...], tyro.conf.arg(name="algorithm")] = ()
        imports: Annotated[tuple[str, ...], tyro.conf.arg(name="import")] = ()
        progress: bool = True
        profile: bool = False
        allow_changed_data: bool = False
        base: str | None = None
        unfinished_status: int = 0
        traceback: bool = False

    asked = cli.check_flags(argv, Arguments, default, given.config)
    flags.check_single(asked, flags.counts(Arguments))
    arguments = cli.parse(Arguments, argv, PROG)
    cli.start(arguments.run.devices)

    from jaxdist.cli import ignored
    from jaxdist.config import build
    from jaxdist.training import multihost, record, train

    run = build(arguments.run, workdir=given.workdir)
    ignored.check(arguments.run, run, asked)
    run = record.continued(given.workdir, run)
    finished = record.finished(given.workdir, run) is not None
    if run.task.split is not None and run.start is None and multihost.is_main():
        print("warning: without --start, the frozen weights are the initialiser's", file=sys.stderr)
    shown = {"progress": arguments.progress, "profile": arguments.profile}
    resuming = {"allow_changed_data": arguments.allow_changed_data, "base": arguments.base}
    summary = train(run, given.workdir, **resuming, **shown)
    if (diverged := record.divergence(given.workdir)) is not None:  # finished by jaxdist 0.2.0
        raise diverged
    if multihost.is_main():
        if finished:
            print("this run was finished before: nothing was trained, traced or written now")
        report(summary, given.workdir, run.task.headline)


def report(summary: Mapping[str, Any], workdir: str | Path, headline: "Headline") -> None:
    """Prints how a run ended, and where its files are."""
    from rich.console import Console
    from rich.text import Text

    from jaxdist import storage

    summary = {name: math.nan if value is None else value for name, value in summary.items()}
    workers = [math.nan if value is None else value for value in summary.get(headline.workers, [])]
    rows = {headline.title: f"{summary[headline.test]:.4f}  at the mean of the workers"}
    if workers:
        rows[""] = f"{min(workers):.4f} to {max(workers):.4f}  of each worker alone"
    if headline.validation in summary:
        rows[headline.validation.replace("_", " ")] = f"{summary[headline.validation]:.4f}"
    if "accuracy_matrix" in summary:
        tasks = " ".join(f"{value:.3f}" for value in summary["task_accuracies"])
        rows["average accuracy"] = f"{summary['average_accuracy']:.4f}  over the tasks: {tasks}"
        rows["forgetting"] = f"{summary['forgetting']:.4f}"
    rows |= {
        "test loss": f"{summary['test_loss']:.4f}",
        "consensus distance": f"{summary['consensus_distance']:.4g}",
        "bytes sent": f"{summary['bytes_sent_per_worker']:,}  by a worker, on average",
        "time": f"{summary['seconds']:.1f} s for {summary['steps']} steps, with compiling",
        "plots": str(storage.absolute(workdir) / "plots"),
    }
    if "epsilon" in summary:
        rows["privacy"] = (
            f"epsilon {summary['epsilon']:.4g} at delta {summary['delta']:g} per client, for the "
            "models only and if the seed is secret"
        )
    console = Console(soft_wrap=True)
    console.print()
    for name, value in rows.items():
        console.print(Text.assemble((f"{name:19} ", "bold"), value))
    if summary.get("workers", len(workers)) > 1 and not summary["bytes_sent_per_worker"]:
        advice = "train for more steps, or lower --rule.period"
        print(f"warning: the workers never communicated; {advice}", file=sys.stderr)
