"""What is run to test claims: each is a command of this repository."""

import shlex
from typing import NamedTuple

from experiments.claims import read
from experiments.studies.tuned.grids import GRIDS
from experiments.studies.tuned.run import TUNING

TENTH = "a tenth of the training examples"
FITTED = "no training; d and delta are fitted to the test errors, which is the method"
DEFAULTS = "nothing: the defaults"


class Evidence(NamedTuple):
    """A command, and how what it writes is read.

    Attributes:
        command: what follows `python -m`, but for `--workdir`; of several, " && " between them.
            FOLDER stands for the folder of Fashion-MNIST's files.
        read: gives the numbers of its folder.
        data: what is learned.
        tuned: what was chosen, of how many, and on which examples.
        larger: what is added to the command for each data set that takes accelerators.
    """

    command: str
    read: read.Read
    data: str
    tuned: str = DEFAULTS
    larger: tuple[str, ...] = ()


def _tuned(grid: str) -> str:
    number = len(next(iter(GRIDS[grid].methods.values())))
    if number == 1:
        return "nothing: all have the same rates"
    return f"rate and options: the best of {number}, by {len(TUNING)} further seeds, on {TENTH}"


def _grid(grid: str, cifar10: str, *settings: str, flatness: bool = False) -> Evidence:
    command = f"experiments.studies.tuned.run {grid}"
    command += f" --settings {shlex.join(settings)}" * bool(settings)
    command += f" && experiments.studies.tuned.flatness {grid}" * flatness
    found = read.rows(f"{grid}.json", "flatness.json")
    larger = f"--config {cifar10}", "--config imagenet"
    return Evidence(command, found, "digits", _tuned(grid), larger)


def _rules(more: str, data: str) -> Evidence:
    names = "average_gradients local_sgd easgd lsgd mgrawa lgrawa dpsgd matcha al_dsgd"
    command = f"experiments.sweep --configs digits --rule {names} --seeds 0 1 2 3 4{more}"
    tuned = "nothing: the defaults, and the periods of `--config digits`"
    return Evidence(command, read.sweep, data, tuned)


