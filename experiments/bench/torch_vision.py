"""Attacks, explanations and calibration of others in PyTorch: the peers of the vision benchmark.

foolbox attacks, captum explains and torchmetrics counts, each on the benchmark's own network and
images. The file is also the process that does it; only it imports torch.
"""

import functools
import json
import os
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import numpy as np

from experiments.bench.torch_process import TorchProcess

PACKAGES = ("foolbox", "captum", "torchmetrics")


class TorchVision(TorchProcess):
    """The process.

    Args:
        arrays: parameters by name, in JAX's layouts, and "mean" and "std" of the pixels.
        images: float32 `[B, H, W, 1]` in [0, 1].
        labels: integers `[B]`.

    Raises:
        ValueError: if torch is not installed.
    """

    def __init__(self, arrays: Mapping[str, np.ndarray], images: np.ndarray, labels: np.ndarray):
        super().__init__("experiments.bench.torch_vision", arrays, images, labels)

    def take(self, request: str, **options: Any) -> tuple[np.ndarray, float]:
        """One of `PEERS`: what it gives, and the seconds that it took."""
        seconds = self(request, **options)["seconds"]
        return np.load(self.folder / "result.npy"), seconds


def pgd(network: Any, x: Any, y: Any, *, epsilon: float, steps: int) -> Any:
    """Which images are right after foolbox's PGD."""
    import foolbox

    size = 2.5 * epsilon / steps
    attack = foolbox.attacks.LinfPGD(abs_stepsize=size, steps=steps, random_start=False)
    return ~attack(foolbox.PyTorchModel(network, (0, 1)), x, y, epsilons=epsilon)[2]


def integrated_gradients(network: Any, x: Any, y: Any, *, steps: int) -> Any:
    """Captum's maps, with their sign."""
    from captum.attr import IntegratedGradients

    options = {"n_steps": steps, "method": "riemann_middle"}
    return IntegratedGradients(network).attribute(x, target=y, **options)[:, 0]


def smooth_grad(network: Any, x: Any, y: Any, *, samples: int, scale: float) -> Any:
    """The mean over the images of captum's maps, of noisy pixels that are clipped to [0, 1]."""
    from captum.attr import NoiseTunnel, Saliency

    clipped = lambda x: network(x + (x.clip(0, 1) - x).detach())
    options = {"nt_samples": samples, "nt_samples_batch_size": 1, "stdevs": scale}
    return NoiseTunnel(Saliency(clipped)).attribute(x, target=y, **options)[:, 0].mean(0)


def calibration(network: Any, x: Any, y: Any, *, examples: int, bins: int) -> Any:
    """Torchmetrics' expected calibration error of drawn probabilities."""
    import torch
    from torchmetrics.functional.classification import multiclass_calibration_error

    probs, labels = map(torch.from_numpy, drawn(examples))
    return multiclass_calibration_error(probs, labels, probs.shape[1], n_bins=bins)


PEERS: dict[str, Callable] = {
    "pgd": pgd,
    "integrated_gradients": integrated_gradients,
    "smooth_grad": smooth_grad,
    "calibration": calibration,
}


@functools.cache  # so that it is not timed
def drawn(examples: int) -> tuple[np.ndarray, np.ndarray]:
    """Probabilities float32 `[N, 10]` of a model that is too sure, and labels `[N]`."""
    rng = np.random.default_rng(0)
    z = 3 * rng.normal(size=(examples, 10))
    softmax = lambda z: np.exp(z) / np.exp(z).sum(1, keepdims=True)
    below = softmax(z / 2).cumsum(1) < rng.random((examples, 1))
    return softmax(z).astype(np.float32), below.sum(1).clip(max=9)


def main(folder: Path) -> None:
    """Answers the requests on standard input until it is closed."""
    import torch

    from experiments.bench.torch_models import Network

    torch.set_num_threads(len(os.sched_getaffinity(0)))
    data, arrays = np.load(folder / "data.npz"), dict(np.load(folder / "arrays.npz"))
    mean, std = (float(arrays.pop(name)[0]) for name in ("mean", "std"))

    class Pixels(Network):
        """The network for pixels in [0, 1]."""

        def forward(self, x):
            return super().forward((x - mean) / std)

    network = Pixels(arrays).eval()
    x = torch.from_numpy(np.ascontiguousarray(data["images"].transpose(0, 3, 1, 2)))
    y = torch.from_numpy(data["labels"].astype(np.int64))
    for line in sys.stdin:
        request, options = json.loads(line)
        began = time.perf_counter()
        result = PEERS[request](network, x, y, **options)
        seconds = time.perf_counter() - began
        np.save(folder / "result.npy", result.detach().numpy())
        print(json.dumps({"seconds": seconds}), flush=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
