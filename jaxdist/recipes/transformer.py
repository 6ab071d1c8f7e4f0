"""A small Transformer with any rule: 8 workers predict the next grey value of the bundled digits.

Command:   jaxdist train --config transformer --rule diloco --workdir runs/transformer
Hardware:  2 CPU cores
Time:      about 30 s of training
Expected:  see "A small Transformer" in experiments/RESULTS.md
Source:    all hyper-parameters but the rules' defaults are ours, see settings.eight_workers
"""

from jaxdist.recipes.base import transformer
from jaxdist.recipes.settings import eight_workers

rules = eight_workers() | {"local_sgd": {"period": 16}, "lasgd": {"period": 16, "delay": 8}}
config = transformer("mgrawa", period=8)
