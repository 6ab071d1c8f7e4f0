"""D-PSGD with a 3x straggler among 8 workers: neighbours wait for each other at every step.

Data:      apt-get install dataset-fashion-mnist, or --data.path FOLDER with the four IDX files
Command:   jaxdist train --config straggler_dpsgd --workdir
           runs/straggler_dpsgd
Hardware:  2 CPU cores
Time:      not recorded
Expected:  see "A straggler" in experiments/RESULTS.md
Source:    all hyper-parameters but the rule's defaults are ours
"""

from jaxdist.recipes.base import straggler

config = straggler("dpsgd", asynchronous=False, topology="ring")
