"""GPT-2 with DiLoCo on token shards: one worker for each accelerator of a pod.

Data:      GPT-2 token ids in shards, see "Token files" in docs/own_data.md
Command:   jaxdist train --config gpt2_pod --workdir gs://BUCKET/gpt2
           --data.path "gs://BUCKET/tokens/*train*.bin"
           --data.test_path "gs://BUCKET/tokens/*val*.bin"
Hardware:  any number of accelerators; on 64, a step takes 524,288 tokens and the run 10.5 billion
Time:      not measured; jaxdist preflight estimates it
Expected:  not run to the end by us
Source:    the gpt2 recipe, with MaxText's warmup-stable-decay schedule and no weight decay of norms
           and biases; the length, the period and the evaluation are ours
"""

import dataclasses

from jaxdist.config import component
from jaxdist.recipes.base import gpt2

config = dataclasses.replace(
    gpt2("diloco", period=50),
    data=component("data", "tokens", path="tokens", length=1024),
    optimizer=component(
        "optimizer", "adamw", b2=0.95, weight_decay=0.1, decay="matrices", clip=1.0
    ),
    schedule=component("schedule", "warmup_stable_decay"),
    workers=0,
    steps=20_000,
    eval_every=500,
    eval_models=("mean",),
    eval_examples=4096,
    log_every=50,
    checkpoint_every=500,
)
