"""What a compiled program sends, over which links, and what it computes meanwhile."""

import dataclasses
import itertools
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import numpy as np

from jaxdist.traffic import Collective, array_bytes, compiled, groups_of

_INSTRUCTION = re.compile(r"^\s+(?:ROOT )?%?(?P<name>[\w.\-]+) = (?P<rest>.*)$")
_KINDS = "all-reduce|all-gather|reduce-scatter|collective-permute|all-to-all"
_OPERATION = re.compile(rf"(?<![\w-])(?P<kind>{_KINDS})(?P<start>-start)?\(")
_DONE = re.compile(rf"(?<![\w-])(?:{_KINDS}|async|call)-done\([^%)]*%?(?P<of>[\w.\-]+)")
_ASYNC = re.compile(r"(?<![\w-])(?:async|call)-start\(.*(?:calls|to_apply)=%?(?P<calls>[\w.\-]+)")
"""Also what a TPU hands to its SparseCores, which is a call."""
_CHAIN = re.compile(r"chain_id=\"(?P<chain>\d+)\"")
_END = re.compile(r"custom_call_target=\"AsyncCollective(?P<end>Start|Done)\"")
_CALLS = re.compile(r"(?:calls|to_apply|body|condition)=%?([\w.\-]+)")
_PRODUCT = re.compile(r"(?<![\w-])(?:dot|convolution)\(|custom_call_target=\"__(?:cublas|cudnn)")
_SEND = re.compile(
    r"= \((?P<type>\w+\[[\d,]*\]).* (?P<kind>send|recv)\(.*"
    r"_xla_host_transfer_rendezvous=\"(?P<which>[^\"]+)\".*_xla_megascale"
)
_WHILE = re.compile(r"(?<![\w-])while\(.*condition=%?(?P<condition>[\w.\-]+)")
_TRIPS = re.compile(r"\"known_trip_count\":\{\"n\":\"(?P<n>\d+)\"")
_BELOW = re.compile(r"ROOT .* compare\([^)]*%(?P<most>[\w.\-]+)\), direction=LT")
_CONSTANT = re.compile(r" constant\((?P<n>\d+)\)")
_RECEIVED = re.compile(r" recv-done\(%?(?P<of>[\w.\-]+)\)")
_SCATTERED = "all-reduce-scatter"
"""What TPU programs call a computation whose all-reduce is one with its slice: a reduce-scatter."""


@dataclasses.dataclass(frozen=True)
class Sending:
    """A collective of a compiled program.

    Attributes:
        collective: what is sent.
        between: whether chips of several slices or hosts take part in one group of it. Between TPU
            slices the compiler makes of a collective one inside each, and messages of chips to the
            other slices, which are listed as a collective-permute.
        overlapped: if it is asynchronous, the matrix products that stand between its start and its
            end in the schedule; None if nothing else is done meanwhile.
        times: how often it runs: in the body of a loop as often as the compiler knows, or as its
            counter is below a constant, which is taken to begin at 0 and grow by 1, as in a scan.
    """

    collective: Collective
    between: bool
    overlapped: int | None
    times: int = 1

    @property
    def sent(self) -> int:
        """The bytes that a device sends by it."""
        return self.times * self.collective.sent


def sendings(hlo: str, homes: Sequence[int]) -> list[Sending]:
    """The collectives of a program that is scheduled, in the order of its text.

    Args:
        hlo: the text of the compiled module.
        homes: for each device of the program what it shares its fastest links with.
    """
    homes_of = np.asarray(homes)
    computations = _computations(hlo)
    products, times = _products(computations), _times(computations)
    header, chains, result = _header(hlo), _chains(computations), []
    wrapped = _wrapped(computations, chains)
    for name, lines in computations.items():
        if name in wrapped:
            continue
        for at, line in enumerate(lines):
            if (message := _SEND.search(line)) and message["kind"] == "send":
                size = array_bytes(message["type"])
                pairs = line.count("->") or len(homes)  # of a reduction all chips send
                moved = Collective("collective-permute", size, len(homes), messages=pairs)
                overlapped = _until_received(lines, at, message["which"], products, computations)
                result.append(Sending(moved, True, overlapped, times[name]))
            for inner, start in _sent_by(line, computations, chains):
                (collective,) = compiled(header + inner)
                if name.startswith(_SCATTERED):
                    collective = dataclasses.replace(collective, kind="reduce-scatter")
                between = any(len({*homes_of[group]}) > 1 for group in groups_of(inner, len(homes)))
                overlapped = _between(lines, at, products, computations, chains) if start else None
                result.append(Sending(collective, between, overlapped, times[name]))
    return result


def matrix_products(hlo: str) -> int:
    """The matrix products and convolutions of a program, as often as they run.

    Those in the body of a loop of unknown length count once.
    """
    computations = _computations(hlo)
    times = _times(computations)
    return sum(
        times[name] * bool(_PRODUCT.search(line))
        for name, lines in computations.items()
        for line in lines
    )


def _computations(hlo: str) -> dict[str, list[str]]:
    """The lines of each computation of the module, by its name."""
    bodies: dict[str, list[str]] = {}
    name = None
    for line in hlo.splitlines():
        if line.startswith("}"):
            name = None
        elif name is not None:
            bodies[name].append(line)
        elif line.endswith("{") and not line.startswith(("HloModule", " ")):
            name = line.removeprefix("ENTRY ").lstrip("%").split(" ", 1)[0].split("(", 1)[0]
            bodies[name] = []
    return bodies


