"""SGD on MNIST: 1 worker, LeNet-5.

Data:      jaxdist prepare mnist
Command:   jaxdist train --config flat_mnist_sgd --workdir runs/flat_mnist_sgd
Hardware:  1 accelerator
Time:      not measured
Expected:  not run to the end by us
Source:    the LPF-SGD authors' code and supplement, see the recipe
"""

from jaxdist.recipes.one_worker import one_worker

config = one_worker("mnist", "plain")
