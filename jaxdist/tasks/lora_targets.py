"""Which parameters of a model get LoRA factors, and which of their axes are inputs."""

from collections.abc import Collection, Mapping, Sequence
from fnmatch import fnmatchcase
from typing import Any, NamedTuple

from jaxdist.models import Model
from jaxdist.models.low_rank import Axes
from jaxdist.tasks.split import matching
from jaxdist.trees import is_real

_TASK_HEADS = ("pooler", "classifier", "tagger", "span")
_NO_KERNELS = ("bias", "b", "scale", "embedding", "embeddings")
_ATTENTION = {"query": Axes(1, 2), "key": Axes(1, 2), "value": Axes(1, 2), "out": Axes(2, 1)}


class Kernel(NamedTuple):
    """A parameter that can have factors.

    Attributes:
        axes: its numbers of input and output axes.
        is_transposed: whether its output axis is the first, as in Equinox.
        is_dense: whether it is known, or looks, to be a dense layer's.
    """

    axes: Axes
    is_transposed: bool
    is_dense: bool


def kernels(leaves: Mapping[str, Any], model: Model | None) -> dict[str, Kernel]:
    """The parameters that can have factors, by path. Without a model, shapes and names decide."""
    said = {path: model and model.dense_axes and model.dense_axes(path) for path in leaves}
    found = {}
    for path, x in leaves.items():
        layer, name = ["", *path.split("/")][-2:]
        is_stacked = bool(model and model.layer_axis and model.layer_axis(path) == 0)
        own = x.ndim - is_stacked
        if isinstance(axes := said[path], Axes):
            found[path] = Kernel(axes, False, True)
        elif own == 3 and name == "kernel" and layer in _ATTENTION:  # Flax's attention
            found[path] = Kernel(_ATTENTION[layer], False, True)
        elif own >= 2 and is_real(x) and name not in _NO_KERNELS:
            is_table = name != "kernel" and "embed" in path.lower()
            is_dense = own == 2 and not is_table and not any(said.values())
            found[path] = Kernel(Axes(own - 1, 1), name == "weight" and not is_stacked, is_dense)
    return found


def default_targets(found: Mapping[str, Kernel], paths: Collection[str]) -> set[str]:
    """The attention and MLP matrices of one of our Transformers; of others, the dense layers."""
    within = "blocks/" if _is_transformer(paths) else ""
    return {path for path, kernel in found.items() if kernel.is_dense and path.startswith(within)}


def task_head(paths: Collection[str]) -> set[str]:
    """The parameters of an encoder's head for classes, tags or spans, which is usually new."""
    is_encoder = _is_transformer(paths)
    return {path for path in paths if is_encoder and path.partition("/")[0] in _TASK_HEADS}


def named_targets(found: Collection[str], patterns: Sequence[str]) -> set[str]:
    """The kernels that patterns select; unlike in `freeze`, they may begin at any part of a path.

    Raises:
        ValueError: if a pattern matches no kernel, or all together select none.
    """
    chosen: set[str] = set()
    for pattern in sorted(patterns, key=lambda pattern: pattern.startswith("!")):
        bare = pattern.removeprefix("!").rstrip("/")
        matches = {path for path in found if fnmatchcase(f"/{path}/", f"*/{bare}/*")}
        if not matches:
            raise ValueError(
                f"lora.targets pattern {pattern!r} matches no weight matrix; the model has "
                f"{layer_names(found)}"
            )
        chosen = chosen - matches if pattern.startswith("!") else chosen | matches
    if not chosen:
        raise ValueError(f"lora.targets={list(patterns)} selects no weight matrix")
    return chosen


def excluded(
    paths: Collection[str], patterns: Sequence[str], trained: set[str], stacked: Collection[str]
) -> set[str]:
    """The parameters that `freeze` takes out of those that LoRA would adapt or train.

    Raises:
        ValueError: if a pattern matches nothing, or only what LoRA leaves frozen anyway.
    """
    frozen = matching(paths, patterns, stacked=stacked) if patterns else set()
    for pattern in patterns:
        if not pattern.startswith("!") and not matching(paths, pattern) & frozen & trained:
            raise ValueError(
                f"freeze pattern {pattern!r} would change nothing: LoRA leaves these parameters "
                f"frozen anyway. With LoRA, freeze names the layers that get no adapters"
            )
        if pattern.startswith("!") and not matching(paths, pattern[1:]) & trained:
            raise ValueError(
                f"freeze pattern {pattern!r} would change nothing: LoRA does not train these "
                f"parameters. Use lora.full to train them beside the adapters"
            )
    return frozen


def layer_names(paths: Collection[str]) -> str:
    """The distinct names of the layers that hold these parameters, for errors."""

    def layer(path: str) -> str:
        parts = path.split("/")[:-1] or [path]
        return "/".join(parts[-2:]) if parts[-1].isdigit() else parts[-1]

    names = list(dict.fromkeys(map(layer, paths)))
    return ", ".join(names[:12]) + ", ..." * (len(names) > 12) or "none"


def _is_transformer(paths: Collection[str]) -> bool:
    return "embed/embedding" in paths and any(path.startswith("blocks/") for path in paths)
