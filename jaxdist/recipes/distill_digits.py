"""Distillation on the bundled digits: a smaller student learns from served teacher models.

Command:   jaxdist train --config digits --rule mgrawa --workdir runs/teacher &&
           jaxdist distill --teacher runs/teacher --teachers 2 --
           jaxdist train --config distill_digits --workdir runs/student
Hardware:  2 CPU cores
Time:      about 30 s with both runs
Expected:  see "Distillation" in experiments/RESULTS.md
Source:    the hyper-parameters are ours
"""

import dataclasses

from jaxdist.config import component
from jaxdist.recipes.base import digits
from jaxdist.recipes.settings import eight_workers

rules = eight_workers()
config = dataclasses.replace(
    digits("mgrawa", period=8),
    model=component("model", "mlp", widths=(16,)),
    task=component("task", "distillation"),
    teacher=component("teacher", "service"),
    epochs=20.0,
)
