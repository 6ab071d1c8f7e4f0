"""Reads what studies wrote: each function makes one that gives the `Numbers` of a folder."""

import json
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from experiments.claims.claim import Numbers
from experiments.studies.continual import cone as study
from experiments.studies.continual import features
from experiments.studies.logistic.report import LEAST
from experiments.studies.noise import run as noise
from jaxdist.cli.robustness import PARTS
from jaxdist.continual import metrics
from jaxdist.training.metrics import read as read_lines

Read = Callable[[Path], Numbers]


def rows(*patterns: str) -> Read:
    """Of JSON files that have lists by row and measure; rows of a subfolder begin with it."""

    def read(folder: Path) -> Numbers:
        found = {}
        for file in (file for pattern in patterns for file in sorted(folder.glob(pattern))):
            begin = "" if file.parent == folder else f"{file.parent.name}: "
            for row, measures in json.loads(file.read_text()).items():
                lists = {name: of for name, of in measures.items() if isinstance(of, list)}
                found[begin + row] = found.get(begin + row, {}) | lists
        return found

    return read


def runs(file: str) -> Read:
    """Of what `trials.Trials.write` wrote: a row for each setting and method."""

    def read(folder: Path) -> Numbers:
        found = json.loads((folder / file).read_text())
        return {
            f"{setting}, {name}": _by_measure(of)
            for setting, methods in found.items()
            for name, of in methods.items()
        }

    return read


def sweep(folder: Path) -> Numbers:
    """Of a sweep's comparison: a row for each value of the last flag."""
    found = json.loads((folder / "comparison.json").read_text())
    return {
        name.rpartition(",")[2]: {
            measure: values["values"]
            for measure, values in of.items()
            if isinstance(values, dict) and "values" in values
        }
        for name, of in found.items()
    }


def cells(folder: Path) -> Numbers:
    """Of `studies.continual.run`: accuracy at the end and forgetting, by stream and method."""
    found: dict[str, list[Any]] = {}
    for line in read_lines(folder / "cells.jsonl"):
        name = f"{line['settings']['stream']}, {line['settings']['method']}"
        found.setdefault(name, []).extend(line["R"])
    scores = {"accuracy": metrics.accuracy, "forgetting": metrics.forgetting}
    return {
        name: {measure: of(np.array(R)) for measure, of in scores.items()}
        for name, R in found.items()
    }


def attacked(folder: Path) -> Numbers:
    """Of `studies.robustness`: the accuracy before and after the strongest attack."""
    found: dict[str, list[Mapping[str, Any]]] = {}
    for file in sorted(folder.glob("*/seed_*/robustness.json")):
        accuracies = json.loads(file.read_text())["accuracies"]["mean"]
        full = accuracies["curve"][PARTS.index(1)]
        numbers = {"clean": accuracies["clean"], "attacked": full}
        numbers["lost to the margin loss"] = accuracies["cross_entropy"] - full
        found.setdefault(file.parents[1].name, []).append(numbers)
    return {name: _by_measure(of) for name, of in found.items()}


def cone(folder: Path) -> Numbers:
    """Of `studies.continual.cone`: how steep it is along directions, and further on."""
    found = json.loads((folder / "cone.json").read_text())
    seeds = [of for name, of in found.items() if name != "settings"]
    valleys = np.array([of["valleys"] for of in seeds])
    along = np.array([of["along"] for of in seeds]).T, study.DIRECTIONS
    onward = (valleys.max(-1) - valleys.min(-1)).T, study.ONWARD
    return {
        f"{name} {at}": {"log10 of the rise": np.log10(np.abs(rise))}  # the flattest may fall
        for name, (rises, where) in {"direction": along, "onward": onward}.items()
        for rise, at in zip(rises, where, strict=True)
    }


def shifts(folder: Path) -> Numbers:
    """Of `studies.continual.tame`: how often another expert took over, and how right they are.

    With the accuracies of the methods that `studies.continual.run` has left in the folder.
    """
    found = json.loads((folder / "tame.json").read_text())
    return {
        name: {
            "changes": [len(each) - 1 for each in of["began"]],
            "accuracy": np.array(of["right (%), told the task"]) / 100,
            "among all": np.array(of["right (%), the selector chooses"]) / 100,
        }
        for name, of in found.items()
        if name != "settings"
    } | {row: {"among all": of["accuracy"]} for row, of in cells(folder).items()}


def known(folder: Path) -> Numbers:
    """Of `studies.continual.features`: what features know, and forget."""
    found = json.loads((folder / "features.json").read_text())
    return {name: features.scores(np.array(of)) for name, of in found.items() if name != "settings"}


def explained(folder: Path) -> Numbers:
    """Of `studies.pseudo_labels`: its rows, and what a consensus of maps gains over one."""
    gain = lambda of: {"gain": np.subtract(of["consensus"], of["map of one"])}
    found = json.loads((folder / "pseudo_labels.json").read_text())
    return {row: of | (gain(of) if "consensus" in of else {}) for row, of in found.items()}


def survived(folder: Path) -> Numbers:
    """Of `studies.elastic_distillation`: whether the losses were those without any event."""
    same = json.loads((folder / "elastic.json").read_text())["same_losses"]
    return {"student": {"the same losses, to the bit": [same]}}


def optimizers(folder: Path) -> Numbers:
    """Of `studies.logistic`: by method and problem the gap after all passes, as a logarithm."""
    found = json.loads((folder / "logistic.json").read_text())
    last = lambda curve: np.log10(np.maximum(np.array(curve["repeats"], float)[:, -1], LEAST))
    return {
        name: {problem: last(of[name]) for problem, of in found.items()}
        for name in ("sgd", "spfb", "lspfb")
    }


def correlations(folder: Path) -> Numbers:
    """Of `studies.generalization`: psi along each hyper-parameter, by measure."""
    found = json.loads((folder / "generalization.json").read_text())
    return {name: {"psi": [*of["psi"].values()]} for name, of in found["scores"].items()}


def followed(folder: Path) -> Numbers:
    """Of `studies.noise`: by measure Kendall's tau with the noise or the test error; its rows."""
    found = json.loads((folder / "noise.json").read_text())
    kept = {row: {name: of[name] for name in noise.SHOWN} for row, of in found.items()}
    return noise.scores(found) | kept


def errors(folder: Path) -> Numbers:
    """Of `studies.sample_complexity`: how near the fit is to a seed's errors, and their slope."""
    found = json.loads((folder / "sample_complexity.json").read_text())
    measured = np.array([of["test_errors"] for of in found["errors"]]).T
    apart = (np.abs(found["fits"]["cube"]["curve"] - measured) / measured).mean(1)
    slopes, _ = np.polyfit(
        np.log([of["examples"] for of in found["errors"]]), np.log(measured.T), 1
    )
    return {"fit": {"agreement": 1 - apart}, "exponent": {"measured": -slopes}}


def _by_measure(seeds: Sequence[Mapping[str, Any]]) -> dict[str, list[float]]:
    """The numbers of all seeds, by name; what one of them lacks is left out."""
    names = [name for name in seeds[0] if all(isinstance(s.get(name), int | float) for s in seeds)]
    return {name: [seed[name] for seed in seeds] for name in names}
