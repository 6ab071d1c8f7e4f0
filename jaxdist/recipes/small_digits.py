"""A quick setup on the bundled digits, for sweeps: 8 workers, one hidden layer.

Command:   jaxdist train --config small_digits --workdir runs/small_digits
Hardware:  2 CPU cores
Time:      some seconds
Expected:  see experiments/CLAIMS.md
Source:    ours
"""

from jaxdist.recipes.base import small_digits

config = small_digits("mgrawa", workers=8, batch_size=16)