def _times(computations: Mapping[str, Sequence[str]]) -> dict[str, int]:
    """How often each computation runs; 1 for what nothing calls, as the program itself."""
    callers: dict[str, list[tuple[str, int]]] = {name: [] for name in computations}
    for name, lines in computations.items():
        for line in lines:
            for called in dict.fromkeys(_CALLS.findall(line)):
                if called in callers:
                    callers[called].append((name, _trips(line, computations)))
    known: dict[str, int] = {}

    def of(name: str) -> int:
        if name not in known:
            each = [of(caller) * trips for caller, trips in callers[name]]
            known[name] = sum(each) if each else 1
        return known[name]

    return {name: of(name) for name in computations}


def _trips(line: str, computations: Mapping[str, Sequence[str]]) -> int:
    """How often an instruction runs what it calls; 1 where that is not known."""
    if not (loop := _WHILE.search(line)):
        return 1
    if match := _TRIPS.search(line):
        return int(match["n"])
    condition = computations.get(loop["condition"], ())
    if not (match := next(filter(None, map(_BELOW.search, condition)), None)):
        return 1
    name = match["most"]
    of = (m["rest"] for m in map(_INSTRUCTION.match, condition) if m and m["name"] == name)
    number = _CONSTANT.search(next(of, ""))
    return int(number["n"]) if number else 1


def _products(computations: Mapping[str, Sequence[str]]) -> dict[str, int]:
    """The matrix products of each computation, with those that it calls."""
    known: dict[str, int] = {}

    def count(name: str) -> int:
        if name not in known:
            known[name] = 0
            known[name] = sum(_of_line(line) for line in computations.get(name, ()))
        return known[name]

    def _of_line(line: str) -> int:
        called = sum(count(name) for name in _CALLS.findall(line))
        return bool(_PRODUCT.search(line)) + _trips(line, computations) * called

    for name in computations:
        count(name)
    return known


def _chains(computations: Mapping[str, Sequence[str]]) -> dict[str, tuple[str, str]]:
    """The parts of collectives that TPUs run inside matrix products: their chains, and which part.

    Such a collective is repeated in the computation that starts it, in each product that it runs
    in, and in the one that waits for it: "Start", "" and "Done" of a chain.
    """
    parts = {}
    for name, lines in computations.items():
        if chain := next(filter(None, map(_CHAIN.search, lines)), None):
            end = next(filter(None, map(_END.search, lines)), None)
            parts[name] = chain["chain"], end["end"] if end else ""
    started = {chain for chain, part in parts.values() if part == "Start"}
    return {name: part for name, part in parts.items() if part[0] in started}


def _wrapped(
    computations: Mapping[str, Sequence[str]], chains: Mapping[str, tuple[str, str]]
) -> set[str]:
    """The computations that asynchronous instructions run, which are counted where they start."""
    lines = (line for lines in computations.values() for line in lines)
    return {match["calls"] for line in lines if (match := _ASYNC.search(line))} | {*chains}


def _sent_by(
    line: str,
    computations: Mapping[str, Sequence[str]],
    chains: Mapping[str, tuple[str, str]],
) -> Iterator[tuple[str, bool]]:
    """The collectives of an instruction, and whether it only starts them."""
    match = _ASYNC.search(line)
    called = [match["calls"]] if match else _part_of(line, "Start", chains)
    for inner in (inner for name in called for inner in computations.get(name, ())):
        if _OPERATION.search(inner):
            yield inner, True
    if not called and (match := _OPERATION.search(line)):
        yield line, bool(match["start"])


def _part_of(line: str, part: str, chains: Mapping[str, tuple[str, str]]) -> list[str]:
    """The computations that an instruction calls and that are such a part of a chain."""
    return [name for name in _CALLS.findall(line) if chains.get(name, ("", None))[1] == part]


def _between(
    lines: Sequence[str],
    start: int,
    products: Mapping[str, int],
    computations: Mapping[str, Sequence[str]],
    chains: Mapping[str, tuple[str, str]],
) -> int:
    """The matrix products between an asynchronous instruction and its end."""
    match = _INSTRUCTION.match(lines[start])
    assert match is not None
    started = {chains[name][0] for name in _part_of(lines[start], "Start", chains)}

    def ends(line: str) -> bool:
        if done := _DONE.search(line):
            return done["of"] == match["name"]
        return any(chains[name][0] in started for name in _part_of(line, "Done", chains))

    return _count_until(lines[start + 1 :], ends, products, computations)


def _until_received(
    lines: Sequence[str],
    start: int,
    which: str,
    products: Mapping[str, int],
    computations: Mapping[str, Sequence[str]],
) -> int:
    """The matrix products between a message to another slice and the arrival of the one from it."""
    names = set()
    for line in lines:
        message, instruction = _SEND.search(line), _INSTRUCTION.match(line)
        if message and instruction and message["kind"] == "recv" and message["which"] == which:
            names.add(instruction["name"])
    ends = lambda line: (done := _RECEIVED.search(line)) and done["of"] in names
    return _count_until(lines[start + 1 :], ends, products, computations)


def _count_until(
    lines: Sequence[str],
    ends: Callable[[str], Any],
    products: Mapping[str, int],
    computations: Mapping[str, Sequence[str]],
) -> int:
    count = 0
    for line in itertools.takewhile(lambda line: not ends(line), lines):
        called = sum(products.get(name, 0) for name in _CALLS.findall(line))
        count += bool(_PRODUCT.search(line)) + _trips(line, computations) * called
    return count


def _header(hlo: str) -> str:
    """The line with the number of devices."""
    return hlo.split("\n", 1)[0] + "\n"
