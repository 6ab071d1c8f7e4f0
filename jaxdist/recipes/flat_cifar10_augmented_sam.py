"""SAM on CIFAR-10 with crops, flips and cutout: 1 worker, WideResNet-16-8.

Data:      jaxdist prepare cifar10
Command:   jaxdist train --config flat_cifar10_augmented_sam --workdir
           runs/flat_cifar10_augmented_sam
Hardware:  1 accelerator
Time:      not measured
Expected:  not run to the end by us
Source:    the LPF-SGD authors' code and supplement, see the recipe
"""

from jaxdist.recipes.one_worker import augmented

config = augmented("sam", rho=0.05)
