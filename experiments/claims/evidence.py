"""What is run to test claims: each is a command of this repository."""

import shlex
from typing import NamedTuple

from experiments.claims import read
from experiments.studies.tuned.grids import GRIDS

FASHION = "Fashion-MNIST"


class Evidence(NamedTuple):
    """A command, and how what it writes is read.

    Attributes:
        command: what follows `python -m`, but for `--workdir`; of several, " && " between them.
            FOLDER stands for the folder of Fashion-MNIST's files.
        read: gives the numbers of its folder.
        data: the data sets, with ", " between them.
        tuned: how many settings a method was chosen from; 1 if nothing was tuned.
    """

    command: str
    read: read.Read
    data: str
    tuned: int = 1


def _tuned(grid: str) -> int:
    return len(next(iter(GRIDS[grid].methods.values())))


def _grid(grid: str, *settings: str, flatness: bool = False) -> Evidence:
    command = f"experiments.studies.tuned.run {grid}"
    command += f" --settings {shlex.join(settings)}" * bool(settings)
    command += f" && experiments.studies.tuned.flatness {grid}" * flatness
    return Evidence(command, read.rows(f"{grid}.json", "flatness.json"), "digits", _tuned(grid))


def _rules(more: str) -> Evidence:
    names = "average_gradients local_sgd easgd lsgd mgrawa lgrawa dpsgd matcha al_dsgd"
    command = f"jaxdist sweep --configs digits --rule {names} --seeds 0 1 2 3 4{more}"
    return Evidence(command, read.sweep, "digits")


