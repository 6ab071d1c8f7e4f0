"""SGD on Fashion-MNIST: 1 worker, LeNet-5.

Data:      apt-get install dataset-fashion-mnist, or --data.path FOLDER with the four IDX files
Command:   jaxdist train --config flat_fashion_mnist_sgd --workdir
           runs/flat_fashion_mnist_sgd
Hardware:  2 CPU cores
Time:      not recorded
Expected:  see "SGD, SAM and LPF-SGD" in experiments/RESULTS.md
           (measured with --epochs 5)
Source:    MNIST's values in the LPF-SGD authors' code, with a tenth of the epochs
"""

from jaxdist.recipes.one_worker import one_worker

config = one_worker("fashion_mnist", "plain")
