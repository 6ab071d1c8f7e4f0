"""MNIST with any rule: 8 workers, a two-convolution CNN.

Data:      jaxdist prepare mnist
Command:   jaxdist train --config mnist --rule easgd --workdir runs/mnist_easgd
Skewed:    jaxdist train --config mnist --rule dpsgd --workdir runs/mnist_skewed
           --with "shards=dirichlet(alpha=0.1, minimum=32)"
Hardware:  one GPU, or 8 CPU cores
Time:      not measured
Expected:  not run to the end by us
Source:    all hyper-parameters but the rules' defaults are ours, see settings.eight_workers
"""

from jaxdist.recipes.base import mnist
from jaxdist.recipes.settings import eight_workers

rules = eight_workers()
config = mnist("mgrawa", period=8)
