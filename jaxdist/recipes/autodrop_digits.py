"""AutoDrop on the bundled digits: 1 worker, a small CNN.

Command:   jaxdist train --config autodrop_digits --workdir runs/autodrop_digits
Hardware:  2 CPU cores
Time:      not recorded
Expected:  see "AutoDrop against step decay" in experiments/RESULTS.md
Source:    the AutoDrop authors' code, see the recipe
"""

from jaxdist.recipes.one_worker import self_dropping

config = self_dropping("digits", "constant", "autodrop")
