"""MGRAWA on the bundled digits: 8 workers, a multilayer perceptron.

Command:   jaxdist train --config digits_mgrawa --workdir runs/digits_mgrawa
Hardware:  2 CPU cores
Time:      about 5 s of training, 10 s in all
Expected:  test accuracy at the mean of the workers 0.989 with seed 0; 0.979 +- 0.010 over the
           seeds 0, 1 and 2
"""

from jaxdist.recipes.base import digits

config = digits("mgrawa", period=8)
