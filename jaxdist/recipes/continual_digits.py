"""Class-incremental learning on the bundled digits: five tasks of two classes, with replay.

Command:   jaxdist train --config continual_digits --workdir runs/replay
Baseline:  jaxdist train --config continual_digits --stages.method sgd --workdir runs/fine_tuned
Hardware:  2 CPU cores
Time:      under a minute
Expected:  replay keeps the earlier tasks, and plain fine-tuning forgets them
Source:    the hyper-parameters are ours
"""

import dataclasses

from jaxdist.config import component
from jaxdist.recipes.base import digits

config = dataclasses.replace(
    digits("local_sgd", period=8),
    stages=component("stages", "continual", method="replay", tasks=5, scenario="class"),
    workers=4,
    epochs=20.0,
    eval_every=40,
)
