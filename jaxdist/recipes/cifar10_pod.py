"""CIFAR-10 with local SGD, to try out a pod: one ResNet-20 worker for each accelerator.

Data:      jaxdist prepare cifar10 --data_dir gs://BUCKET/tfds
Command:   jaxdist train --config cifar10_pod --data.data_dir gs://BUCKET/tfds
           --workdir gs://BUCKET/cifar10
Hardware:  up to 1,024 accelerators; the learning rate is not tuned for any number
Time:      not measured
Expected:  not run to the end by us
Source:    the cifar10 recipe; the batch size, the warm-up and the evaluation are ours
"""

import dataclasses

from jaxdist.config import component
from jaxdist.recipes.base import cifar10

config = dataclasses.replace(
    cifar10("local_sgd", period=8),
    schedule=component("schedule", "cosine", warmup=0.05),
    workers=0,
    batch_size=32,
    validation=0.1,
    eval_every=400,
    eval_models=("mean",),
    eval_examples=10_000,
    log_every=40,
    checkpoint_every=400,
)
