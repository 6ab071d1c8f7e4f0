"""Generates RESULTS.md: the text of `page.md.in`, with a measurement in place of each {{name}}."""

import re
from collections.abc import Mapping
from pathlib import Path

from experiments.bench.__main__ import benchmarks
from experiments.results import measurement
from experiments.results.measurement import Measurement
from jaxdist import files

TEMPLATE = Path(__file__).with_name("page.md.in")
PAGE = Path(__file__).parents[1] / "RESULTS.md"
PLACEHOLDER = re.compile(r"\{\{(\w+)\}\}")


def render(template: str, measurements: Mapping[str, Measurement]) -> str:
    """The page, on which every measurement appears exactly once.

    Measurements that the template does not place are appended. `{{unmeasured}}` lists the
    benchmarks that no measurement uses.

    Raises:
        ValueError: if the template places a measurement twice, or one that does not exist.
    """
    commands = [command for each in measurements.values() for command in each.commands]
    used = set(re.findall(r"experiments\.bench\.(\w+)", " ".join(commands)))
    parts = {name: each.markdown() for name, each in measurements.items()}
    parts["unmeasured"] = ", ".join(f"`{n}`" for n in benchmarks() if n not in used) or "none"
    placed = PLACEHOLDER.findall(template)
    for name in placed:
        if name not in parts:
            raise ValueError(f"{TEMPLATE.name} uses {{{{{name}}}}}, but there is no {name}.json")
        if placed.count(name) > 1:
            raise ValueError(f"{TEMPLATE.name} uses {{{{{name}}}}} more than once")
    text = PLACEHOLDER.sub(lambda found: parts[found[1]], template)
    if others := [name for name in measurements if name not in placed]:
        text += "\n## Further measurements\n"
        text += "".join(f"\n### `{name}`\n\n{parts[name]}\n" for name in others)
    return text


def generate() -> str:
    """The page that the stored template and measurements give."""
    return render(TEMPLATE.read_text(encoding="utf-8"), measurement.read_all())


def write() -> None:
    """Writes RESULTS.md."""
    files.write_atomically(PAGE, generate())
