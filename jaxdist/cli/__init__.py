"""Code shared by the commands: early argument parsing, and error messages without tracebacks."""

import argparse
import contextlib
import os
import shutil
import sys
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from jaxdist import recipes
from jaxdist._compat import flags as old_flags
from jaxdist._compat.table import COMMANDS as OLD_COMMANDS
from jaxdist.cli import flags

if TYPE_CHECKING:
    from jaxdist.config import Config

T = TypeVar("T")

BAD_INPUT = 2
"""The exit status for a wrong argument. Running the command again cannot help."""

DIVERGED = 3
"""The exit status of a run that diverged. Running the command again repeats the failure."""


class Parser(argparse.ArgumentParser):
    """A parser that knows no abbreviations, and refuses a flag that is given twice.

    The commands of 0.1.0 still accept both, with a `DeprecationWarning`.
    """

    def __init__(self, **options: Any):
        super().__init__(allow_abbrev=False, **options)

    def parse_known_args(self, args=None, namespace=None):
        """As argparse's own, which `parse_args` calls too."""
        args = sys.argv[1:] if args is None else list(args)
        args = old_flags.spelled_out(self.prog, args, self._option_string_actions)
        first = next((i for i, word in enumerate(args) if word.startswith("-")), len(args))
        positional = any(not action.option_strings for action in self._actions)
        try:
            repeated = flags.repeated(args[first:] if positional else args)
        except ValueError as error:
            self.error(str(error))
        for name, times in repeated.items():
            if self.prog not in OLD_COMMANDS:
                self.error(f"--{name} is given {times} times; give it once")
            old_flags.repeated(f"--{name}", times)
        return super().parse_known_args(args, namespace)

    def command(self, words: Sequence[str]) -> list[str]:
        """The command after `--`; `jaxdist` means this installation, even if it is not on PATH."""
        if not words:
            self.error("a command is needed: [options] -- COMMAND ...")
        if words[0] == "jaxdist":
            return [sys.executable, "-m", *words]
        if shutil.which(words[0]) is None:
            self.error(f"{words[0]!r}: no such command")
        return list(words)

    def refuse(self, given: Sequence[str], names: Collection[str], why: str) -> None:
        """Ends the program if one of these flags, which would change nothing, was given.

        Args:
            given: the command line.
            names: of the flags, as "--port".
            why: the reason.
        """
        for flag in flags.split(given):
            if flag.word in names:
                self.error(f"{flag.word} would change nothing: {why}")


def path(text: str) -> Path:
    """A local path as an argument of a command: `type=path`."""
    from jaxdist.checks import local_path

    try:
        return local_path("it", text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error).removeprefix("it=")) from None


def location(text: str) -> Any:
    """A local path or a bucket address as an argument of a command: `type=location`."""
    from jaxdist import storage

    try:
        return storage.path("it", text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error).removeprefix("it=")) from None


def add_unfinished_status(parser: argparse.ArgumentParser) -> None:
    """Adds `--unfinished_status N`, whose value is for `clean_errors`."""
    parser.add_argument(
        "--unfinished_status",
        "--unfinished-status",
        type=_unfinished_status,
        default=0,
        metavar="N",
        help="exit status after SIGTERM has saved an unfinished run, such as 75 (default: 0)",
    )


def _unfinished_status(text: str) -> int:
    if not (text.isdecimal() and (int(text) == 0 or DIVERGED < int(text) <= 125)):
        raise argparse.ArgumentTypeError(
            f"{text}: expected 0, or a status from 4 to 125, such as 75 (1 means failure, 2 bad "
            "input and 3 divergence, and shells reserve those above 125)"
        )
    return int(text)


def peek(parser: argparse.ArgumentParser, argv: Sequence[str], needed: str) -> argparse.Namespace:
    """Reads what decides which flags there are; answers `--list` and a bare `--help` at once.

    Args:
        parser: knows the command's own arguments, and nothing of a configuration's.
        argv: the whole command line.
        needed: the argument without which nothing can be done.

    Returns:
        The command's own arguments, unchecked but for `needed` and paths; what was put in place of
        the rule, of the algorithm and of other parts of the configuration are its attributes
        `rules`, `algorithms` and `parts`, the user's own files `imports`.
    """
    parser.add_argument(
        "--with",
        dest="parts",
        nargs="+",
        action="extend",
        default=[],
        metavar="PART=FACTORY",
        help="replace components, such as 'model=cnn' or 'shards=dirichlet(alpha=0.1)'",
    )
    parser.add_argument(
        "--rule",
        dest="rules",
        nargs="+",
        action="extend",
        default=[],
        metavar="RULE",
        help="replace the rule, such as easgd or 'diloco(period=8)'",
    )
    parser.add_argument(
        "--algorithm",
        dest="algorithms",
        nargs="+",
        action="extend",
        default=[],
        metavar="ALGORITHM",
        help="use a federated algorithm, such as fedavg or 'fedprox(mu=0.1)'",
    )
    add_import(parser)
    parser.add_argument("--list", action="store_true", help="list the recipes and exit")
    parser.add_argument(
        "-h", "--help", action="store_true", help="show this help; with a recipe, all flags"
    )
    parser.add_argument(
        "--traceback", action="store_true", help="show the full traceback of an error"
    )
    known, _ = parser.parse_known_args(argv)
    if known.list:
        listed = recipes.available()
        width = max(map(len, listed))
        print("\n".join(f"{name:{width}}  {line}" for name, line in listed.items()))
        parser.exit()
    if not getattr(known, needed):
        if known.help:
            parser.print_help()
            parser.exit()
        parser.error(f"--{needed} is needed; --list shows the configurations")
    return known


