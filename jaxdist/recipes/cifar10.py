"""CIFAR-10 with any rule, in the GRAWA authors' setting: 4 workers, ResNet-20.

Data:      jaxdist prepare cifar10
Command:   jaxdist train --config cifar10 --rule mgrawa --workdir runs/cifar10_mgrawa
Skewed:    jaxdist train --config cifar10 --rule dpsgd --workdir runs/cifar10_skewed
           --with "shards=dirichlet(alpha=0.1, minimum=128)"
Hardware:  1, 2 or 4 accelerators
Time:      not measured
Expected:  not run to the end by us
Source:    the setting is the GRAWA authors' sample script (see base.cifar10), the
           hyper-parameters those of settings.four_workers
"""

from jaxdist.recipes import base
from jaxdist.recipes.settings import four_workers

rules = four_workers()
config = base.cifar10("lgrawa")
