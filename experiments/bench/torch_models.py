"""The library's models in PyTorch, for its peers; what imports this has torch."""

from collections.abc import Callable, Mapping

import numpy as np
import torch
from torch import nn
from torch.nn import functional


class Network(nn.Module):
    """Convolutions, each pooled, then dense layers: of images in PyTorch's layout, channels last.

    Args:
        start: the parameters by name as "conv1/kernel", in JAX's layouts (HWIO, and [in, out]). The
            layers follow each other by name, and "head" is the last.
    """

    def __init__(self, start: Mapping[str, np.ndarray]):
        super().__init__()
        names = {name.rpartition("/")[0] for name in start}
        self.layers = nn.ModuleDict()
        for name in sorted(names, key=lambda name: (name == "head", name)):
            kernel = start[f"{name}/kernel"]
            if kernel.ndim == 4:
                layer = nn.Conv2d(*kernel.shape[2:], kernel.shape[0], padding="same")
            else:
                layer = nn.Linear(*kernel.shape)
            layer.weight.data = torch.from_numpy(_swap(kernel, to_torch=True))
            layer.bias.data = torch.from_numpy(start[f"{name}/bias"])
            self.layers[name] = layer
        self.to(memory_format=torch.channels_last)

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """The logits `[B, K]`."""
        for name, layer in self.layers.items():
            if isinstance(layer, nn.Conv2d):
                x = functional.max_pool2d(functional.relu_(layer(x)), 2)
                continue
            x = x.permute(0, 2, 3, 1).flatten(1) if x.ndim == 4 else x
            x = layer(x) if name == "head" else functional.relu_(layer(x))
        return x


def arrays(network: Network) -> dict[str, np.ndarray]:
    """The parameters as `Network` takes them."""
    found = {}
    for name, layer in network.layers.items():
        found[f"{name}/kernel"] = _swap(layer.weight.detach().numpy(), to_torch=False)
        found[f"{name}/bias"] = layer.bias.detach().numpy()
    return found


def resnet(arrays: Mapping[str, torch.Tensor]) -> Callable:
    """ResNet-18 with the small stem or ResNet-20, as a function of images and the mode."""
    depth = len({name.split("/")[1] for name in arrays if name.startswith("blocks/")})

    def normalized(x, name, training, stride=1):
        get = lambda part: arrays[f"{name}/{part}"]
        kernel = get("conv/kernel")
        x = functional.conv2d(x, kernel, stride=stride, padding=kernel.shape[-1] // 2)
        mean, var, scale, bias = (get(f"norm/{part}") for part in ("mean", "var", "scale", "bias"))
        return functional.batch_norm(x, mean, var, scale, bias, training=training)

    def logits(x, training=True):
        x = functional.relu_(normalized(x, "stem", training))
        for block in range(depth):
            name = f"blocks/{block}"
            added = len(arrays[f"{name}/body/0/conv/kernel"]) - x.shape[1]
            y = functional.relu_(normalized(x, f"{name}/body/0", training, 2 if added else 1))
            y = normalized(y, f"{name}/body/1", training)
            if f"{name}/shortcut/conv/kernel" in arrays:
                x = normalized(x, f"{name}/shortcut", training, 2)
            elif added:
                x = functional.pad(x[:, :, ::2, ::2], (0, 0, 0, 0, 0, added))
            x = functional.relu_(y.add_(x))
        return functional.linear(x.mean((2, 3)), arrays["head/kernel"], arrays["head/bias"])

    return logits


def transformer(arrays: Mapping[str, torch.Tensor], *, heads: int) -> Callable:
    """The Transformer with learned positions and a tied head, as a function of tokens."""
    depth = len({name.split("/")[1] for name in arrays if name.startswith("blocks/")})
    embedding, positions = arrays["embed/embedding"], arrays["positions/embedding"]

    def dense(x, name):
        return functional.linear(x, arrays[f"{name}/kernel"], arrays[f"{name}/bias"])

    def norm(x, name):
        return functional.layer_norm(
            x, x.shape[-1:], arrays[f"{name}/scale"], arrays[f"{name}/bias"]
        )

    def attention(x, name):
        qkv = dense(x, f"{name}/qkv_by_head").unflatten(-1, (heads, 3, -1))
        q, k, v = (part.transpose(1, 2) for part in qkv.unbind(3))
        x = functional.scaled_dot_product_attention(q, k, v, is_causal=True)
        return dense(x.transpose(1, 2).flatten(2), f"{name}/out")

    def logits(tokens):
        x = functional.embedding(tokens, embedding) + positions[: tokens.shape[1]]
        for block in range(depth):
            name = f"blocks/{block}"
            x = x + attention(norm(x, f"{name}/norm1"), name)
            y = functional.gelu(dense(norm(x, f"{name}/norm2"), f"{name}/up"), approximate="tanh")
            x = x + dense(y, f"{name}/down")
        return functional.linear(norm(x, "norm"), embedding)

    return logits


MODELS: dict[str, Callable] = {"resnet18": resnet, "resnet20": resnet, "transformer": transformer}


def leaves(start: Mapping[str, np.ndarray], device: str = "cpu") -> dict[str, torch.Tensor]:
    """JAX's arrays as `MODELS` take them; all but the running statistics require gradients."""
    found = {}
    for name, array in start.items():
        x = torch.from_numpy(_swap(array, to_torch=True) if name.endswith("kernel") else array)
        x = x.to(memory_format=torch.channels_last) if x.ndim == 4 else x
        found[name] = x.to(device).requires_grad_(not name.endswith(("mean", "var")))
    return found


def from_torch(tensors: Mapping[str, torch.Tensor]) -> dict[str, np.ndarray]:
    """The inverse of `leaves`."""
    found = {name: x.detach().cpu().numpy() for name, x in tensors.items()}
    return {k: _swap(x, to_torch=False) if k.endswith("kernel") else x for k, x in found.items()}


def _swap(kernel: np.ndarray, *, to_torch: bool) -> np.ndarray:
    """A kernel from JAX's layout to PyTorch's, or back."""
    order = (1, 0) if kernel.ndim == 2 else (3, 2, 0, 1) if to_torch else (2, 3, 1, 0)
    return np.ascontiguousarray(kernel.transpose(order))
