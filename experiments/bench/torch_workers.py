"""MGRAWA, D-PSGD and DiLoCo written plainly in PyTorch: the peers of the throughput benchmarks.

Eight (or W) processes with one thread each, gloo between them, the usual ways to be fast on a CPU:
channels_last, in-place ReLU, the fused optimizer, multi-tensor operations, and messages of all
parameters as one array: an all-reduce a sync for MGRAWA and DiLoCo, and for D-PSGD one message to
and from each neighbour a step. The file is also what those processes run; only they import torch.
"""

import importlib.util
import json
import os
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np


class TorchSide:
    """The workers' processes: started once, asleep between two calls of `run`.

    Args:
        start: the parameters that all workers start from, by name as "conv1/kernel", in JAX's
            layouts (HWIO, and [in, out]).
        images: float32 `[batches, W, B, H, W, C]`, or tokens `[batches, W, B, T]`; step t uses
            batch t modulo their number.
        labels: integers `[batches, W, B]`, or the next tokens.
        rule: one of `RULES`.
        sgd: "learning_rate" and "momentum" (Nesterov's).
        adamw: "learning_rate", "b1", "b2" and "weight_decay", instead of `sgd`.
        heads: the attention heads, if the model is the Transformer.
        pinned: gives each process its own share of the cores, a thread on each, and the allocator
            setting of the `jaxdist` commands.
        **hyper: its hyper-parameters.

    Raises:
        ValueError: if torch is not installed.
    """

    def __init__(
        self,
        start: Mapping[str, np.ndarray],
        images: np.ndarray,
        labels: np.ndarray,
        *,
        rule: str,
        sgd: Mapping[str, float] | None = None,
        adamw: Mapping[str, float] | None = None,
        heads: int | None = None,
        pinned: bool = False,
        **hyper: Any,
    ):
        if importlib.util.find_spec("torch") is None:
            raise ValueError("torch is not installed: pip install torch")
        self._folder = tempfile.TemporaryDirectory(prefix="torch_workers_")
        folder = Path(self._folder.name)
        np.savez(folder / "start.npz", **start)
        num = images.shape[1]
        for rank in range(num):
            np.savez(folder / f"data{rank}.npz", images=images[:, rank], labels=labels[:, rank])
        setting = {"sgd": sgd, "adamw": adamw, "heads": heads, "rule": rule, "hyper": hyper}
        setting["pinned"] = self._pinned = pinned
        command = [sys.executable, __file__, str(folder), str(num), json.dumps(setting)]
        self._commands = [[*command, str(rank)] for rank in range(num)]

    def __enter__(self) -> "TorchSide":
        from experiments.bench.processes import Standby, pinned  # not in the processes

        num = len(self._commands)
        before = lambda rank: pinned(rank, num) if self._pinned else []
        commands = [[*before(rank), *command] for rank, command in enumerate(self._commands)]
        self._processes = Standby(commands).__enter__()
        self.run = self._processes.run
        return self

    def __exit__(self, *error) -> None:
        self._processes.__exit__(*error)
        self._folder.cleanup()

    def weights(self) -> list[dict[str, np.ndarray]]:
        """The parameters of each worker, named and laid out as those at the start."""
        self._processes.ask("save")
        folder = Path(self._folder.name)
        return [dict(np.load(folder / f"saved{rank}.npz")) for rank in range(len(self._commands))]

    def version(self) -> str:
        """The version of torch."""
        return self._processes.ask("version")[0]


