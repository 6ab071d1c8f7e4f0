"""Gradients and inference of real models against PyTorch: `python -m experiments.bench.models`.

    transformer_256    the gradient of a Transformer (width 256, 4 layers, 4 heads, vocabulary
                       8,192) on 8 sequences of 256 tokens
    transformer_1024   the same on 2 sequences of 1,024 tokens
    resnet20           the gradient of ResNet-20 on 128 images of 32 x 32, in training mode
    resnet20_inference its logits in evaluation mode

Each runs in float32 on the CPU, with the same parameters and random inputs on all sides, which take
turns. Ratios are throughput over that of eager PyTorch with a thread per core (`torch_steps`):

    ours               the batch is split over a device per core, and the gradients are averaged
    ours, one device   the Transformer's whole batch on one device, which XLA spreads over the cores
    matmuls            the same FLOPs as square matmuls (`matmuls`): the limit

Both processes keep freed memory in glibc's allocator, as the `jaxdist` commands do. Before timing,
each of our results must agree with PyTorch's. With a device per core BatchNorm normalises each
device's part of the batch, as data-parallel training does, so for that check PyTorch splits the
batch too; it is timed both ways, and the faster counts.
"""

import argparse
import contextlib
import dataclasses
import functools
import os
import statistics
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import jax
import numpy as np
from jax.sharding import Mesh, NamedSharding
from jax.sharding import PartitionSpec as P
from rich.console import Console
from rich.table import Table

from experiments.bench import common, matmuls
from experiments.bench.torch_steps import TorchSteps
from jaxdist import cli
from jaxdist.cli.arguments import POSITIVE
from jaxdist.data import Dataset, TokenSource
from jaxdist.launch.allocator import keep_freed_memory
from jaxdist.losses import cross_entropy
from jaxdist.models import MODELS
from jaxdist.tasks import language_model
from jaxdist.trees import vary
from jaxdist.workers import force_host_devices

Side = Callable[[int], float]


@dataclasses.dataclass(frozen=True)
class Workload:
    """A model, a batch, and what is computed.

    Attributes:
        model: "transformer" or "resnet20".
        batch: the shape of the inputs.
        classes: the number of classes, or the vocabulary.
        options: the model's options.
        gradient: whether the gradient is computed, or the logits in evaluation mode.
        tolerance: the largest norm of the difference between two sides' results, over their norm.
    """

    model: str
    batch: tuple[int, ...]
    classes: int
    options: Mapping[str, int]
    gradient: bool = True
    tolerance: float = 1e-4

    def tiny(self) -> "Workload":
        """The same in a size that only tries the command."""
        if self.model == "transformer":
            small = {"width": 8, "depth": 1, "heads": 2}
            return dataclasses.replace(self, batch=(2, 8), classes=16, options=small)
        return dataclasses.replace(self, batch=(8, 8, 8, 3), options={"width": 4})


TRANSFORMER = {"width": 256, "depth": 4, "heads": 4}
WORKLOADS = {
    "transformer_256": Workload("transformer", (8, 256), 8192, TRANSFORMER),
    "transformer_1024": Workload("transformer", (2, 1024), 8192, TRANSFORMER),
    # Rounding switches some ReLUs near 0 on or off, which changes a gradient but not the logits.
    "resnet20": Workload("resnet20", (128, 32, 32, 3), 10, {}, tolerance=2e-2),
    "resnet20_inference": Workload("resnet20", (128, 32, 32, 3), 10, {}, gradient=False),
}


@functools.cache
def _initialised(name: str, shape: tuple[int, ...], classes: int, **options: int) -> Any:
    model = MODELS[name](shape, classes, **options)
    return model, jax.device_get(model.init(jax.random.key(0)))


class Subject:
    """A workload's parameters and inputs, and the sides that compute it."""

    def __init__(self, workload: Workload):
        self.workload = workload
        rng, (examples, *shape) = np.random.default_rng(0), workload.batch
        self._model, self._variables = _initialised(
            workload.model, tuple(shape), workload.classes, **workload.options
        )
        self._arrays = common.named(self._variables[0]) | common.named(self._variables[1])
        self._batch: tuple[np.ndarray, np.ndarray]
        if workload.model == "transformer":
            tokens = rng.integers(workload.classes, size=(examples, shape[0] + 1), dtype=np.int32)
            self._batch = tokens[:, :-1], tokens[:, 1:]
            source = TokenSource(tokens)
            self._task = language_model(
                self._model, Dataset(source, source, tuple(shape), workload.classes)
            )
            self.flops = matmuls.transformer_gradient(self._arrays, *workload.batch)
        else:
            labels = rng.integers(workload.classes, size=examples, dtype=np.int32)
            self._batch = rng.standard_normal(workload.batch, np.float32), labels
            self.flops = matmuls.resnet(self._arrays, workload.batch, gradient=workload.gradient)

    def ours(self, devices: Sequence[Any]) -> tuple[Side, dict[str, np.ndarray]]:
        """The side that splits the batch over the devices, and its result by name."""
        mesh = Mesh(np.array(devices), ("examples",))
        variables = jax.device_put(self._variables, NamedSharding(mesh, P()))
        batch = jax.device_put(self._batch, NamedSharding(mesh, P("examples")))
        gradient = self.workload.gradient

        def part(variables: Any, batch: Any) -> Any:
            params, state = vary(variables, batch)
            if not gradient:
                return {"logits": self._model.apply(params, state, batch[0], False)[0]}
            return jax.tree.map(lambda g: g[None], jax.grad(self._loss)(params, state, batch))

        @jax.jit
        def program(variables: Any, batch: Any) -> Any:
            split = P("examples")
            parts = jax.shard_map(part, mesh=mesh, in_specs=(P(), split), out_specs=split)
            result = parts(variables, batch)
            return jax.tree.map(lambda g: g.mean(0), result) if gradient else result

        step = lambda _: program(variables, batch)
        if devices[0].platform == "cpu":  # few steps in flight: see docs/clusters.md
            step = lambda _: jax.block_until_ready(program(variables, batch))
        return common.repeated(step, None), common.named(step(None))

    @contextlib.contextmanager
    def in_torch(self, device: str, threads: int = 1) -> Iterator[TorchSteps]:
        """The process that holds the same parameters and batch in PyTorch."""
        name, options = self.workload.model, self.workload.options
        heads = {"heads": options["heads"]} if name == "transformer" else {}
        setting = {"device": device, "precision": "float32", "threads": threads}
        x, y = (part[None] for part in self._batch)
        with TorchSteps(name, self._arrays, x, y, **setting, **common.SGD, **heads) as process:
            yield process

    def theirs(self, torch: TorchSteps, parts: int = 1) -> Side:
        """PyTorch's side, which computes the batch in so many parts."""
        return functools.partial(torch.compute, gradient=self.workload.gradient, parts=parts)

    def _loss(self, params: Any, state: Any, batch: Any) -> jax.Array:
        if self.workload.model == "transformer":
            return self._task.loss(params, state, batch, jax.random.key(0))[0]
        return cross_entropy(self._model.apply(params, state, batch[0], True)[0], batch[1])


