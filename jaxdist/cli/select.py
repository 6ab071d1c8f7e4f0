"""Chooses the examples to label next: `jaxdist select --data photos --workdir labelling`."""

import argparse
import dataclasses
import hashlib
import json
import sys
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

from jaxdist import cli
from jaxdist.cli import flags

if TYPE_CHECKING:
    from jaxdist.active import Strategy
    from jaxdist.active.labelling import Labelling
    from jaxdist.config import Config
    from jaxdist.data.pools import Examples
    from jaxdist.training import Stage

PROG = "jaxdist select"
EPILOG = """\
Training takes the flags of `jaxdist train`, such as --steps, --start, --freeze and --workers.
`jaxdist select --data PATH --help` lists them, with the reader's options such as --data.size.

examples:
  jaxdist select --data photos --workdir labelling
  jaxdist select --data patients.csv --label outcome --count 20 --workdir labelling"""

_SMALL_RUN = {"steps": 300, "batch_size": 32, "learning_rate": 1e-3, "eval_every": 0}


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the sheets so far, trains on their labels, and writes the next sheet."""
    argv = sys.argv[1:] if argv is None else list(argv)
    parser = cli.Parser(
        prog=PROG,
        usage=f"{PROG} --data PATH --workdir DIR [--count 50 --strategy badge ...]",
        description="Write the next examples to label as a CSV sheet. Fill it in, and run the same "
        "command again.",
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        add_help=False,
    )
    add = parser.add_argument
    add("--data", type=cli.path, metavar="PATH", help="a folder of images, or a table")
    add("--workdir", type=cli.path, metavar="DIR", help="folder for the sheets, labels and runs")
    add("--label", metavar="COLUMN", help="a table's column of labels, empty where there is none")
    add("--classes", nargs="+", default=(), metavar="NAME", help="default: those in the data")
    add("--count", type=int, default=50, metavar="N", help="examples in a sheet (default: 50)")
    add("--strategy", default="badge", help="such as badge (default), margin, core_set or random")
    add("--separator", choices=",;", default=",", metavar="MARK", help="of new sheets: ',' or ';'")
    add("--config", help="a recipe to train with (default: 300 steps of Adam on one worker)")
    add("--model", help="such as resnet20 (default: cnn for a folder, mlp for a table)")
    given = cli.peek(parser, argv, "data")
    if given.workdir is None and not given.help:
        parser.error("--workdir is needed")
    with cli.clean_errors(given.traceback):
        cli.run_imports(given.imports)
        _select(given, argv, parser.parse_known_args(argv)[1])


def _select(given: argparse.Namespace, argv: Sequence[str], rest: Sequence[str]) -> None:
    config, progress = _configuration(given, rest)
    if given.count < 1:
        raise ValueError(f"--count={given.count}: expected at least 1")
    if given.workdir.resolve().is_relative_to(given.data.resolve()):
        raise ValueError(f"--workdir {given.workdir} must be outside of --data {given.data}")
    cli.start(config.devices)

    import jax

    from jaxdist import active, names
    from jaxdist.active import labelling, scoring
    from jaxdist.data.labelled import examples_of
    from jaxdist.training.lock import Lock

    if jax.process_count() > 1:
        raise ValueError(f"{PROG} runs in one process; start it without `jaxdist launch`")
    strategy = names.make_one(active.STRATEGIES, given.strategy, active.Strategy, "strategy")
    assert strategy is not None
    scoring.check(strategy)
    labelling.check_workdir(given.workdir)
    examples = examples_of(config.data.options())
    given.workdir.mkdir(parents=True, exist_ok=True)
    with Lock(given.workdir):
        so_far = labelling.Labelling(given.workdir, examples, given.separator)
        _print_status(examples, so_far, given.workdir / labelling.LABELS)
        if so_far.is_waiting:
            print(
                "No new labels since the last sheet. Fill in some rows, save, and run this again."
            )
            return
        round_ = _Round(given, config, flags.split(argv), examples, so_far, progress)
        if not (chosen := round_.choose(strategy)):
            print("Nothing is left to select.")
            return
        print(
            f"Wrote {len(chosen)} examples to {so_far.ask(chosen)}. Fill in its column 'label' "
            f"with a class or 'skip', save it as CSV, and run this command again."
        )


def _configuration(given: argparse.Namespace, rest: Sequence[str]) -> tuple["Config", bool]:
    """The configuration with the user's data and flags, and whether to show progress."""
    import tyro

    from jaxdist.config import Config, component, override

    if not (given.help or given.data.exists()):
        raise ValueError(f"--data {given.data} does not exist")
    if not given.help and given.data.is_dir() == (given.label is not None):
        raise ValueError(
            f"--data {given.data}: a table needs --label COLUMN, and a folder of images takes none"
        )
    slots = {part.partition("=")[0].strip() for part in given.parts}
    asked = {flag.name for flag in flags.split(rest)}
    fixed = {"data.path", "data.label", "data.labels", "data.classes"}
    if wrong := sorted(asked & fixed | slots & {"data"}):
        raise ValueError(f"{PROG} sets {wrong[0]} itself, from --data, --label and --classes")
    parts = [*given.parts, *([f"model={given.model}"] if given.model else [])]
    rule = cli.single("--rule", given.rules)
    algorithm = cli.single("--algorithm", given.algorithms)
    if given.config is None:
        usual = {"optimizer": "adamw", "model": "mlp" if given.label else "cnn"}
        slots |= {"model"} if given.model else set()
        parts += [f"{slot}={factory}" for slot, factory in usual.items() if slot not in slots]
        default = cli.load("digits", parts, rule or "average_gradients", algorithm)
        default = override(default, **_SMALL_RUN, workers=2 if rule else 1)
    else:
        default = cli.load(given.config, parts, rule, algorithm)
    if "epochs" in asked:
        default = override(default, steps=None)
    options = {"path": str(given.data), "classes": tuple(given.classes), "test_fraction": 0.0}
    if given.label is None:
        data = component("data", "labelled_images", **options)
    else:
        data = component("data", "labelled_table", label=given.label, **options)
    default = override(default, data=data)
    fields: Any = [
        ("run", Annotated[Config, tyro.conf.arg(name="")], default),
        ("progress", bool, True),
    ]
    kind = dataclasses.make_dataclass("Arguments", fields, frozen=True)
    checked = cli.check_flags(rest, kind, default, given.config or "select")
    flags.check_single(checked, flags.counts(kind))
    arguments: Any = cli.parse(kind, [*rest, *["--help"] * given.help], PROG)
    return arguments.run, arguments.progress