def add_import(parser: argparse.ArgumentParser) -> None:
    """Adds `--import FILE`, which is read with `run_imports`."""
    parser.add_argument(
        "--import",
        dest="imports",
        nargs="+",
        action="extend",
        default=[],
        metavar="FILE",
        help="run Python files that register your own components (jaxdist.config.register)",
    )


def run_imports(files: Sequence[str]) -> None:
    """Runs the user's own files, which register factories.

    Raises:
        ValueError: if one is no Python file, or fails; it names the line.
    """
    from jaxdist.config import own  # JAX, which --list does without

    for file in files:
        own.run(file)


def load(
    name: str, parts: Sequence[str], rule: str | None = None, algorithm: str | None = None
) -> "Config":
    """The configuration of that name, with what these flags put in place of its parts.

    Raises:
        ValueError: if there is no such configuration, part, factory or option, or a part is given
            by its own flag too.
    """
    config = recipes.load(name, rule, algorithm)

    from jaxdist.config import override, read_component

    read = [read_component(part) for part in parts]
    for slot, _ in read:
        if (times := [each for each, _ in read].count(slot)) > 1:
            old_flags.repeated(f"--with {slot}=...", times)
        if {"rule": rule, "algorithm": algorithm}.get(slot) is not None:
            raise ValueError(f"--{slot} and --with {slot}=... are given: allowed is one of them")
    return override(config, **dict(read))


def single(flag: str, given: Sequence[str]) -> str | None:
    """The one value of a flag of which only a sweep takes several; None if it is not given.

    Raises:
        ValueError: if there are several.
    """
    if len(given) > 1:
        raise ValueError(f"{flag} {' '.join(given)}: allowed is one; a sweep takes more")
    return next(iter(given), None)


def check_flags(argv: Sequence[str], kind: type, config: "Config", name: str) -> list[flags.Given]:
    """The flags that were given, each of which the command or its configuration has.

    Args:
        argv: the command line.
        kind: the dataclass of all flags.
        config: the configuration.
        name: its name, for the errors.

    Raises:
        ValueError: for a flag that there is not, with the nearest one.
    """
    from jaxdist.config import SLOTS

    asked = flags.split(argv)
    parts = {slot: getattr(config, slot).factory for slot in SLOTS}
    flags.check(asked, flags.counts(kind), name, parts)
    return asked


def parse(kind: type[T], argv: Sequence[str], prog: str) -> T:
    """Reads the whole command line into `kind`, a dataclass."""
    import tyro

    return tyro.cli(kind, args=argv, prog=prog, use_underscores=True)


def check_seeds(seeds: Sequence[int]) -> None:
    """Checks the seeds of several runs.

    Raises:
        ValueError: if there is none, one comes twice, or is out of range.
    """
    from jaxdist.checks import check_integer

    for seed in seeds:
        check_integer("--seeds", seed, 0)
    if not seeds or len({*seeds}) < len(seeds):
        raise ValueError(f"--seeds={list(seeds)}: allowed are one or more, each given once")


def start(devices: int) -> None:
    """Starts JAX: joins the other processes if there are any, else forces host devices on a CPU.

    Raises:
        ValueError: if the environment asks for what there is not, as a platform without devices.
    """
    import jax

    from jaxdist.training import multihost
    from jaxdist.workers import force_host_devices

    multihost.initialize()
    if not jax.distributed.is_initialized():
        force_host_devices(devices)
    check_devices()


def check_devices() -> None:
    """Starts JAX's backend.

    Raises:
        ValueError: if it has none.
    """
    import jax

    try:
        jax.devices()
    except (RuntimeError, AssertionError) as error:  # the latter where jaxlib lacks the platform
        asked = os.environ.get("JAX_PLATFORMS")
        why = str(error).partition("\n")[0] or "this machine, or this jaxlib, has none"
        raise ValueError(f"JAX finds no device (JAX_PLATFORMS={asked!r}): {why}") from None


@contextlib.contextmanager
def clean_errors(traceback: bool, unfinished_status: int = 0) -> Iterator[None]:
    """Ends the program with one line: with status 2 where an argument turns out to be wrong.

    An error that comes through a file of the user's own names its line there. A run that was
    stopped and is saved ends with `unfinished_status`; one that lost a process, or could not write
    a file, with 1; one that diverged, with 3.
    """
    try:
        yield
    except (ValueError, OverflowError) as error:
        if traceback:
            raise
        from jaxdist.config import own

        print(f"error: {own.located(error) or error}", file=sys.stderr)
        raise SystemExit(BAD_INPUT) from None
    except KeyboardInterrupt:
        print(
            "interrupted: the same command resumes from the last checkpoint, if any",
            file=sys.stderr,
        )
        if (joined := sys.modules.get("jaxdist.training.multihost")) is not None:
            joined.leave(130)  # the others are not waited for
        raise SystemExit(130) from None
    except Exception as error:
        from jaxdist.config import own
        from jaxdist.training import divergence, faults, multihost, saving  # JAX is there anyway

        if isinstance(error, divergence.DivergedError) and not traceback:
            print(f"error: {error}", file=sys.stderr, flush=True)
            raise SystemExit(DIVERGED) from None
        failed = isinstance(error, faults.LostProcessError | OSError)
        if not (traceback or failed or isinstance(error, faults.PreemptedError)):
            if (message := own.located(error)) is None:
                raise
            print(f"error: {message}", file=sys.stderr)
            raise SystemExit(BAD_INPUT) from None
        if traceback and not (unfinished_status and isinstance(error, faults.PreemptedError)):
            raise
        print(f"{'error: ' * failed}{own.located(error) or error}", file=sys.stderr, flush=True)
        if failed and not isinstance(error, saving.SaveError):  # in which all processes fail
            multihost.leave(1)
        raise SystemExit(1 if failed else unfinished_status) from None
