"""Published weights: residual networks of timm and torchvision, as files or from a hub.

Their tensors are named by the modules there, as "layer1.0.conv1.weight", and their kernels have the
channels first.
"""

import re
from collections.abc import Iterable, Mapping
from pathlib import Path

import numpy as np

from jaxdist import hub

HUB = hub.SCHEME
"""Beginning of a model's address on the Hugging Face hub: "hf://timm/resnet18.a1_in1k"."""
WEIGHTS = "model.safetensors"
"""The file of a published model, in its folder and on the hub."""

_LEAVES = {  # by its name and the number of its axes: what it is here, and where its axes go
    ("weight", 4): ("params", "kernel", (2, 3, 1, 0)),
    ("weight", 2): ("params", "kernel", (1, 0)),
    ("weight", 1): ("params", "scale", (0,)),
    ("bias", 1): ("params", "bias", (0,)),
    ("running_mean", 1): ("state", "mean", (0,)),
    ("running_var", 1): ("state", "var", (0,)),
}


def fetch(address: str) -> Path:
    """The file of a model's weights, downloaded unless it was before.

    Args:
        address: "hf://OWNER/NAME", or "hf://OWNER/NAME@REVISION" for a branch, tag or commit.

    Raises:
        ValueError: as `jaxdist.hub.download`, and if the model has no such file.
    """
    path = hub.download(address, WEIGHTS)
    if path is None:
        raise ValueError(f"it has no {WEIGHTS}")
    return path


def renamed(tensors: Mapping[str, np.ndarray]) -> dict[str, np.ndarray]:
    """The tensors of a ResNet of timm or torchvision, as `resnet18` and `resnet50` have them.

    Raises:
        ValueError: if some are of no such network; it names the first.

    Example:
        >>> found = renamed({"fc.weight": np.zeros((10, 512)), "fc.bias": np.zeros(10)})
        >>> {name: x.shape for name, x in found.items()}
        {'params/head/kernel': (512, 10), 'params/head/bias': (10,)}
    """
    modules, leaves = _modules(tensors), {}
    for name, x in tensors.items():
        module, _, leaf = name.rpartition(".")
        if leaf == "num_batches_tracked":  # for averages over all batches, which BatchNorm here
            continue  # does not take
        if module not in modules or (leaf, x.ndim) not in _LEAVES:
            raise ValueError(
                f"it holds {name!r} {list(x.shape)}: allowed are what jaxdist exports, and the "
                f"ResNets of timm and torchvision with the usual stem"
            )
        root, own, axes = _LEAVES[leaf, x.ndim]
        leaves[f"{root}/{modules[module]}/{own}"] = x.transpose(axes)
    return leaves


def _modules(names: Iterable[str]) -> dict[str, str]:
    """Where each module with one of these names, or beside one in its block, is in our networks."""
    blocks = {
        (int(m[1]), int(m[2])) for m in map(re.compile(r"layer(\d+)\.(\d+)\.").match, names) if m
    }
    found = {"conv1": "stem/conv", "bn1": "stem/norm", "fc": "head"}
    for i, (stage, block) in enumerate(sorted(blocks)):
        there, here = f"layer{stage}.{block}", f"blocks/{i}"
        for j in range(3):
            found[f"{there}.conv{j + 1}"] = f"{here}/body/{j}/conv"
            found[f"{there}.bn{j + 1}"] = f"{here}/body/{j}/norm"
        found[f"{there}.downsample.0"] = f"{here}/shortcut/conv"
        found[f"{there}.downsample.1"] = f"{here}/shortcut/norm"
    return found