EVIDENCE = {
    "digits": _rules(""),
    "digits_skewed": _rules(' --with "shards=dirichlet(alpha=0.1, minimum=16)"'),
    **{f"centre_{num}": _grid("centre", f"{num} workers", flatness=num == 8) for num in (4, 8, 16)},
    "periods": _grid("centre", *(f"every {num} steps" for num in (16, 64, 128))),
    "same_rate": _grid("same_rate", flatness=True),
    "weights": Evidence("experiments.studies.tuned.weights", read.rows("weights.json"), "digits"),
    **{name: _grid(name) for name in ("graph", "stability")},
    **{name: _grid(name) for name in ("flat", "filters", "losses", "memorising")},
    "drops": _grid("drops"),
    "clock": Evidence(
        "experiments.studies.tuned.clock",
        read.rows("clock.json"),
        "digits",
        _tuned("late"),
    ),
    "generalization": Evidence(
        "experiments.studies.generalization.run --seeds 0",
        read.correlations,
        "digits",
    ),
    "noise": Evidence(
        "experiments.studies.noise.run --seeds 0 1 2 3 4",
        read.followed,
        "digits",
    ),
    "angles": Evidence(
        "experiments.studies.angles.run --seeds 0 1 2 3 4 5 6 7 8 9",
        read.rows("angles.json"),
        "digits",
    ),
    "symmetry": Evidence(
        "experiments.studies.symmetry.run",
        read.rows("symmetry.json"),
        "synthetic",
    ),
    "logistic": Evidence(
        "experiments.studies.logistic.run",
        read.optimizers,
        "digits, breast cancer",
        12,
    ),
    "sample_complexity": Evidence(
        "experiments.studies.sample_complexity.run --data \"idx(path='FOLDER')\" --model mlp "
        "--steps 8000 --seeds 0 1 2",
        read.errors,
        FASHION,
    ),
    "sample_complexity_digits": Evidence(
        "experiments.studies.sample_complexity.run --model mlp --steps 1000 --seeds 0 1 2 3 4",
        read.errors,
        "digits",
    ),
    "fine_tuning": Evidence(
        "experiments.studies.fine_tuning.run --seeds 0 1 2 3 4 5 6 7 8 9",
        read.rows("fine_tuning.json"),
        "digits",
        3,
    ),
    "language_model": Evidence(
        "experiments.studies.fine_tuning.run --model reader --seeds 0 1 2 3 4",
        read.rows("fine_tuning.json"),
        "digits",
        3,
    ),
    "permuted": Evidence(
        "experiments.studies.continual.run --streams permuted --seeds 0 1 2 3 4 --tune",
        read.cells,
        "digits",
        5,
    ),
    "split": Evidence(
        "experiments.studies.continual.run --streams \"split(scenario='class')\" "
        "\"split(scenario='domain')\" \"split(scenario='task')\" "
        "--methods derpp er agem si ewc lwf dco sgd --tune",
        read.cells,
        "digits",
        5,
    ),
    "cone": Evidence("experiments.studies.continual.cone --seeds 0 1 2 3 4", read.cone, "digits"),
    "tame": Evidence(
        "experiments.studies.continual.tame && experiments.studies.continual.run --seeds 0 1 2 3 4 "
        "--streams \"split(scenario='class')\" --methods ewc si lwf agem er",
        read.shifts,
        "digits",
    ),
    "features": Evidence(
        "experiments.studies.continual.features --gates",
        read.known,
        "synthetic",
    ),
    "fedcurv": Evidence(
        "experiments.studies.fedcurv.run --epochs 1 5 --seeds 0 1 2 3 4 --strengths 0.1 1 "
        "--data FOLDER",
        read.runs("fedcurv.json"),
        FASHION,
        2,
    ),
    "fedhisyn": Evidence(
        "experiments.studies.fedhisyn.run --seeds 0 1 2 --cohorts 10 --splits iid --data FOLDER",
        read.runs("fedhisyn.json"),
        FASHION,
    ),
    "fedhisyn_skewed": Evidence(
        "experiments.studies.fedhisyn.run --seeds 0 1 2 --cohorts 10 --splits "
        '"dirichlet_quantity(alpha=0.3, minimum=10)" --data FOLDER',
        read.runs("fedhisyn.json"),
        FASHION,
    ),
    "fedda": Evidence(
        "experiments.studies.fedda.run --rounds 40 --rates 0.0003 0.003 0.03 0.3 --seeds 0 1 2 "
        "--data FOLDER",
        read.runs("fedda.json"),
        FASHION,
        4,
    ),
    "elastic": Evidence(
        "experiments.studies.elastic_distillation.run --teacher runs/digits_mgrawa",
        read.survived,
        "digits",
    ),
    "active": Evidence(
        "experiments.studies.active.run",
        read.rows("active.json"),
        "digits",
    ),
    "titanic": Evidence(
        "experiments.studies.active.run --data titanic",
        read.rows("active.json"),
        "Titanic",
    ),
    "docstrings": Evidence(
        "experiments.studies.active.run --data docstrings",
        read.rows("active.json"),
        "SciPy docstrings",
    ),
    "poal": Evidence(
        "experiments.studies.poal.run",
        read.rows("*/poal.json"),
        "digits, synthetic",
    ),
    "rank": Evidence("experiments.studies.rank.run", read.rows("rank.json"), "synthetic"),
    "robustness": Evidence(
        "experiments.studies.robustness.run --seeds 0 1 2", read.attacked, "digits"
    ),
    "saliency_audit": Evidence(
        "experiments.studies.saliency_audit.run",
        read.rows("saliency_audit.json"),
        "digits",
    ),
    "self_distillation": Evidence(
        "experiments.studies.self_distillation.run",
        read.rows("self_distillation.json"),
        "digits",
    ),
    "missing_labels": Evidence(
        "experiments.studies.missing_labels.run", read.rows("missing_labels.json"), "synthetic"
    ),
    "confounders": Evidence(
        "experiments.studies.confounders.run",
        read.rows("confounders.json"),
        "coloured digits",
    ),
    "radar": Evidence("experiments.studies.radar.run", read.rows("radar.json"), "synthetic"),
    "clips": Evidence("experiments.studies.clips.run", read.rows("clips.json"), "moving digits"),
    "pseudo_labels": Evidence(
        "experiments.studies.pseudo_labels.run",
        read.explained,
        "digits on clouds",
    ),
    "covariance": Evidence(
        "experiments.studies.covariance.run --seeds 0 1 2 3 4",
        read.rows("covariance.json"),
        "digits, synthetic",
        3,
    ),
}
