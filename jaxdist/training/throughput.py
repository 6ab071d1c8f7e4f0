"""Tokens per second and model FLOPs utilisation (MFU) of a language-model run.

    FLOPs per token = 6 P + 12 L N D T
    MFU = FLOPs per token x tokens per second / (devices x dense bfloat16 peak)

P counts the parameters, with the head once and without embeddings that are only looked up. L is the
depth, N the number of query heads, D their size and T the length. This is torchtitan's convention:
the attention term is not halved for causality, and recomputation does not count.

A frozen parameter counts 4 instead of 6, since it has no gradient. Below the lowest trained block
there is no backward pass, so a parameter there counts 2, and attention 4 L N D T.
"""

import math
import re
from collections.abc import Sequence
from typing import Any, NamedTuple

import jax

from jaxdist.tasks.language_model import PERPLEXITY
from jaxdist.tasks.split import named
from jaxdist.training.frozen import abstract_frozen
from jaxdist.training.run import Run
from jaxdist.training.state import abstract
from jaxdist.training.ways import EveryStep, Overlap, Rounds

PEAK_FLOPS = {"v5e": 197e12, "v5p": 459e12, "v6e": 918e12, "h100": 989e12}
"""Dense bfloat16 operations per second of one chip, from the pages "TPU v5e", "TPU v5p" and
"TPU v6e" of Google Cloud's documentation and NVIDIA's data sheet of the H100 SXM."""

_CHIP_OF_KIND = {
    "TPU v5 lite": "v5e",
    "TPU v5e": "v5e",
    "TPU v5": "v5p",
    "TPU v5p": "v5p",
    "TPU v6 lite": "v6e",
    "TPU v6e": "v6e",
    "NVIDIA H100 80GB HBM3": "h100",
}


class Throughput(NamedTuple):
    """What one step of a language-model run processes.

    Attributes:
        tokens: input positions in the batches of all workers, including those without a loss.
        flops: model FLOPs per token.
        peak: FLOPs per second of all devices together; None if unknown.
    """

    tokens: int
    flops: int
    peak: float | None

    def metrics(self, steps_per_second: float | None) -> dict[str, float | None]:
        """`tokens_per_second`, and `mfu` as a fraction if the peak is known.

        Example:
            >>> Throughput(tokens=4096, flops=10**9, peak=197e12).metrics(20.0)
            {'tokens_per_second': 81920.0, 'mfu': 0.4158}
        """
        rate = None if steps_per_second is None else self.tokens * steps_per_second
        found = {"tokens_per_second": None if rate is None else round(rate, 1)}
        if self.peak is not None:
            found["mfu"] = None if rate is None else float(f"{self.flops * rate / self.peak:.4g}")
        return found


def throughput(run: Run) -> Throughput | None:
    """The run's `Throughput`, from shapes alone.

    None unless it trains a language model and each step is one batch of every worker, which
    excludes federated and count-triggered rounds.
    """
    if run.task.headline != PERPLEXITY or not isinstance(run.way, EveryStep | Rounds | Overlap):
        return None
    length = math.prod(run.dataset.input_shape)
    of_one = lambda x: jax.ShapeDtypeStruct(x.shape[1:], x.dtype)
    flops = flops_per_token(
        jax.tree.map(of_one, abstract(run).params), length, abstract_frozen(run)
    )
    devices = [*run.workers.mesh.devices.flat]
    if isinstance(run.way, Overlap):
        devices += run.way.workers.mesh.devices.flat
    return Throughput(run.workers.num * run.batch_size * length, flops, peak_flops(devices))


def flops_per_token(params: Any, length: int, frozen: Any = None) -> int:
    """6 P + 12 L N D T of a decoder's parameters or their shapes, scanned or not.

    The layers are found by their names in `jaxdist.models`: tables are `embedding`, the token table
    is `embed` and serves as the head if there is no `head`, and attention ends in `out`, whose
    kernel has N D rows. A model with other names gets 6 times its number of parameters.

    Args:
        params: the parameters that are trained.
        length: T.
        frozen: the frozen parameters, if there are any.
    """
    trained, fixed = ({f"/{n}": x.shape for n, x in named(t).items()} for t in (params, frozen))
    tied = not any("/head/" in name for name in trained | fixed)
    lowest, total = min(map(_depth, trained), default=-1), 0
    for shapes, has_gradient in ((trained, True), (fixed, False)):
        for name, shape in shapes.items():
            is_head = tied and name.endswith("/embed/embedding")
            backward = is_head or _depth(name) >= lowest
            if is_head or not name.endswith("/embedding"):
                total += 2 * (1 + backward + has_gradient) * math.prod(shape)
            if name.endswith("/out/kernel"):
                total += (12 if backward else 4) * math.prod(shape[:-1]) * length
    return total


def _depth(name: str) -> float:
    """-1 for a table, a block's number, 0 for the blocks of a scan, and infinity above them."""
    if name.endswith("/embedding"):
        return -1
    number = re.search(r"\d+", name)
    return 0 if "/stacked/" in name else int(number[0]) if number else math.inf


def peak_flops(devices: Sequence[Any]) -> float | None:
    """The devices' total peak in dense bfloat16 FLOPs per second; None if one is unknown."""
    if any(device.device_kind not in _CHIP_OF_KIND for device in devices):
        return None
    return sum(PEAK_FLOPS[_CHIP_OF_KIND[device.device_kind]] for device in devices)
