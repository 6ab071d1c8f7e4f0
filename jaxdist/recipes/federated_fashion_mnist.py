"""Fashion-MNIST with any federated algorithm: 100 clients with about 2 classes, 10 per round.

Data:      apt-get install dataset-fashion-mnist, or --data.path FOLDER with the four IDX files
Command:   jaxdist train --config federated_fashion_mnist --workdir runs/federated
Others:    jaxdist train --config federated_fashion_mnist --algorithm scaffold
           --workdir runs/federated_scaffold
Hardware:  2 CPU cores
Time:      23 s of CPU time in all
Expected:  test accuracy 0.802 with seed 0, which swings by some points from round to round
Source:    the 200 shards, two for each client, as McMahan et al. 2017 have them of MNIST; the
           hyper-parameters are ours, and the algorithms have their defaults
"""

import dataclasses

from jaxdist.config import component
from jaxdist.recipes.base import federated_fashion_mnist

config = dataclasses.replace(
    federated_fashion_mnist("fedavg"), partition=component("partition", "shards", per_client=2)
)
