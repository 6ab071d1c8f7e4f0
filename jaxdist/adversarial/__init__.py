"""Adversarial examples: attacks on images, robust accuracy and adversarial training.

`OBJECTIVES` names the ways of training against them, functions from a task to a task.
Bad workers, who mislead the others, are another thing: `jaxdist.attacks`.
"""

from collections.abc import Callable

from jaxdist.adversarial import objectives
from jaxdist.adversarial.apgd import apgd
from jaxdist.adversarial.ball import Ball
from jaxdist.adversarial.evaluate import Robust, robust_accuracy, robust_curve
from jaxdist.adversarial.pgd import fgsm, pgd
from jaxdist.tasks import Task

OBJECTIVES: dict[str, Callable[..., Task]] = {
    "standard": objectives.standard,
    "pgd": objectives.pgd,
    "trades": objectives.trades,
    "rat": objectives.rat,
}
"""Objectives by name: `factory(task, **options) -> task`."""

__all__ = [
    "OBJECTIVES",
    "Ball",
    "Robust",
    "apgd",
    "fgsm",
    "objectives",
    "pgd",
    "robust_accuracy",
    "robust_curve",
]
