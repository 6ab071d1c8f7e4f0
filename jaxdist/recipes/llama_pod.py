"""A Llama from scratch with DiLoCo on token shards: one worker for each accelerator of a pod.

Data:      GPT-2 token ids in shards, see "Token files" in docs/own_data.md; for other ids, set
           `--data.vocabulary`
Command:   jaxdist train --config llama_pod --workdir gs://BUCKET/llama
           --data.path "gs://BUCKET/tokens/*train*.bin"
           --data.test_path "gs://BUCKET/tokens/*val*.bin"
Hardware:  any number of accelerators; on 64, a step takes 524,288 tokens and the run 10.5 billion.
           Larger models, such as `--model.size 8B`, need `--mesh.fsdp`
Time:      not measured; jaxdist preflight estimates it
Expected:  not run to the end by us
Source:    the gpt2_pod recipe, with the blocks of SmolLM2-135M and twice the length
"""

import dataclasses

from jaxdist.config import component
from jaxdist.recipes import gpt2_pod

config = dataclasses.replace(
    gpt2_pod.config,
    data=component("data", "tokens", path="tokens", length=2048),
    model=component("model", "llama", size="135M", remat=True, scan=True),
    batch_size=4,
)
