"""DiLoCo with a 3x straggler among 8 workers: all wait for it at every sync.

Data:      apt-get install dataset-fashion-mnist, or --data.path FOLDER with the four IDX files
Command:   jaxdist train --config straggler_diloco --workdir
           runs/straggler_diloco
Hardware:  2 CPU cores
Time:      not recorded
Expected:  see "A straggler" in experiments/RESULTS.md
Source:    all hyper-parameters but the rule's defaults are ours
"""

from jaxdist.recipes.base import straggler

config = straggler("diloco", asynchronous=False, period=16)
