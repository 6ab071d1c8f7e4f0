"""Fashion-MNIST with any federated algorithm: 100 clients with label and quantity skew.

Data:      apt-get install dataset-fashion-mnist, or --data.path FOLDER with the four IDX files
Command:   jaxdist train --config federated_fashion_mnist_dirichlet --workdir runs/f
Others:    jaxdist train --config federated_fashion_mnist_dirichlet
           --algorithm scaffold --workdir runs/federated_scaffold
Hardware:  2 CPU cores
Time:      as federated_fashion_mnist, under half a minute of CPU time
Expected:  a test accuracy of 0.8 after 33 +- 4 rounds, over the seeds 0, 1 and 2, as FedAvg in
           experiments/studies/fedhisyn
Source:    all hyper-parameters are ours, and the algorithms have their defaults
"""

from jaxdist.recipes.base import federated_fashion_mnist

config = federated_fashion_mnist("fedavg")
