"""MGRAWA on the bundled digits: 8 workers, a multilayer perceptron.

Command:   jaxdist train --config digits_mgrawa --workdir runs/digits_mgrawa
Hardware:  2 CPU cores
Time:      about 5 s of training, 10 s in all
Expected:  test accuracy at the mean of the workers 0.989 with seed 0; for three seeds
           see "All rules on the digits" in experiments/RESULTS.md
"""

from jaxdist.recipes.base import digits

config = digits("mgrawa", period=8)
