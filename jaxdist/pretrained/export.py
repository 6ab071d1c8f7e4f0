"""Writing one of our models as a folder that transformers loads."""

import functools
import json
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import jax
import numpy as np

from jaxdist import storage
from jaxdist.models import MODELS
from jaxdist.pretrained import configs, container, mapping
from jaxdist.pretrained.source import CONFIG, Source
from jaxdist.pretrained.weights import listed


def configuration(
    factory: str,
    options: Mapping[str, Any],
    vocabulary: int,
    length: int,
    *,
    like: Mapping[str, Any] | None = None,
) -> dict[str, Any]:
    """The config.json of the equivalent model in transformers; the arguments are those of `save`.

    Raises:
        ValueError: if there is no equivalent.

    Example:
        >>> config = configuration("llama", {"size": "135M", "qk_norm": True}, 49152, 2048)
        >>> config["architectures"], config["num_key_value_heads"]
        (['Qwen3ForCausalLM'], 3)
    """
    return configs.written(factory, options, vocabulary, length, like)


def save(
    folder: str | Path,
    factory: str,
    options: Mapping[str, Any],
    vocabulary: int,
    length: int,
    params: Any,
    like: Source | Mapping[str, Any] | None = None,
    *,
    shard_bytes: int = container.SHARD_BYTES,
) -> None:
    """Writes config.json and safetensors files, replacing those of a model in the same folder.

    The weights keep their type. Everything is checked before anything is written, and config.json
    is written last.

    Args:
        folder: a folder on a disk or in a bucket; it is created if necessary.
        factory: "transformer", "llama" or "bert".
        options: the options that the model was built with.
        vocabulary: the rows of the token embedding. An encoder's classes are read from `params`.
        length: the length of examples that the model was built for.
        params: its parameters, scanned or not.
        like: the pretrained model that it started from, or that model's config.json as a dict. The
            export keeps its other settings, such as special tokens. From a `Source` with the same
            head it also keeps the tensors that the head does not use, such as BERT's pooler.
        shard_bytes: the size of a file above which the weights are sharded.

    Raises:
        ValueError: if transformers has no equivalent, or the parameters are not this model's.
        OSError: if a file cannot be written.

    Example:
        >>> import tempfile
        >>> from jaxdist import models, pretrained
        >>> options = {"width": 8, "depth": 2, "scan": True}
        >>> shapes, _ = jax.eval_shape(models.llama((16,), 50, **options).init, jax.random.key(0))
        >>> params = jax.tree.map(lambda x: np.ones(x.shape, x.dtype), shapes)
        >>> with tempfile.TemporaryDirectory() as folder:
        ...     save(folder, "llama", options, 50, 16, params)
        ...     model, loaded = pretrained.open(folder).load()
        >>> sorted(loaded["blocks"])
        ['0', '1']
    """
    folder = storage.path("folder", folder)
    original = like.config if isinstance(like, Source) else like
    leaves = mapping.named(params)
    outputs = [leaves.get(f"params/{layer}/bias") for layer in ("classifier", "tagger")]
    classes = next((x.shape[-1] for x in outputs if x is not None), None)
    if factory == "bert" and (embedding := leaves.get("params/embed/embedding")) is not None:
        vocabulary = embedding.shape[0]
        options = {**options, "vocabulary": options.get("vocabulary") or vocabulary}
    config = configuration(factory, options, vocabulary, length, like=original)
    model = MODELS[factory]((length,), classes or vocabulary, **options)
    _check(leaves, mapping.named(jax.eval_shape(model.init, jax.random.key(0))[0]), factory)
    config = config if classes is None else configs.with_labels(config, classes)
    dtype = np.dtype(leaves["params/embed/embedding"].dtype)
    config |= dict.fromkeys(("dtype", "torch_dtype"), dtype.name)  # for transformers 5 and 4
    text = json.dumps(config, indent=2, sort_keys=True) + "\n"

    family, head = configs.family_of(config), configs.head_of(config)
    prefix = "" if head == "hidden" else family.prefix
    tensors: dict[str, tuple[int, Callable[[], np.ndarray]]] = {}
    for name, link in mapping.links(family, leaves, config[family.keys["heads"][0]]).items():
        leaf = leaves[name]
        for i, tensor in enumerate(link.names):
            size = leaf.size * leaf.dtype.itemsize // len(link.names)
            part = functools.partial(_part, link, leaf, i)
            tensors[tensor if link.is_head else prefix + tensor] = size, part
    if factory == "bert" and isinstance(like, Source) and configs.family_of(like.config) is family:
        unused = like.matched(params).unused if configs.head_of(like.config) == head else {}
        for name, x in unused.items():
            name = prefix + name if name.startswith("pooler.") else name
            kept = x.read().astype(dtype)  # now, because the folder may be the source's own
            tensors.setdefault(name, (kept.nbytes, kept.copy))
    container.write(folder, tensors, shard_bytes)
    storage.write(folder / CONFIG, text)


def _check(leaves: Mapping[str, Any], expected: Mapping[str, Any], factory: str) -> None:
    shape = lambda tree, name: tuple(tree[name].shape) if name in tree else "absent"
    differ = [
        f"{name} is {shape(leaves, name)}, expected {shape(expected, name)}"
        for name in sorted({*leaves, *expected})
        if shape(leaves, name) != shape(expected, name)
    ]
    if differ:
        raise ValueError(f"params do not fit {factory} with these options: {listed(differ)}")


def _part(link: mapping.Link, leaf: Any, block: int) -> np.ndarray:
    return np.ascontiguousarray(link.theirs(np.asarray(leaf[block] if link.is_stacked else leaf)))
