"""Runs a benchmark and turns the JSON on its last line into a measurement."""

import json
import shlex
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from experiments.bench.__main__ import benchmarks
from experiments.results.measurement import Measurement

ROOT = Path(__file__).parents[2]
SOFTWARE = ("python", "jax", "jaxlib", "optax", "flax")
CONTEXT = ("benchmark", "platform", "device", "cores", *SOFTWARE)
"""What `experiments.bench.common.finish` prints besides the figures."""


def commit() -> str:
    """The checkout's commit, with a remark if code has uncommitted changes."""

    def git(*words: str) -> str:
        return subprocess.check_output(["git", *words], cwd=ROOT, text=True).strip()

    try:
        head = git("rev-parse", "--short", "HEAD")
        changed = git("status", "--porcelain", "--", "jaxdist", "experiments/bench")
    except (OSError, subprocess.CalledProcessError) as error:
        raise ValueError(f"recording needs a git checkout, to name the commit: {error}") from error
    return f"{head} with uncommitted changes" if changed else head


def run(words: Sequence[str]) -> dict[str, Any]:
    """Runs a benchmark, given as its name and options; shows its output, returns its last line."""
    if not words or words[0] not in benchmarks():
        raise ValueError(f"expected one of {', '.join(benchmarks())}, got {' '.join(words)!r}")
    command = [sys.executable, "-m", f"experiments.bench.{words[0]}", *words[1:]]
    last = ""
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as process:
        for last in process.stdout or ():
            print(last, end="", flush=True)
    if process.returncode:
        raise ValueError(f"{words[0]} exited with status {process.returncode}; nothing was stored")
    if not last.startswith('{"benchmark"'):
        raise ValueError(f"{words[0]} did not end with a line of JSON; nothing was stored")
    return json.loads(last)


def measured(
    words: Sequence[str],
    output: Mapping[str, Any],
    *,
    commit: str,
    kind: str,
    data: str,
    fields: Sequence[str] = (),
    machine: str | None = None,
) -> Measurement:
    """The measurement of one benchmark run, with a row for each figure.

    Args:
        words: the benchmark's name and options.
        output: the JSON on its last line.
        commit: the commit that was measured.
        kind: see `Measurement`.
        data: see `Measurement`.
        fields: the keys of `output` to keep; by default all figures.
        machine: a description that is added to the device and versions in `output`.
    """
    figures = [key for key in output if key not in CONTEXT]
    if unknown := [key for key in fields if key not in figures]:
        raise ValueError(f"fields must be among {', '.join(figures)}, got {', '.join(unknown)}")
    hardware = [machine] if machine else []
    hardware += [f"{output['cores']} CPU cores", f"device {output['device']}"]
    hardware += [f"{name} {output[name]}" for name in SOFTWARE]
    return Measurement(
        commands=[shlex.join(["python", "-m", f"experiments.bench.{words[0]}", *words[1:]])],
        hardware=", ".join(hardware),
        commit=commit,
        kind=kind,
        data=data,
        source="recorded",
        columns=["figure", "value"],
        rows=[row for key in fields or figures for row in _rows(key, output[key])],
    )


def _rows(name: str, value: Any) -> Iterator[list[str]]:
    if isinstance(value, Mapping):
        for key, inner in value.items():
            yield from _rows(f"{name} / {key}", inner)
    else:
        yield [f"`{name}`", value if isinstance(value, str) else json.dumps(value)]
