"""All-reduce on Fashion-MNIST: 8 workers, LeNet-5.

Data:      apt-get install dataset-fashion-mnist, or --data.path FOLDER with the four IDX files
Command:   jaxdist train --config fashion_mnist_average_gradients --workdir
           runs/fashion_mnist_average_gradients
Hardware:  2 CPU cores
Time:      not recorded
Expected:  see "Accuracy with less communication" in experiments/RESULTS.md
           (measured with --epochs 5)
Source:    the hyper-parameters are ours, those of the other rules on Fashion-MNIST; it sends
           sixteen times their bytes
"""

from jaxdist.recipes.base import fashion_mnist

config = fashion_mnist("average_gradients")
