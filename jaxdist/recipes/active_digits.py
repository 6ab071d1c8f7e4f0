"""Active learning on the bundled digits: BADGE labels 20 examples a round, 200 in all.

Command:   jaxdist train --config active_digits --workdir runs/active_digits
Baseline:  jaxdist train --config active_digits --stages.strategy random --workdir runs/random
Hardware:  2 CPU cores
Time:      some seconds
Expected:  a rising "curve_accuracy" in summary.json; compare it with the baseline's
Source:    ours
"""

import dataclasses

from jaxdist.config import component
from jaxdist.recipes.base import digits

config = dataclasses.replace(
    digits("local_sgd", period=8),
    model=component("model", "mlp", widths=(128,)),
    stages=component("stages", "active"),
    workers=2,
    steps=160,
    eval_every=0,
    log_every=40,
)
