"""CIFAR-10 with any rule, in the AL-DSGD authors' setting: 8 workers on a graph, ResNet-50.

Data:      jaxdist prepare cifar10
Command:   jaxdist train --config cifar10_decentralized --rule al_dsgd
           --workdir runs/cifar10_al_dsgd
Skewed:    jaxdist train --config cifar10_decentralized --rule dpsgd
           --workdir runs/cifar10_skewed --with "shards=dirichlet(alpha=0.1, minimum=16)"
Hardware:  1, 2, 4 or 8 accelerators
Time:      not measured
Expected:  not run to the end by us
Source:    the AL-DSGD authors' code (see base.cifar10_decentralized and settings.on_a_graph)
"""

from jaxdist.recipes import base
from jaxdist.recipes.settings import on_a_graph

rules = on_a_graph()
config = base.cifar10_decentralized("al_dsgd", **rules["al_dsgd"])
