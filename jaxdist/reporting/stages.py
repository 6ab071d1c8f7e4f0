"""The part of a report about staged runs."""

from collections.abc import Iterator
from typing import Any

from jaxdist.reporting import page
from jaxdist.reporting.runs import Run
from jaxdist.tasks import Headline

METRICS = ("stage", "task_accuracies", "accuracy_matrix")
"""Metrics that these tables show, and that make no curve."""

_PERCENT = ("average_accuracy", "validation_average_accuracy", "forgetting")


def tables(run: Run, headline: Headline) -> Iterator[page.Markup]:
    """The last evaluation in each stage and, of continual learning, the accuracy matrix."""
    last = {line["stage"]: line for line in run.lines if "stage" in line and headline.test in line}
    if not last:
        return
    scales = {"step": None, "labelled": None, headline.test: headline.scale}
    scales |= {headline.validation: headline.scale} | dict.fromkeys(_PERCENT, 100)
    shown = {k: scale for k, scale in scales.items() if any(k in line for line in last.values())}
    heads = [name.replace("_", " ") + " (%)" * (scale == 100) for name, scale in shown.items()]
    rows = [(n, *(_cell(line.get(k), by) for k, by in shown.items())) for n, line in last.items()]
    yield page.table(f"{run.name}: the last evaluation in each stage", ["stage", *heads], rows)
    matrix = {n: line["task_accuracies"] for n, line in last.items() if "task_accuracies" in line}
    if matrix:
        tasks = [f"task {j}" for j in range(len(next(iter(matrix.values()))))]
        rows = [(n, *(_cell(value, 100) for value in row)) for n, row in matrix.items()]
        caption = f"{run.name}: accuracy matrix, the test accuracy (%) on each task"
        yield page.table(caption, ["after stage", *tasks], rows)


def _cell(value: Any, scale: int | None) -> str:
    if not isinstance(value, int | float):
        return ""
    if scale is None:
        return f"{value:,}"
    return f"{value * scale:.1f}" if scale == 100 else f"{value:.4g}"
