"""Attacks and explains trained runs: `jaxdist robustness --workdir RUN`.

A model of images is attacked by both kinds of APGD, within parts of `--epsilon`: the table says how
many test images it gets right when each may be changed so far. `explanations.png` shows what it
goes by, for some images before and after an attack. Several runs, or the folder of a sweep, are
compared: a row for each configuration, the mean and deviation over its seeds. The same command
again attacks nothing twice.
"""

import argparse
import contextlib
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import jax
import numpy as np

from jaxdist import cli, explain, files, formats, pictures
from jaxdist.adversarial import Ball, apgd, robust_curve
from jaxdist.cli.arguments import NATURAL, POSITIVE, at_least
from jaxdist.cli.sharpness import OF, model_names, runs_in
from jaxdist.config import load
from jaxdist.losses import predicted_class
from jaxdist.names import parse
from jaxdist.reporting.seeds import spread
from jaxdist.training import metrics, record
from jaxdist.workers import force_host_devices

PROG = "jaxdist robustness"
FILE = "robustness.json"
PARTS = (0.25, 0.5, 1.0, 1.5)
"""Of epsilon, the distances within which images are changed."""
DEVICES = 8
"""Of a CPU, at most: one for each core attacks a part of the images."""
SHOWN = 4
"""Images whose explanations are drawn."""

Accuracies = Mapping[str, Any]
"""Of a model: "clean", "cross_entropy" after that attack alone, and the "curve", one a part."""


def main(argv: Sequence[str] | None = None) -> None:
    """Reads the command line, attacks what is not attacked yet, and writes table and pictures."""
    parser = cli.Parser(
        prog=PROG,
        description="Measure the test accuracy of runs under APGD attacks, and plot saliency maps.",
        formatter_class=argparse.ArgumentDefaultsHelpFormatter,
    )
    add = parser.add_argument
    add("--workdir", nargs="+", type=cli.location, required=True, help="folders of runs or sweeps")
    add("--out", type=cli.location, help="folder for the table and plot; the workdir if omitted")
    add(
        "--of",
        nargs="+",
        choices=OF,
        default=["mean"],
        help="which models to attack: the workers' mean, the rule's centre, each worker",
    )
    distance = at_least(float, 0, above=True)
    add(
        "--epsilon",
        type=distance,
        default=8 / 255,
        help="maximum norm of the perturbation, for pixels in [0, 1]",
    )
    add("--norm", choices=("linf", "l2"), default="linf", help="norm that bounds the perturbation")
    add("--steps", type=POSITIVE, default=50, help="number of steps in each attack")
    add(
        "--examples",
        type=NATURAL,
        default=1000,
        help="attack the first N test images; 0 attacks all",
    )
    add(
        "--explainers",
        nargs="*",
        default=["integrated_gradients"],
        metavar="EXPLAINER",
        help="saliency methods, such as gradient or 'smooth_grad(samples=20)'; give the flag "
        "without values to skip the saliency plot",
    )
    add(
        "--base",
        metavar="ADDRESS",
        help="another copy of the frozen weights' source, if the recorded one has moved",
    )
    add("--traceback", action="store_true", help="show the full traceback of an error")
    cli.add_import(parser)
    args = parser.parse_args(argv)
    with cli.clean_errors(args.traceback):
        cli.run_imports(args.imports)
        if len(args.workdir) > 1 and args.out is None:
            raise ValueError("out=None: allowed with several workdirs is where the table goes")
        if args.explainers:
            parse(explain.EXPLAINERS, ", ".join(args.explainers), "explainer")
        with contextlib.suppress(ValueError):  # a study that calls this has its devices already
            force_host_devices(min(os.cpu_count() or 1, DEVICES))
        cli.check_devices()
        runs = dict.fromkeys(run for root in args.workdir for run in runs_in(root))
        write(args.out or args.workdir[0], {run: measure(run, args) for run in runs}, args)


