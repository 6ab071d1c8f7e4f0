"""LGRAWA, asynchronous, with a 3x straggler among 8 workers: fast workers take more steps.

Data:      apt-get install dataset-fashion-mnist, or --data.path FOLDER with the four IDX files
Command:   jaxdist train --config straggler_lgrawa --workdir
           runs/straggler_lgrawa
Hardware:  2 CPU cores
Time:      not recorded
Expected:  see "A straggler" in experiments/RESULTS.md
Source:    all hyper-parameters but the rule's defaults are ours
"""

from jaxdist.recipes.base import straggler

config = straggler("lgrawa", asynchronous=True, period=16)
