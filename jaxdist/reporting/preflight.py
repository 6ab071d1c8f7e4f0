"""The tables of `jaxdist preflight`."""

import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from jaxdist.preflight import Program, Report

UNITS = ((1e9, "G"), (1e6, "M"), (1e3, "k"), (1.0, ""))
_MEMORY = {
    "parameters": "parameters",
    "frozen weights": "frozen",
    "optimizer, rule, statistics": "states",
    "batch": "batch",
    "resident": "resident",
    "temporaries": "temporaries",
    "code": "code",
}


def progress(name: str, program: "Program | None") -> None:
    """Writes a program's name to standard error before it is compiled, and its memory after."""
    if program is None:
        print(f"  {name} ...", end="", file=sys.stderr, flush=True)
    else:
        print(f" {_total(program)} ({program.seconds:.0f} s)", file=sys.stderr, flush=True)


def show(name: str, report: "Report") -> None:
    """Prints what one configuration does on one machine."""
    from rich.console import Console
    from rich.table import Table

    console = Console(soft_wrap=True)
    target, chip = report.target, report.target.chip
    console.print(
        f"\n[bold]{name}[/bold] on {target.name}: {len(target.devices)} chips, {report.workers} "
        f"workers{_split(report)}",
        highlight=False,
    )
    if report.frozen:
        counts = f"{report.trained:,} trained and {report.frozen:,} frozen parameters"
        console.print(counts, highlight=False)
    if report.timed:
        table = Table("", *[program.name for program in report.programs])
        for title, cells in _rows(report).items():
            known = [
                cell if program.capacity is None or title in _MEMORY else "?"
                for cell, program in zip(cells, report.programs, strict=True)
            ]
            table.add_row(title, *known)
        console.print(table)
    if rest := report.others if report.timed else report.programs:
        table = Table("program", "state", "batch", "resident", "temporaries", "total")
        for program in rest:
            of = program.memory
            parts = of.parameters + of.frozen + of.states, of.batch, of.resident, of.temporaries
            table.add_row(program.name, *[f"{amount(part)}B" for part in parts], _total(program))
        console.print(table)
    if report.timed:
        console.print(
            f"A chip: {amount(chip.memory)}B, {amount(chip.flops)}FLOP/s, memory "
            f"{amount(chip.bandwidth)}B/s, links {amount(chip.inside)}B/s inside and "
            f"{amount(chip.between)}B/s between (--chip.flops and so on change what is assumed)\n"
            f"A step on average: {time(report.step_seconds)} at best, of which "
            f"{report.communication:.1%} is spent sending",
            highlight=False,
        )
    if target.devices[0].platform == "gpu":
        console.print(
            "JAX preallocates 75% of a GPU's memory, which is assumed as the limit. If you raise "
            "XLA_PYTHON_CLIENT_MEM_FRACTION, give the new limit as --chip.memory.",
            highlight=False,
        )
    console.print(verdict(report), highlight=False, markup=False)


def verdict(report: "Report") -> str:
    """Whether the run fits, by how much, and what to try if it does not."""
    needs = f"the program {report.largest.name!r} needs {_total(report.largest)}"
    if not report.missing:
        return f"Fits: {needs} of a chip's {amount(report.capacity)}B, and no other needs more."
    remedies = ", or ".join(report.remedies()) or "more chips with --mesh.fsdp, or a smaller model"
    skipped = "" if report.timed else " The other programs were not compiled."
    return (
        f"Does not fit: {needs}, {amount(report.missing)}B more than a chip's "
        f"{amount(report.capacity)}B.{skipped} Try {remedies}, and run preflight again."
    )


def _total(program: "Program") -> str:
    return f"{'at least ' * (program.capacity is not None)}{amount(program.memory.total)}B"


def show_all(found: Sequence[tuple[str, "Report"]]) -> None:
    """Prints a line for each configuration and machine."""
    from rich.console import Console
    from rich.table import Table

    titles = ("memory", "sync sends", "between", "sync", "step on average", "sending", "fits")
    table = Table("", "on", "workers", *titles)
    for name, report in found:
        cells = ["?"] * 5
        if report.timed:
            of = {program.name: program for program in report.programs}
            sync = of.get("sync") or of["local step"]
            cells = [
                f"{amount(_sent(sync, False) + _sent(sync, True))}B",
                f"{amount(_sent(sync, True))}B",
                time(report.estimates[sync.name].exposed),
                time(report.step_seconds),
                f"{report.communication:.1%}",
            ]
        head = name, report.target.name, str(report.workers), _total(report.largest)
        table.add_row(*head, *cells, "no" if report.missing else "yes")
    Console(soft_wrap=True).print(table)


def amount(number: float) -> str:
    """A number with three digits and a prefix."""
    unit, prefix = next((u, p) for u, p in UNITS if abs(number) >= u or u == 1)
    if number >= 1e12:
        unit, prefix = 1e12, "T"
    return f"{number / unit:.3g} {prefix}"


def time(seconds: float) -> str:
    """A time with three digits."""
    for unit, name in ((1.0, "s"), (1e-3, "ms")):
        if seconds >= unit:
            return f"{seconds / unit:.3g} {name}"
    return f"{seconds * 1e6:.3g} us"


def _rows(report: "Report") -> dict[str, list[str]]:
    programs, estimates, chip = report.programs, report.estimates, report.target.chip
    memory = lambda field: [f"{amount(getattr(p.memory, field))}B" for p in programs]
    absent = () if any(program.memory.frozen for program in programs) else ("frozen",)
    of = [estimates[program.name] for program in programs]
    return {
        "compiled in": [f"{program.seconds:.1f} s" for program in programs],
        **{title: memory(field) for title, field in _MEMORY.items() if field not in absent},
        "of the chip's memory": [f"{p.memory.total / chip.memory:.1%}" for p in programs],
        "floating-point operations": [amount(p.flops) for p in programs],
        "of the peak, at most": [f"{e.share_of_peak:.1%}" for e in of],
        "attention": [program.attention or "" for program in programs],
        "collectives": [_collectives(p) for p in programs],
        "a chip sends inside": [f"{amount(_sent(p, False))}B" for p in programs],
        "a chip sends between": [f"{amount(_sent(p, True))}B" for p in programs],
        "products while it is sent": [_meanwhile(p) for p in programs],
        "computes, at best": [time(max(e.matrix, e.memory)) for e in of],
        "sends, not hidden": [time(e.exposed) for e in of],
    }


def _split(report: "Report") -> str:
    inside, chips = report.chips_per_worker, len(report.target.devices)
    if inside > 1:
        return f", each over {inside} chips"
    return f", {report.workers // chips} on each chip" if report.workers > chips else ""


def _sent(program: "Program", between: bool) -> int:
    from jaxdist.preflight.estimate import sent

    return sent(program.sendings, between)


def _collectives(program: "Program") -> str:
    counts: dict[str, int] = {}
    for s in program.sendings:
        counts[s.collective.kind] = counts.get(s.collective.kind, 0) + s.times
    return ", ".join(f"{count} {kind}" for kind, count in counts.items()) or "none"


def _meanwhile(program: "Program") -> str:
    """Of the asynchronous collectives, the matrix products between start and end."""
    counts = [s.overlapped for s in program.sendings if s.overlapped is not None]
    if not counts:
        return "none is asynchronous" if program.sendings else ""
    return f"{min(counts)} to {max(counts)} of {program.products}"
