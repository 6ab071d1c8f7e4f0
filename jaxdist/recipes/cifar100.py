"""CIFAR-100 with any rule: 4 workers, WideResNet-28-10.

Data:      jaxdist prepare cifar100
Command:   jaxdist train --config cifar100 --rule lgrawa --workdir runs/cifar100
Hardware:  1, 2 or 4 accelerators
Time:      not measured
Expected:  not run to the end by us
Source:    what was read in the GRAWA authors' code stands in base.cifar100, the rules' values in
           settings.four_workers
"""

from jaxdist.recipes import base
from jaxdist.recipes.settings import four_workers

rules = four_workers()
config = base.cifar100("lgrawa")
