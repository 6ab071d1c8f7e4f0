"""Writing LoRA factors as an adapter that the peft package loads."""

import functools
import json
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import numpy as np

from jaxdist import storage
from jaxdist.pretrained import configs, container, mapping

CONFIG, WEIGHTS = "adapter_config.json", "adapter_model.safetensors"

_ROOT = "base_model.model."
_TASK_HEADS = ("pooler", "classifier", "tagger", "span")
_TASK_TYPES = {
    "causal": "CAUSAL_LM",
    "sequence": "SEQ_CLS",
    "tokens": "TOKEN_CLS",
    "span": "QUESTION_ANS",
    "hidden": "FEATURE_EXTRACTION",
}


def save(
    folder: str | Path,
    config: Mapping[str, Any],
    shapes: Any,
    factors: Mapping[str, tuple[Any, Any]],
    trained: Mapping[str, Any],
    merged: Callable[[], Any],
    *,
    alpha: float,
    base: str | None = None,
    revision: str | None = None,
) -> dict[str, np.ndarray]:
    """Writes adapter_config.json and adapter_model.safetensors.

    An encoder's task head, and every layer with a parameter in `trained`, is written whole, as one
    of peft's `modules_to_save`. Everything is checked before anything is written.

    Args:
        folder: a folder on a disk or in a bucket; it is created if necessary.
        config: the model's config.json, as `configuration` gives it.
        shapes: the model's parameters or their shapes, scanned or not.
        factors: A `[in, rank]` and the unscaled B `[rank, out]`, by the path of their kernel, as
            "blocks/0/query/kernel". Scanned blocks add a first axis.
        trained: the parameters that were trained in full, by path.
        merged: returns all merged parameters; called only if a whole layer is partly frozen.
        alpha: the update of a kernel is `alpha / rank * A B`.
        base: the name on the hub, or the folder, of the model that was adapted.
        revision: its commit on the hub.

    Returns:
        The tensors that were written, by name.

    Raises:
        ValueError: if no kernel keeps its factors, or a tied parameter was trained.
        OSError: if a file cannot be written.
    """
    folder = storage.path("folder", folder)
    family, head = configs.family_of(config), configs.head_of(config)
    leaves, others = mapping.named(shapes), functools.cache(lambda: mapping.named(merged()))
    links = mapping.links(family, leaves, config[family.keys["heads"][0]])
    whole = {_layer(path) for path in trained} | set(_TASK_HEADS)
    is_tied = head == "masked" or (head == "causal" and "params/head/kernel" not in leaves)
    if is_tied and (tied := whole & {"embed", "masked"}):
        raise ValueError(
            f"the run trains {min(tied)!r} in full, but the model ties its embedding to its output "
            f"layer, and an adapter cannot replace tied layers: use --format hf"
        )
    tensors: dict[str, np.ndarray] = {}
    targets, saved = set(), set()
    for name, link in links.items():
        path = name.removeprefix(mapping.ROOT)
        prefix = "" if link.is_head or head == "hidden" else family.prefix
        for i, tensor in enumerate(link.names):
            module, block = _layer(prefix + tensor, "."), (i if link.is_stacked else ...)
            if _layer(path) in whole:
                saved.add(module)
                x = trained[path] if path in trained else others()[name]
                tensors[_ROOT + prefix + tensor] = link.theirs(np.asarray(x)[block])
            elif path in factors:
                a, b = (np.asarray(x)[block] for x in factors[path])
                targets.add(module)
                tensors[f"{_ROOT}{module}.lora_A.weight"] = a.T
                as_linear = link._replace(is_transposed=True)  # also where W is [in, out]
                tensors[f"{_ROOT}{module}.lora_B.weight"] = as_linear.theirs(b)
    if not targets:
        raise ValueError("only layers that peft saves whole have adapters: use --format hf")
    settings = {
        "peft_type": "LORA",
        "task_type": _TASK_TYPES.get(head),
        "base_model_name_or_path": base,
        "revision": revision,
        "inference_mode": True,
        "r": next(iter(factors.values()))[0].shape[-1],
        "lora_alpha": int(alpha) if float(alpha).is_integer() else alpha,
        "lora_dropout": 0.0,
        "bias": "none",
        "fan_in_fan_out": not family.is_transposed,
        "target_modules": sorted(targets),
        "modules_to_save": sorted(saved) or None,
    }
    with storage.writing(folder / WEIGHTS) as temporary:
        container.write_file(temporary, tensors, {"format": "pt"})
    storage.write(folder / CONFIG, json.dumps(settings, indent=2, sort_keys=True) + "\n")
    return tensors


def _layer(name: str, separator: str = "/") -> str:
    return name.rpartition(separator)[0]
