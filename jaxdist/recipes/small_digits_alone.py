"""A quick setup on the bundled digits, for sweeps: 1 worker, one hidden layer.

Command:   jaxdist train --config small_digits_alone --workdir runs/small_digits_alone
Hardware:  2 CPU cores
Time:      some seconds
Expected:  see experiments/CLAIMS.md
Source:    ours
"""

from jaxdist.recipes.base import small_digits

config = small_digits("average_gradients", workers=1, batch_size=64)
