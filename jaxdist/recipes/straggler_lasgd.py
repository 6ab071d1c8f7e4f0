"""LASGD (reconstructed) with a 3x straggler among 8 workers: no worker waits.

Data:      apt-get install dataset-fashion-mnist, or --data.path FOLDER with the four IDX files
Command:   jaxdist train --config straggler_lasgd --workdir
           runs/straggler_lasgd
Hardware:  2 CPU cores
Time:      not recorded
Expected:  see "A straggler" in experiments/RESULTS.md
Source:    all hyper-parameters but the rule's defaults are ours
"""

from jaxdist.recipes.base import straggler

config = straggler("lasgd", asynchronous=True, period=5)