EVIDENCE = {
    "digits": _rules("", "digits, 8 workers"),
    "digits_skewed": _rules(
        ' --with "shards=dirichlet(alpha=0.1, minimum=16)"', "digits, 8 workers of few classes each"
    ),
    **{
        f"centre_{num}": _grid("centre", "cifar10", f"{num} workers", flatness=num == 8)
        for num in (4, 8, 16)
    },
    "periods": _grid("centre", "cifar10", *(f"every {num} steps" for num in (16, 64, 128))),
    "same_rate": _grid("same_rate", "cifar10", flatness=True),
    "weights": Evidence("experiments.studies.tuned.weights", read.rows("weights.json"), "digits"),
    **{name: _grid(name, "cifar10_decentralized") for name in ("graph", "stability")},
    **{
        name: _grid(name, "flat_cifar10_sgd")
        for name in ("flat", "filters", "losses", "memorising")
    },
    "drops": _grid("drops", "autodrop_cifar10"),
    "clock": Evidence(
        "experiments.studies.tuned.clock",
        read.rows("clock.json"),
        "digits, 8 workers on virtual clocks",
        _tuned("late"),
        ("--config cifar10 --target 0.8", "--config imagenet --target 0.4"),
    ),
    "generalization": Evidence(
        "experiments.studies.generalization.run --seeds 0",
        read.correlations,
        "300 digits, 48 networks; hyper-parameters in place of seeds",
    ),
    "noise": Evidence(
        "experiments.studies.noise.run --seeds 0 1 2 3 4",
        read.followed,
        "digits, with wrong labels, noise in the images, or more and more units",
    ),
    "angles": Evidence(
        "experiments.studies.angles.run --seeds 0 1 2 3 4 5 6 7 8 9",
        read.rows("angles.json"),
        "digits",
    ),
    "symmetry": Evidence(
        "experiments.studies.symmetry.run",
        read.rows("symmetry.json"),
        "drawn probabilities of 10 classes",
        "nothing: the best logits are computed",
    ),
    "logistic": Evidence(
        "experiments.studies.logistic.run",
        read.optimizers,
        "digits and breast cancer",
        "rates: the best of 12, by a further seed, on the training loss, which is what is compared",
    ),
    "sample_complexity": Evidence(
        "experiments.studies.sample_complexity.run --data \"idx(path='FOLDER')\" --model mlp "
        "--steps 8000 --seeds 0 1 2",
        read.errors,
        "Fashion-MNIST",
        FITTED,
    ),
    "sample_complexity_digits": Evidence(
        "experiments.studies.sample_complexity.run --model mlp --steps 1000 --seeds 0 1 2 3 4",
        read.errors,
        "digits",
        FITTED,
    ),
    "fine_tuning": Evidence(
        "experiments.studies.fine_tuning.run --seeds 0 1 2 3 4 5 6 7 8 9",
        read.rows("fine_tuning.json"),
        "digits, 3 labels a class",
        "strengths: the best of 3, on training images without a label",
    ),
    "language_model": Evidence(
        "experiments.studies.fine_tuning.run --model reader --seeds 0 1 2 3 4",
        read.rows("fine_tuning.json"),
        "digits as sequences of grey values, 3 labels a class",
        "strengths: the best of 3, on training images without a label",
    ),
    "permuted": Evidence(
        "experiments.studies.continual.run --streams permuted --seeds 0 1 2 3 4 --tune",
        read.cells,
        "digits with permuted pixels, five tasks",
        f"strengths: the best of 5, by a further seed, on {TENTH}",
    ),
    "split": Evidence(
        "experiments.studies.continual.run --streams \"split(scenario='class')\" "
        "\"split(scenario='domain')\" \"split(scenario='task')\" "
        "--methods derpp er agem si ewc lwf dco sgd --tune",
        read.cells,
        "digits two by two",
        f"strengths: the best of 5, by a further seed, on {TENTH}",
    ),
    "cone": Evidence(
        "experiments.studies.continual.cone --seeds 0 1 2 3 4", read.cone, "two digits"
    ),
    "tame": Evidence(
        "experiments.studies.continual.tame && experiments.studies.continual.run --seeds 0 1 2 3 4 "
        "--streams \"split(scenario='class')\" --methods ewc si lwf agem er",
        read.shifts,
        "digits two by two",
    ),
    "features": Evidence(
        "experiments.studies.continual.features --gates",
        read.known,
        "drawn tasks",
    ),
    "fedcurv": Evidence(
        "experiments.studies.fedcurv.run --epochs 1 5 --seeds 0 1 2 3 4 --strengths 0.1 1 "
        "--data FOLDER",
        read.runs("fedcurv.json"),
        "Fashion-MNIST, 100 clients with about two classes each",
        f"the strength of FedProx and FedCurv: the better of 2, on {TENTH}",
    ),
    "fedhisyn": Evidence(
        "experiments.studies.fedhisyn.run --seeds 0 1 2 --cohorts 10 --splits iid --data FOLDER",
        read.runs("fedhisyn.json"),
        "Fashion-MNIST, 100 IID clients of different speeds",
    ),
    "fedhisyn_skewed": Evidence(
        "experiments.studies.fedhisyn.run --seeds 0 1 2 --cohorts 10 --splits "
        '"dirichlet_quantity(alpha=0.3, minimum=10)" --data FOLDER',
        read.runs("fedhisyn.json"),
        "Fashion-MNIST, 100 clients of few classes and different speeds",
    ),
    "fedda": Evidence(
        "experiments.studies.fedda.run --rounds 40 --rates 0.0003 0.003 0.03 0.3 --seeds 0 1 2 "
        "--data FOLDER",
        read.runs("fedda.json"),
        "Fashion-MNIST, 100 clients of few classes",
        f"rates: the best of 4, on {TENTH}",
    ),
    "elastic": Evidence(
        "experiments.studies.elastic_distillation.run --teacher runs/digits_mgrawa",
        read.survived,
        "digits, after `experiments.train --config digits_mgrawa --workdir runs/digits_mgrawa`",
    ),
    "active": Evidence(
        "experiments.studies.active.run",
        read.rows("active.json"),
        "digits, 20 to 200 labels",
    ),
    "titanic": Evidence(
        "experiments.studies.active.run --data titanic",
        read.rows("active.json"),
        "a table of passengers, 20 to 200 labels",
    ),
    "docstrings": Evidence(
        "experiments.studies.active.run --data docstrings",
        read.rows("active.json"),
        "texts of SciPy's documentation, 20 to 200 labels",
    ),
    "poal": Evidence(
        "experiments.studies.poal.run",
        read.rows("*/poal.json"),
        "drawn classes and digits, among strangers",
    ),
    "rank": Evidence(
        "experiments.studies.rank.run", read.rows("rank.json"), "generated lists of documents"
    ),
    "robustness": Evidence(
        "experiments.studies.robustness.run --seeds 0 1 2", read.attacked, "digits"
    ),
    "saliency_audit": Evidence(
        "experiments.studies.saliency_audit.run",
        read.rows("saliency_audit.json"),
        "digits of 16 x 16 pixels",
    ),
    "self_distillation": Evidence(
        "experiments.studies.self_distillation.run",
        read.rows("self_distillation.json"),
        "600 digits, half of them mixed",
    ),
    "missing_labels": Evidence(
        "experiments.studies.missing_labels.run", read.rows("missing_labels.json"), "drawn faces"
    ),
    "confounders": Evidence(
        "experiments.studies.confounders.run",
        read.rows("confounders.json"),
        "digits on coloured grounds",
    ),
    "radar": Evidence(
        "experiments.studies.radar.run", read.rows("radar.json"), "drawn radar cubes"
    ),
    "clips": Evidence("experiments.studies.clips.run", read.rows("clips.json"), "moving digits"),
    "pseudo_labels": Evidence(
        "experiments.studies.pseudo_labels.run",
        read.explained,
        "drawn images: digits on clouds",
    ),
    "covariance": Evidence(
        "experiments.studies.covariance.run --seeds 0 1 2 3 4",
        read.rows("covariance.json"),
        "digits and textures",
        f"rates: the best of 3, by a further seed, on {TENTH}",
    ),
}
