"""EASGD, asynchronous, with a 3x straggler among 8 workers: fast workers take more steps.

Data:      apt-get install dataset-fashion-mnist, or --data.path FOLDER with the four IDX files
Command:   jaxdist train --config straggler_easgd --workdir
           runs/straggler_easgd
Hardware:  2 CPU cores
Time:      not recorded
Expected:  see "A straggler" in experiments/RESULTS.md
Source:    all hyper-parameters but the rule's defaults are ours
"""

from jaxdist.recipes.base import straggler

config = straggler("easgd", asynchronous=True, period=16)
