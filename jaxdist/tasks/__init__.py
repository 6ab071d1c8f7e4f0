"""Tasks: the training loss and the evaluation metrics of each kind of learning problem.

`TASKS` is the table that the command line, the tests and the docs read:
`factory(model, dataset, **options) -> Task`.
"""

from collections.abc import Callable

from jaxdist.tasks.base import Headline, Split, Task
from jaxdist.tasks.classification import ACCURACY, classification
from jaxdist.tasks.distillation import distillation
from jaxdist.tasks.language_model import language_model
from jaxdist.tasks.lnsr import lnsr
from jaxdist.tasks.lora import lora
from jaxdist.tasks.multi_head import multi_head
from jaxdist.tasks.multi_label import multi_label
from jaxdist.tasks.multitask import multitask
from jaxdist.tasks.ranking import ranking
from jaxdist.tasks.regression import regression
from jaxdist.tasks.segmentation import segmentation
from jaxdist.tasks.split import freeze
from jaxdist.tasks.supervised import supervised

TASKS: dict[str, Callable[..., Task]] = {
    "classification": classification,
    "distillation": distillation,
    "language_model": language_model,
    "lnsr": lnsr,
    "multi_head": multi_head,
    "multi_label": multi_label,
    "multitask": multitask,
    "ranking": ranking,
    "regression": regression,
    "segmentation": segmentation,
}
"""Tasks by name. What a factory takes of `loss` and `augment` it gets from the configuration."""

__all__ = ["ACCURACY", "TASKS", "Headline", "Split", "Task", "freeze", "lora", "supervised", *TASKS]