def worker(folder: Path, num: int, setting: Mapping[str, Any], rank: int) -> None:
    """One worker: answers the requests on standard input until it is closed."""
    if setting["pinned"]:
        from jaxdist.launch.allocator import keep_freed_memory

        keep_freed_memory()
    if sys.platform == "linux":
        os.environ["GLOO_SOCKET_IFNAME"] = "lo"  # gloo's own choice is the host name's address
    import torch
    import torch.distributed as dist
    from torch.nn import functional
    from torch_models import Network, arrays, from_torch, leaves, transformer  # beside this file

    torch.set_num_threads(len(os.sched_getaffinity(0)) if setting["pinned"] else 1)
    where = f"file://{folder / 'rendezvous'}"
    dist.init_process_group("gloo", init_method=where, rank=rank, world_size=num)
    data = np.load(folder / f"data{rank}.npz")
    labels = list(torch.from_numpy(data["labels"].astype(np.int64)))
    start = dict(np.load(folder / "start.npz"))
    if setting["heads"]:
        images = list(torch.from_numpy(data["images"].astype(np.int64)))
        named = leaves(start)
        network = transformer(named, heads=setting["heads"])
        params, saved = list(named.values()), lambda: from_torch(named)
    else:
        images = [
            torch.from_numpy(x).permute(0, 3, 1, 2).contiguous(memory_format=torch.channels_last)
            for x in data["images"]
        ]
        network = Network(start)
        params, saved = list(network.parameters()), lambda: arrays(network)
    if sgd := setting["sgd"]:
        options = {"momentum": sgd["momentum"], "nesterov": True}
        optimizer = torch.optim.SGD(params, sgd["learning_rate"], **options, fused=True)
    else:
        adamw = setting["adamw"]
        options = {"betas": (adamw["b1"], adamw["b2"]), "weight_decay": adamw["weight_decay"]}
        optimizer = torch.optim.AdamW(params, adamw["learning_rate"], **options, fused=True)
    communicate = torch.no_grad()(RULES[setting["rule"]](params, **setting["hyper"]))
    done = 0

    def step():
        nonlocal done
        batch = done % len(images)
        optimizer.zero_grad()
        logits = network(images[batch]).flatten(0, -2)
        functional.cross_entropy(logits, labels[batch].flatten()).backward()
        optimizer.step()
        communicate()
        done += 1

    for request in sys.stdin:
        what, *steps = request.split()
        answer = "done"
        if what == "run":
            for _ in range(int(steps[0])):
                step()
        elif what == "save":
            np.savez(folder / f"saved{rank}.npz", **saved())
        else:
            answer = torch.__version__
        print(answer, flush=True)


def mgrawa(
    params: Sequence, *, period: int, strength: float, prox: float, decay: float
) -> Callable[[], None]:
    """MGRAWA: what a worker does after each step of its optimizer."""
    import torch
    import torch.distributed as dist

    center = [p.detach().clone() for p in params]
    norm, count = torch.zeros(()), 0

    def sync():
        u = 1 / (norm / (1 - decay**count)).clamp(min=1e-12)
        flat = torch.cat([*(p.flatten() for p in params), torch.ones(1)]).mul_(u)
        dist.all_reduce(flat)
        mean = (flat[:-1] / flat[-1]).split([p.numel() for p in params])
        torch._foreach_copy_(center, [m.view(p.shape) for m, p in zip(mean, params, strict=True)])
        torch._foreach_lerp_(params, center, strength)

    def communicate():
        nonlocal norm, count
        total = torch.stack(torch._foreach_norm([p.grad for p in params])).sum()
        norm, count = decay * norm + (1 - decay) * total, count + 1
        torch._foreach_lerp_(params, center, prox / period)
        if count == period:
            sync()
            norm, count = torch.zeros(()), 0

    return communicate


def dpsgd(params: Sequence, *, matrix: Sequence[Sequence[float]]) -> Callable[[], None]:
    """D-PSGD over any undirected graph, x_i <- sum_j matrix[i][j] x_j, likewise."""
    import torch
    import torch.distributed as dist

    sizes = [p.numel() for p in params]
    flat = torch.empty(sum(sizes))
    for p, part in zip(params, flat.split(sizes), strict=True):  # parameters become views of it
        p.data = part.as_strided(p.shape, p.stride()).copy_(p.data)
    me = dist.get_rank()
    received = {j: torch.empty_like(flat) for j, w in enumerate(matrix[me]) if w and j != me}
    messages = [dist.P2POp(dist.irecv, x, j) for j, x in received.items()]
    messages += [dist.P2POp(dist.isend, flat, j) for j in received]

    def communicate():
        for message in dist.batch_isend_irecv(messages):
            message.wait()
        flat.mul_(matrix[me][me])
        for j, x in received.items():
            flat.add_(x, alpha=matrix[me][j])

    return communicate


def diloco(
    params: Sequence, *, period: int, outer_lr: float, momentum: float
) -> Callable[[], None]:
    """DiLoCo with a Nesterov outer step, likewise."""
    import torch
    import torch.distributed as dist

    sizes = [p.numel() for p in params]
    center = torch.cat([p.detach().flatten() for p in params])
    views = [part.view(p.shape) for part, p in zip(center.split(sizes), params, strict=True)]
    outer = torch.optim.SGD([center], outer_lr, momentum=momentum, nesterov=True, fused=True)
    count = 0

    def communicate():
        nonlocal count
        count += 1
        if count % period == 0:
            center.grad = center - torch.cat([p.flatten() for p in params])
            dist.all_reduce(center.grad.div_(dist.get_world_size()))
            outer.step()
            torch._foreach_copy_(params, views)

    return communicate


RULES = {"mgrawa": mgrawa, "dpsgd": dpsgd, "diloco": diloco}


if __name__ == "__main__":
    folder, num, setting, rank = sys.argv[1:]
    worker(Path(folder), int(num), json.loads(setting), int(rank))
