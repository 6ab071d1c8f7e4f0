"""Elastic averaging SGD on Fashion-MNIST: 8 workers, LeNet-5.

Data:      apt-get install dataset-fashion-mnist, or --data.path FOLDER with the four IDX files
Command:   jaxdist train --config fashion_mnist_easgd --workdir
           runs/fashion_mnist_easgd
Hardware:  2 CPU cores
Time:      not recorded
Expected:  see "Accuracy with less communication" in experiments/RESULTS.md
           (measured with --epochs 5)
Source:    all hyper-parameters but the rule's defaults are ours; one period for all rules, so
           that they send the same bytes but for a few numbers a sync
"""

from jaxdist.recipes.base import fashion_mnist

config = fashion_mnist("easgd", period=16)