def main(argv: Sequence[str] | None = None) -> None:
    """Checks and times each workload; prints the table and the figures."""
    parser = argparse.ArgumentParser(
        prog="python -m experiments.bench.models",
        description="Throughput of gradients and inference over that of eager PyTorch, on a CPU.",
    )
    parser.add_argument("--rounds", type=POSITIVE, default=7, help="how often all sides are timed")
    parser.add_argument("--only", nargs="+", choices=[*WORKLOADS], default=[*WORKLOADS])
    parser.add_argument("--tiny", action="store_true", help="try the command with tiny models")
    args = parser.parse_args(argv)
    with cli.clean_errors(traceback=False):
        os.environ["JAX_PLATFORMS"] = "cpu"
        jax.config.update("jax_platforms", "cpu")
        kept = keep_freed_memory()
        force_host_devices(len(os.sched_getaffinity(0)))
        table = Table("workload", "side", "ms", "over PyTorch", "difference", box=None)
        found: dict[str, Any] = {"ratio": {}, "ms": {}, "difference": {}}
        for name in args.only:
            workload = WORKLOADS[name].tiny() if args.tiny else WORKLOADS[name]
            figures, version = measure(Subject(workload), args.rounds)
            for key, values in figures.items():
                found[key][name] = values
            for side in figures["ms"]:
                cells = (figures[key].get(side, "") for key in ("ms", "ratio", "difference"))
                table.add_row(name, side, *map(str, cells))
        Console(soft_wrap=True, highlight=False).print(table)
        setting = {"rounds": args.rounds, "tiny": args.tiny, "keeps_freed_memory": kept}
        common.finish("models", **found, **setting, torch=version)


def measure(subject: Subject, rounds: int) -> tuple[dict[str, dict[str, Any]], str]:
    """Each side's median time, ratio and difference from PyTorch; and PyTorch's version."""
    workload, cores = subject.workload, jax.devices()
    parts = max(n for n in range(1, len(cores) + 1) if workload.batch[0] % n == 0)
    batch_norm = workload.gradient and workload.model != "transformer"
    layouts = {"ours": cores[:parts]}
    if workload.model == "transformer":
        layouts["ours, one device"] = cores[:1]
    sides, differences = {}, {}
    with subject.in_torch("cpu", threads=len(cores)) as torch:
        for name, devices in layouts.items():
            sides[name], result = subject.ours(devices)
            subject.theirs(torch, len(devices) if batch_norm else 1)(1)
            differences[name] = f"{check_same(result, torch.result(), workload.tolerance):.1e}"
        peers = {"PyTorch": subject.theirs(torch)}
        if batch_norm:
            peers["PyTorch, split batch"] = subject.theirs(torch, parts)
        sides |= peers | {"matmuls": matmuls.limit(subject.flops, cores)}
        for side in sides.values():
            side(1)
        taken = common.interleave(sides, 1, rounds)
    best = min((taken[name] for name in peers), key=statistics.median)
    figures: dict[str, dict[str, Any]] = {
        "ms": {name: round(1e3 * statistics.median(each), 1) for name, each in taken.items()},
        "ratio": {k: round(common.ratio(best, taken[k]), 2) for k in sides if k not in peers},
        "difference": differences,
    }
    return figures, torch.version


def check_same(
    ours: Mapping[str, np.ndarray], theirs: Mapping[str, np.ndarray], tolerance: float
) -> float:
    """The norm of the difference between two sets of arrays, over the norm of ours.

    Raises:
        ValueError: if it is above the tolerance, or not finite.
    """
    norm = lambda arrays: np.sqrt(sum(np.square(x, dtype=np.float64).sum() for x in arrays))
    difference = float(norm(ours[k] - theirs[k] for k in ours) / norm(ours.values()))
    if not difference <= tolerance:
        raise ValueError(
            f"our result differs from PyTorch's by {difference:.2g} of its norm, which is more "
            f"than {tolerance}"
        )
    return difference


if __name__ == "__main__":
    main()
