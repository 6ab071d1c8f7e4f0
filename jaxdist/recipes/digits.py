"""The bundled digits with any rule: 8 workers, a multilayer perceptron.

Command:   jaxdist train --config digits --rule easgd --workdir runs/digits_easgd
Skewed:    jaxdist train --config digits --rule dpsgd --workdir runs/digits_skewed
           --with "shards=dirichlet(alpha=0.1, minimum=16)"
Hardware:  2 CPU cores
Time:      about 5 s of training
Expected:  see "All rules on the digits" in experiments/RESULTS.md
Source:    all hyper-parameters but the rules' defaults are ours, see settings.eight_workers
"""

from jaxdist.recipes.base import digits
from jaxdist.recipes.settings import eight_workers

rules = eight_workers()
config = digits("mgrawa", period=8)
