"""A checkpoint's tensors as the parameters of one of our models."""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import numpy as np

from jaxdist.pretrained import mapping
from jaxdist.pretrained.container import Stored
from jaxdist.pretrained.families import Family

_FLOATS = ("F16", "BF16", "F32", "F64")
_CLASSIFIERS = {"classifier": "sequence", "tagger": "tokens"}
_HEADS = (*_CLASSIFIERS, "pooler", "span", "transform", "transform_norm", "masked")


class Weights(Mapping[str, np.ndarray]):
    """Parameters by their names "params/...", each read from its file when it is looked up.

    All names and shapes are checked on construction. Arrays have the types of the given shapes.

    Args:
        family: the published architecture.
        stored: the checkpoint's tensors.
        shapes: our model's parameters or their shapes and types.
        heads: the number of attention heads.
        head: our name for the checkpoint's head.
        tied: whether the checkpoint's output layer is tied to its embedding.

    Attributes:
        new: the parameters of an encoder's head that the checkpoint lacks, or has for another
            number of classes. They are not in the mapping, and keep their initial values.
        unused: the checkpoint's tensors that belong to another head.

    Raises:
        ValueError: if a tensor is unknown, missing, of another shape or not floating-point.
    """

    def __init__(
        self,
        family: Family,
        stored: Mapping[str, Stored],
        shapes: Any,
        *,
        heads: int,
        head: str,
        tied: bool,
    ):
        tensors = {mapping.canonical(family, name): x for name, x in stored.items()}
        if len(tensors) < len(stored):
            twice = (name for name, x in stored.items() if x not in tensors.values())
            raise ValueError(f"it holds tensors under two names: {listed(twice)}")
        tensors = {name: x for name, x in tensors.items() if not re.fullmatch(family.buffers, name)}
        if odd := [f"{x.name} ({x.dtype})" for x in tensors.values() if x.dtype not in _FLOATS]:
            raise ValueError(f"tensors must be one of {', '.join(_FLOATS)}, unlike {listed(odd)}")
        copies = family.tied if tied else {}
        _tie(tensors, copies)
        self._tensors, self._leaves = tensors, mapping.named(shapes)
        links = mapping.links(family, self._leaves, heads)
        self.new = tuple(name for name, link in links.items() if self._is_new(name, link, head))
        self._links = {name: link for name, link in links.items() if name not in self.new}
        wanted = {name: link.shape for link in self._links.values() for name in link.names}
        left = {name: x for name, x in tensors.items() if name not in wanted and name not in copies}
        is_of_head = re.compile(rf"({family.other_heads})\.(weight|bias)").fullmatch
        self.unused = {name: x for name, x in left.items() if is_of_head(name)}
        faults = {
            "unknown tensors": [x.name for name, x in left.items() if name not in self.unused],
            "missing tensors": [name for name in wanted if name not in tensors],
            "other shapes": [
                f"{name} is {list(tensors[name].shape)}, but the model needs {list(shape)}"
                for name, shape in wanted.items()
                if name in tensors and tensors[name].shape != shape
            ],
        }
        if found := [f"{what}: {listed(names)}" for what, names in faults.items() if names]:
            raise ValueError(f"the weights do not fit the model: {'; '.join(found)}")

    def _is_new(self, name: str, link: mapping.Link, head: str) -> bool:
        layer = name.split("/")[1]
        if layer not in _HEADS:
            return False
        there = self._tensors.get(link.names[0])
        if layer in _CLASSIFIERS and there is not None:
            return head != _CLASSIFIERS[layer] or there.shape[:1] != link.shape[:1]
        return there is None

    def __getitem__(self, name: str) -> np.ndarray:
        link, leaf = self._links[name], self._leaves[name]
        result = np.empty(leaf.shape, leaf.dtype)
        for part, tensor in zip(result if link.is_stacked else [result], link.names, strict=True):
            part[...] = link.ours(self._tensors[tensor].read())
        return result

    def __contains__(self, name: object) -> bool:
        return name in self._links

    def __iter__(self) -> Iterator[str]:
        return iter(self._links)

    def __len__(self) -> int:
        return len(self._links)


def _tie(tensors: dict[str, Stored], copies: Mapping[str, str]) -> None:
    """Gives tied tensors both their names, of which a file may have either or both."""
    for copy, original in copies.items():
        both = [tensors[name] for name in (original, copy) if name in tensors]
        if len(both) == 2 and not np.array_equal(both[0].read(), both[1].read(), equal_nan=True):
            raise ValueError(
                f"config.json ties {copy} to {original}, but their stored values differ; set "
                f"tie_word_embeddings to false if the model is untied"
            )
        if both:
            tensors[copy] = tensors[original] = both[0]


def listed(names: Iterable[str], most: int = 3) -> str:
    """The first few names, and how many follow."""
    names = list(names)
    return ", ".join(names[:most]) + (f" and {len(names) - most} more" if len(names) > most else "")