def _print_status(examples: "Examples", so_far: "Labelling", labels: Path) -> None:
    counts = Counter(so_far.labels.values())
    labelled = sum(counts[name] for name in examples.classes)
    each = ", ".join(f"{name} {counts[name]}" for name in examples.classes)
    print(f"{labelled} of {len(examples.keys)} examples are labelled ({each}); see {labels}.")
    if skipped := len(so_far.labels) - labelled:
        print(f"{skipped} skipped.")
    for file, count in Counter(so_far.waiting.values()).items():
        print(f"{count} rows of {file} are still blank, and can be filled in at any time.")


@dataclasses.dataclass(frozen=True)
class _Round:
    """One training on the labels so far, and the choice that follows it."""

    given: argparse.Namespace
    config: "Config"
    asked: Sequence[flags.Given]
    examples: "Examples"
    so_far: "Labelling"
    progress: bool

    def choose(self, strategy: "Strategy") -> list[int]:
        """The examples of the next sheet; none of them is a corrupt image."""
        import jax
        import numpy as np

        from jaxdist import active
        from jaxdist.active import scoring
        from jaxdist.data.labelled import class_indices

        examples, so_far, source = self.examples, self.so_far, self.examples.source
        y = class_indices(examples, so_far.labels)
        taken = so_far.labels.keys() | so_far.waiting.keys()
        allowed = np.array([key not in taken for key in examples.keys])
        seen: dict[str, np.ndarray] = {}
        if allowed.sum() <= self.given.count or not strategy.needs:
            strategy = active.random()
        elif len(np.unique(y[y >= 0])) < 2:
            print("Fewer than two classes have a label, so this sheet is a random sample.")
            strategy = active.random()
        else:
            trained = self._trained(strategy, int((y >= 0).sum()))
            seen = scoring.outputs_of(trained, strategy, source)
        key = jax.random.fold_in(jax.random.key(self.config.seed), so_far.number)
        labels = np.where(y < 0, active.UNLABELLED, y)
        broken = getattr(source, "broken", {})  # filled in as images are decoded
        while True:
            allowed[list(broken)] = False
            if not (count := min(self.given.count, int(allowed.sum()))):
                return []
            chosen = scoring.select(strategy, active.View(key, allowed, labels, **seen), count)
            source[chosen]
            if broken.keys().isdisjoint(chosen.tolist()):
                return chosen.tolist()

    def _trained(self, strategy: "Strategy", labelled: int) -> "Stage":
        """Trains in a folder named after the labels and the flags, so a repeat resumes there."""
        from jaxdist import config, training
        from jaxdist.active import labelling, scoring
        from jaxdist.cli import ignored
        from jaxdist.files import write_atomically

        table, chosen = self.so_far.table(), self._fitted(labelled)
        about = json.dumps([chosen.plain(), self.examples.keys], sort_keys=True).encode()
        name = f"round_{self.so_far.number:03}_{hashlib.sha256(table + about).hexdigest()[:8]}"
        folder = self.given.workdir / labelling.RUNS / name
        write_atomically(folder / labelling.LABELS, table)
        chosen = config.override(chosen, data={"labels": folder / labelling.LABELS})
        run = config.build(chosen, workdir=folder)
        ignored.check(chosen, run, self.asked)
        scoring.check(strategy, run.task)
        summary = training.train(run, folder, progress=self.progress)
        is_tested = self.examples.tested or chosen.data.options()["test_fraction"]
        headline, on = run.task.headline, "held-out" if is_tested else "training"
        print(f"Trained {folder}: {headline.name} {summary[headline.test]:.3f} on {on} examples.")
        loaded = training.load(folder, run)
        return training.Stage(loaded.run, 0, loaded.train_state, lambda: None, {})

    def _fitted(self, labelled: int) -> "Config":
        """The configuration with no more workers, and no larger batch, than the labels can fill."""
        import jax

        config = self.config
        held_out = 0 if self.examples.tested else config.data.options()["test_fraction"]
        usable = max(int(labelled * (1 - held_out) * (1 - config.validation)) - bool(held_out), 1)
        wanted = config.workers or max(jax.device_count() // config.devices_per_worker, 1)
        workers = min(wanted, usable)
        parts = min(config.microbatches, usable // workers)
        batch = min(config.batch_size, usable // workers) // parts * parts
        if workers < wanted or batch < config.batch_size:
            print(f"Few labels so far: training {workers} worker(s) with batches of {batch}.")
        return dataclasses.replace(config, workers=workers, batch_size=batch, microbatches=parts)
