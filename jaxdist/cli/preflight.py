"""What a configuration will do on accelerators that are not there, before they are rented.

`jaxdist preflight --config digits --rule mgrawa --on v5e:4x4` compiles the run's programs for that
machine with its own compiler, and says whether they fit, what they send, and how long they take at
best. Several rules or machines make one table of them. Nothing is trained and nothing written.
"""

import argparse
import dataclasses
import itertools
import json
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Any

from jaxdist import cli
from jaxdist.cli import flags
from jaxdist.reporting.preflight import progress, show, show_all

if TYPE_CHECKING:
    from jaxdist.config import Config

PROG = "jaxdist preflight"
DOES_NOT_FIT = 4
"""The exit status if any of the runs needs more memory than its chips have."""


@dataclasses.dataclass(frozen=True)
class Assumed:
    """Hardware figures that the estimates assume. They do not change the compiler's target.

    Attributes:
        memory: Memory per chip, in bytes.
        flops: Floating-point operations per second of the matrix units.
        bandwidth: Memory bandwidth, in bytes per second.
        inside: Bytes per second from a chip to other chips of its slice or host.
        between: Bytes per second from a chip to other slices or hosts.
        latency: Message latency within a slice or host, in seconds.
        latency_between: Message latency between slices or hosts, in seconds.
    """

    memory: float | None = None
    flops: float | None = None
    bandwidth: float | None = None
    inside: float | None = None
    between: float | None = None
    latency: float | None = None
    latency_between: float | None = None


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the command line, compiles, and prints what was found; the last line is JSON."""
    argv = sys.argv[1:] if argv is None else list(argv)
    parser = cli.Parser(
        prog=PROG,
        usage=f"{PROG} --config NAME --on v5e:4x4 [v5e:16x16*2 h100:2x8 ...] [--rule easgd ...]",
        description="Compile a recipe ahead of time for TPUs or GPUs, without access to them, and "
        "estimate its memory, communication and step time.",
        epilog="Every value of a recipe is a flag: --config NAME --help lists them all.",
        add_help=False,
    )
    parser.add_argument("--config", help="a recipe's name, a .py file, or a run's config.json")
    parser.add_argument("--on", nargs="+", help="TPU slices or GPU hosts: v5e:4x4, h100:2x8")
    given = cli.peek(parser, argv, "config")
    with cli.clean_errors(given.traceback):
        if not given.on:
            raise ValueError("--on: allowed are machines, as v5e:4x4 or h100:2x8; none is given")
        cli.run_imports(given.imports)
        if given.algorithms:
            raise ValueError("--algorithm: federated rounds cannot be compiled beforehand yet")
        _preflight(argv, given)


def _preflight(argv: Sequence[str], given: argparse.Namespace) -> None:
    import jax

    jax.config.update("jax_platforms", "cpu")  # the machines are not there

    from jaxdist.config import language_models
    from jaxdist.preflight import preflight, target, without_data

    read = lambda rule: _arguments(argv, cli.load(given.config, given.parts, rule), given.config)
    asked = {rule: read(rule) for rule in given.rules or [None]}
    machines, found = [target(name) for name in given.on], []
    for (rule, (arguments, names)), machine in itertools.product(asked.items(), machines):
        machine = dataclasses.replace(machine, chip=_chip(machine.chip, arguments.chip))
        config = _placed(arguments.run, len(machine.devices), "workers" in names)
        name = given.config + (f", {rule}" if rule else "")
        config, assumed = without_data(language_models.resolved(config), arguments.shapes)
        run = _build(config, machine.devices)
        language_models.check_given(arguments.run, run.description, {n: f"--{n}" for n in names})
        print(f"Compiling {name} for {machine.name}. {assumed or ''}".strip(), file=sys.stderr)
        options = {"saved_workers": arguments.saved_workers, "quick": arguments.quick}
        try:
            report = preflight(run, machine, show=progress, **options)
        except jax.errors.JaxRuntimeError as error:
            print(file=sys.stderr)  # ends the line of progress
            (first, *_), notes = str(error).splitlines(), getattr(error, "__notes__", [])
            raise ValueError(" ".join(["the compiler failed", *notes]) + f": {first}") from error
        show(name, report)
        found.append((name, report))
    if len(found) > 1:
        show_all(found)
    print(json.dumps([{"name": name} | report.plain() for name, report in found]))
    if any(report.missing for _, report in found):
        raise SystemExit(DOES_NOT_FIT)


def _build(config: "Config", devices: Sequence[Any]) -> Any:
    from jaxdist.config import build

    return build(config, devices)


def _placed(config: "Config", chips: int, asked: bool) -> "Config":
    """The configuration with a worker on each of the machine's parts, if no number was asked for.

    Raises:
        ValueError: if the chips do not split into workers.
    """
    inside, mesh = config.mesh.devices, config.mesh
    if chips % inside:
        raise ValueError(
            f"mesh.fsdp={mesh.fsdp}, mesh.tensor={mesh.tensor} on {chips} chips: allowed is what "
            f"divides them"
        )
    if asked and config.workers:
        return config
    return dataclasses.replace(config, workers=chips // inside)


def _chip(chip: Any, assumed: Assumed) -> Any:
    from jaxdist.checks import check_above

    changes = {k: v for k, v in dataclasses.asdict(assumed).items() if v is not None}
    for name, value in changes.items():
        check_above(f"chip.{name}", value)
    return dataclasses.replace(chip, **changes)


def _arguments(argv: Sequence[str], default: "Config", config: str) -> tuple[Any, list[str]]:
    import tyro

    from jaxdist.preflight import Shapes

    @dataclasses.dataclass(frozen=True)
    class Arguments:
        """Compile a recipe ahead of time for TPUs or GPUs, without access to them.

        Attributes:
            config: A recipe's name (see --list), a .py file that sets `config`, or a run's
                config.json.
            on: TPU slices such as v5e:4x4 or v5e:16x16*2, or GPU hosts such as h100:2x8.
            parts: Replace components, such as 'model=cnn' or 'shards=dirichlet(alpha=0.1)'.
            rules: Rules to compare, such as easgd or 'easgd(period=8)'.
            imports: Python files that register your own components.
            chip: Hardware figures that the estimates assume.
            shapes: The shapes of a data set whose files are not on this machine.
            saved_workers: Also check resuming from a checkpoint with this many workers. The default
                is base_workers, if set.
            quick: Compile for TPUs with the least optimisation. This is several times faster, but
                the figures are approximate.
            traceback: Show the full traceback of an error.
        """

        config: str
        on: tuple[str, ...]
        run: Annotated[type(default), tyro.conf.arg(name="")] = default
        parts: Annotated[tuple[str, ...], tyro.conf.arg(name="with")] = ()
        rules: Annotated[tuple[str, ...], tyro.conf.arg(name="rule")] = ()
        imports: Annotated[tuple[str, ...], tyro.conf.arg(name="import")] = ()
        chip: Assumed = Assumed()
        shapes: Shapes = dataclasses.field(default=Shapes())
        saved_workers: int | None = None
        quick: bool = False
        traceback: bool = False

    asked = cli.check_flags(argv, Arguments, default, config)
    flags.check_single(asked, flags.counts(Arguments))
    names = [flags.positive(each.name) for each in asked]
    return cli.parse(Arguments, argv, PROG), names
