"""Step decay, the baseline for AutoDrop, on the bundled digits: 1 worker, a small CNN.

Command:   jaxdist train --config autodrop_digits_steps --workdir
           runs/autodrop_digits_steps
Hardware:  2 CPU cores
Time:      not recorded
Expected:  see "AutoDrop against step decay" in experiments/RESULTS.md
Source:    the AutoDrop authors' code, see the recipe
"""

from jaxdist.recipes.one_worker import self_dropping

config = self_dropping("digits", "drops")