def measure(folder: Path, args: argparse.Namespace) -> Mapping[str, Accuracies]:
    """Attacks the models of a run, but for what its `robustness.json` has of the same settings.

    Returns:
        The accuracies by the model's name: "mean", "center", "worker 0" and so on.

    Raises:
        ValueError: if it has not learned one class an image.
    """
    opened = load(folder, base=getattr(args, "base", None))
    test = opened.run.dataset.test
    x, y = test[np.arange(min(args.examples or len(test), len(test)))]
    if np.ndim(x) != 4 or np.ndim(y) != 1 or not np.issubdtype(y.dtype, np.integer):
        raise ValueError(
            f"workdir={str(folder)!r} has learned {y.dtype} {list(y.shape[1:])} of inputs "
            f"{list(x.shape[1:])}: allowed are runs with one class an image"
        )
    settings = {name: getattr(args, name) for name in ("epsilon", "norm", "steps", "examples")}
    low, high = (opened.task.pixel_range or (lambda: (0.0, 255.0)))()
    if (low, high) != (0, 255) or not opened.run.dataset.mean:
        settings["pixel_range"] = [low, high]  # results stored without it assumed 0 to 255
        print(f"{folder}: pixels from {low:g} to {high:g} are rescaled to [0, 1]", flush=True)
    result = {"step": opened.step, "settings": settings, "accuracies": {}}
    before = record.read_json(folder / FILE, "robustness")
    if before and before | {"accuracies": {}} == result:
        result = before
    if not np.isfinite(x).all():
        raise ValueError(f"workdir={str(folder)!r} has test images with NaN or infinite pixels")
    x, key = (x.astype(np.float32) - low) / (high - low), jax.random.key(0)
    ball = Ball(args.epsilon, args.norm, min(float(x.min()), 0.0), max(float(x.max()), 1.0))
    if not (asked := model_names(opened, args.of)):
        raise ValueError(f"of={args.of}: allowed for {folder} are mean and workers")
    for name in asked:
        view = explain.view_of(opened, name.removeprefix("worker "))
        if args.explainers and name == next(iter(asked)):
            found = apgd(view.scores, x[:SHOWN], y[:SHOWN], ball=ball, key=key, steps=args.steps)
            draw_maps(view, x[:SHOWN], found, args.explainers, folder / "explanations.png")
        if name in result["accuracies"]:
            continue
        curve = robust_curve(
            view.scores, x, y, ball=ball, key=key, parts=PARTS, steps=args.steps, all_devices=True
        )
        full = curve[PARTS.index(1)]
        result["accuracies"][name] = {
            "clean": full.clean,
            "cross_entropy": full.attacks["apgd_ce"],
            "curve": [each.robust for each in curve],
        }
        metrics.write_json(folder / FILE, formats.stamped("robustness", result))
        print(f"{folder} {name}: {full.clean:.4f}, attacked {full.robust:.4f}", flush=True)
    return {name: result["accuracies"][name] for name in asked}


def write(
    out: Path, found: Mapping[Path, Mapping[str, Accuracies]], args: argparse.Namespace
) -> None:
    """Writes `robustness.md` and `robustness.png`, and prints the table."""
    groups: dict[str, list[Accuracies]] = {}
    for folder, models in found.items():
        run = folder.parent.name if folder.name.startswith("seed_") else folder.name
        for name, accuracies in models.items():
            label = run if args.of == ["mean"] else f"{run}, {name}"
            groups.setdefault(label, []).append(accuracies)
    files.write_atomically(out / "robustness.md", text := table(groups, args.epsilon, args.norm))
    draw(groups, args.epsilon, out / "robustness.png")
    print(f"\n{text}\n{out / 'robustness.png'}")


def table(groups: Mapping[str, Sequence[Accuracies]], epsilon: float, norm: str) -> str:
    """The accuracies in percent, mean +- deviation over the runs, as Markdown."""
    lines = ["| model | clean | APGD, cross-entropy | and margin loss |", "|---|---|---|---|"]
    for label, models in groups.items():
        values = [[each[name] for each in models] for name in ("clean", "cross_entropy")]
        values.append([each["curve"][PARTS.index(1)] for each in models])
        cells = [label, *(spread(each, 100, " %") for each in values)]
        lines.append(f"| {' | '.join(cells)} |")
    notes = f"What is left of the test accuracy; images change by at most {epsilon:.4g} ({norm})."
    return "\n".join([*lines, "", notes, ""])


def draw(groups: Mapping[str, Sequence[Accuracies]], epsilon: float, path: Path) -> None:
    """The accuracy against the distance, mean over the runs."""
    width, distances = pictures.WIDTHS["column"], epsilon * np.array([0, *PARTS])
    legend = pictures.Legend([*groups], width)
    with pictures.figure(path, width, 2 + legend.height) as figure:
        axes, curves = figure.subplots(), []
        for i, models in enumerate(groups.values()):
            left = np.mean([[each["clean"], *each["curve"]] for each in models], 0)
            curves += axes.plot(distances, 100 * left, **pictures.style(i))
        axes.set(xlabel="largest change of an image", ylabel="accuracy under APGD (%)")
        legend.draw(figure, curves)


def draw_maps(
    view: explain.View, x: np.ndarray, attacked: np.ndarray, explainers: Sequence[str], path: Path
) -> None:
    """Images before and after an attack, each with what the model goes by for its answer."""
    calls = parse(explain.EXPLAINERS, ", ".join(explainers), "explainer")
    rows = len(x)
    columns: list[tuple[str, Any, Any]] = []
    for title, images in (("image", x), ("attacked", attacked)):
        predicted = np.asarray(predicted_class(view.scores(images)))
        notes = [f"seen as {each}" if each >= 0 else "no prediction" for each in predicted]
        columns.append((title, _displayable(images), notes))
        classes = np.maximum(predicted, 0)
        for name, options in calls:
            maps = explain.EXPLAINERS[name](**options)(view, images, classes, key=jax.random.key(0))
            columns.append((name.replace("_", " "), maps, [""] * rows))
    width = pictures.WIDTHS["page"]
    with pictures.figure(path, width, width / len(columns) * rows) as figure:
        panels = figure.subplots(rows, len(columns), squeeze=False)
        for j, (title, pixels, notes) in enumerate(columns):
            for i, axes in enumerate(panels[:, j]):
                axes.imshow(np.asarray(pixels[i]), cmap="gray")
                axes.set(xticks=[], yticks=[], xlabel=notes[i])
                axes.grid(False)
            panels[0, j].set_title(title)


def _displayable(images: np.ndarray) -> np.ndarray:
    """Images in colour if they have three channels, and otherwise the mean of their channels."""
    return np.clip(images, 0, 1) if images.shape[-1] == 3 else np.mean(images, -1)
