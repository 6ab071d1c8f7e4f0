"""LoRA with DiLoCo in transformers and peft: one worker of the peer of the benchmark `lora`.

It answers "run STEPS", "save" and "version" on its standard input, as `torch_workers` does.
"""

import json
import os
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np


def worker(folder: Path, setting: Mapping[str, Any], rank: int) -> None:
    """Trains the adapter in `folder` on the batches there, until its standard input is closed."""
    from jaxdist.launch.allocator import keep_freed_memory

    keep_freed_memory()
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)  # the libraries print to the standard output, which must hold only answers
    if sys.platform == "linux":
        os.environ["GLOO_SOCKET_IFNAME"] = "lo"  # gloo's own choice is the host name's address
    import peft
    import torch
    import torch.distributed as dist
    import transformers

    from experiments.bench.torch_workers import diloco

    torch.set_num_threads(len(os.sched_getaffinity(0)))
    transformers.logging.disable_progress_bar()
    x, y = torch.from_numpy(np.load(folder / "batches.npy").astype(np.int64))
    where = f"file://{folder / 'rendezvous'}"
    dist.init_process_group("gloo", init_method=where, rank=rank, world_size=x.shape[1])
    base = transformers.AutoModelForCausalLM.from_pretrained(setting["base"], dtype=torch.float32)
    model = peft.PeftModel.from_pretrained(base, folder / "adapter", is_trainable=True).train()
    params, adamw = [p for p in model.parameters() if p.requires_grad], setting["adamw"]
    options = {"betas": (adamw["b1"], adamw["b2"]), "weight_decay": adamw["weight_decay"]}
    optimizer = torch.optim.AdamW(params, adamw["learning_rate"], **options, fused=True)
    communicate, done = torch.no_grad()(diloco(params, **setting["diloco"])), 0

    for request in sys.stdin:
        what, *steps = request.split()
        if what == "run":
            for _ in range(int(steps[0])):
                optimizer.zero_grad()
                logits = model(input_ids=x[done, rank], use_cache=False).logits.flatten(0, 1)
                torch.nn.functional.cross_entropy(logits, y[done, rank].flatten()).backward()
                optimizer.step()
                communicate()
                done += 1
        elif what == "save":
            arrays = {name: p.numpy() for name, p in peft.get_peft_model_state_dict(model).items()}
            np.savez(folder / f"peft{rank}.npz", **arrays)
        versions = {"torch": torch.__version__, "peft": peft.__version__}
        print(json.dumps(versions) if what == "version" else "done", file=answers, flush=True)


if __name__ == "__main__":
    worker(Path(sys.argv[1]), json.loads(sys.argv[2]), int(sys.argv[3]))
