"""A config.json of transformers as the options of one of our models, and the reverse."""

import dataclasses
import inspect
from collections.abc import Mapping
from typing import Any, NamedTuple

from jaxdist.models import MODELS
from jaxdist.models.bert import Architecture as Encoder
from jaxdist.models.llama import Architecture as Llama
from jaxdist.models.transformer import sized
from jaxdist.pretrained.families import FAMILIES, Family

Json = dict[str, Any]

_SCALING = ("factor", "low_freq_factor", "high_freq_factor", "original_max_position_embeddings")
_NEOX_DEFAULTS = {"use_parallel_residual": True, "hidden_act": "gelu", "rotary_pct": 0.25}
_STALE = ("rope_parameters", "layer_types", "transformers_version", "_name_or_path", "auto_map")
_LABELS = ("id2label", "label2id", "num_labels", "_num_labels", "problem_type")
_DROPOUT = {
    "gpt2": ("resid_pdrop", "embd_pdrop"),
    "gpt_neox": ("hidden_dropout",),
    "bert": ("hidden_dropout_prob",),
    "distilbert": ("dropout", "seq_classif_dropout"),
}
_ATTENTION_DROPOUT = {"gpt2": "attn_pdrop", "bert": "attention_probs_dropout_prob"}


class Architecture(NamedTuple):
    """A published model in our terms: `MODELS[factory]((T,), vocabulary, **options)`.

    Attributes:
        factory: "transformer", "llama" or "bert".
        options: the factory's options, as JSON types. Dropout is not among them.
        vocabulary: the rows of the token embedding.
        max_length: the largest T.
    """

    factory: str
    options: Json
    vocabulary: int
    max_length: int


def family_of(config: Mapping[str, Any]) -> Family:
    """The family that a config.json names; raises a ValueError for an unsupported one."""
    kind = config.get("model_type")
    if not isinstance(kind, str) or kind not in FAMILIES:
        raise ValueError(f"model_type={kind!r} is unsupported; expected {', '.join(FAMILIES)}")
    return FAMILIES[kind]


def head_of(config: Mapping[str, Any]) -> str:
    """Our name for a published model's head; raises a ValueError for an unsupported one."""
    classes = family_of(config).classes
    heads = {name: head for head, name in classes.items()}
    names = config.get("architectures") or [*heads]
    name = names[0] if isinstance(names, list) else names
    if name == "BertForPreTraining":
        return "masked"
    if not isinstance(name, str) or name not in heads:
        raise ValueError(f"the architecture {name!r} is unsupported; expected {', '.join(heads)}")
    return heads[name]


def labels_of(config: Mapping[str, Any]) -> int:
    """The number of outputs of a published classifier."""
    return len(config.get("id2label") or ()) or config.get("num_labels", 2)


def read(config: Mapping[str, Any]) -> Architecture:
    """The architecture that a config.json describes.

    Raises:
        ValueError: if it is unsupported, has an unsupported option, or needs remote code.
    """
    family, kind, head = family_of(config), config["model_type"], head_of(config)
    if any(str(name).startswith("AutoModel") for name in config.get("auto_map") or ()):
        raise ValueError("the model needs its own code (auto_map), which jaxdist never runs")
    if config.get("quantization_config"):
        raise ValueError("quantised models (quantization_config) are unsupported")
    rope = {**(config.get("rope_parameters") or {}), **(config.get("rope_scaling") or {})}
    given = dict(config)
    if kind == "gpt_neox":
        older = {"partial_rotary_factor": "rotary_pct", "rope_theta": "rotary_emb_base"}
        given = _NEOX_DEFAULTS | given | {older[key]: rope[key] for key in older if key in rope}
    for key, allowed in family.required.items():
        _require(key, given.get(key, allowed[0]), *allowed)
    _require("pruned_heads", config.get("pruned_heads") or {}, {})
    for layer in config.get("layer_types") or ():
        _require("layer_types", layer, "full_attention")
    options = {name: config.get(key, default) for name, (key, default) in family.keys.items()}
    vocabulary, rope_type = config.get("vocab_size"), rope.get("rope_type", rope.get("type"))
    if kind == "gpt_neox":
        _require("rope_type", rope_type or "default", "default")
        options["positions"] = "rotary"
    elif family.factory == "llama":
        _require("rope_type", rope_type or "default", "default", "llama3")
        _require("partial_rotary_factor", (given | rope).get("partial_rotary_factor") or 1, 1)
        if rope_type == "llama3" and (lacking := [key for key in _SCALING if key not in rope]):
            raise ValueError(f"its RoPE scaling lacks {', '.join(lacking)}")
        bias = "all" if config.get("attention_bias") else "none"
        options |= {
            "kv_heads": options["kv_heads"] or options["heads"],
            "rope_base": float(rope.get("rope_theta", config.get("rope_theta", 1e4))),
            "rope_scaling": [rope[key] for key in _SCALING] if rope_type == "llama3" else None,
            "attention_bias": "qkv" if kind == "qwen2" else bias,
            "mlp_bias": kind == "llama" and bool(config.get("mlp_bias")),
            "qk_norm": kind == "qwen3",
        }
    elif family.factory == "bert":
        options |= {"variant": kind, "head": head, "vocabulary": vocabulary}
    for name in ("width", "depth", "heads", "max_length", *["mlp_width"] * (kind != "gpt2")):
        _require_count(family.keys[name][0], options[name])
    _require("tie_word_embeddings", options.get("tied", True), True, False)
    return Architecture(
        family.factory, options, _require_count("vocab_size", vocabulary), options["max_length"]
    )


def _require(key: str, value: Any, *allowed: Any) -> None:
    if value not in allowed:
        expected = " or ".join(map(repr, allowed))
        raise ValueError(f"the option {key}={value!r} is unsupported; expected {expected}")


def _require_count(key: str, value: Any) -> int:
    if type(value) is not int or value < 1:
        raise ValueError(f"{key}={value!r} must be a positive integer")
    return value


def written(
    factory: str,
    options: Mapping[str, Any],
    vocabulary: int,
    length: int,
    like: Mapping[str, Any] | None = None,
) -> Json:
    """The config.json of one of our models; see `jaxdist.pretrained.configuration`."""
    kind, ours, config = _equivalent(factory, _completed(factory, options))
    family = FAMILIES[kind]
    ours["max_length"] = ours["max_length"] or length
    head = ours.get("head", "causal")
    if like is not None and like.get("model_type") == kind:
        is_other_head = factory == "bert" and head_of(like) != head
        stale = _STALE + (_LABELS if is_other_head else ())
        base = {key: value for key, value in like.items() if key not in stale}
    else:
        end = ours.get("end_token")
        base = {"bos_token_id": end, "eos_token_id": end}
        base |= dict.fromkeys(_DROPOUT.get(kind, ()), ours["dropout"])
        base[_ATTENTION_DROPOUT.get(kind, "attention_dropout")] = 0.0
    rows = (ours.get("vocabulary") or vocabulary) if factory == "bert" else vocabulary
    return {
        **{key: allowed[0] for key, allowed in family.required.items()},
        **base,
        **{key: ours[name] for name, (key, _) in family.keys.items()},
        **config,
        "model_type": kind,
        "architectures": [family.classes[head]],
        "vocab_size": rows,
    }


def with_labels(config: Json, classes: int) -> Json:
    """The config.json of a classifier with this many outputs; names stay if their number fits."""
    if config.get("id2label") and labels_of(config) == classes:
        return config
    names = [f"LABEL_{i}" for i in range(classes)]
    return {key: value for key, value in config.items() if key not in _LABELS} | {
        "id2label": {str(i): name for i, name in enumerate(names)},
        "label2id": {name: i for i, name in enumerate(names)},
    }


def _completed(factory: str, options: Mapping[str, Any]) -> Json:
    """The options with the factory's defaults."""
    if factory not in {family.factory for family in FAMILIES.values()}:
        raise ValueError(
            f"the model {factory!r} has no equivalent in transformers; only transformer, llama and "
            f"bert can be written in its format"
        )
    defaults = dict(inspect.getfullargspec(MODELS[factory]).kwonlydefaults or {})
    if unknown := [name for name in options if name not in defaults]:
        raise ValueError(f"the model {factory!r} has no option {', '.join(map(repr, unknown))}")
    return defaults | dict(options)


def _equivalent(factory: str, ours: Json) -> tuple[str, Json, Json]:
    """The `model_type`, the options with their preset filled in, and further config.json keys."""
    if factory == "transformer":
        width, depth, heads = sized(ours["size"], ours["width"], ours["depth"], ours["heads"])
        mlp_width = ours["mlp_width"] or ours["mlp_ratio"] * width
        ours |= {"width": width, "depth": depth, "heads": heads, "mlp_width": mlp_width}
        return "gpt2" if ours["positions"] == "learned" else "gpt_neox", ours, {}
    shape: Any = Llama if factory == "llama" else Encoder
    a = shape.of(ours["size"], **{f.name: ours[f.name] for f in dataclasses.fields(shape)})
    ours |= dataclasses.asdict(a)
    if factory == "bert":
        if a.variant == "distilbert" and (a.token_types or a.epsilon != 1e-12):
            raise _no_equivalent("DistilBERT has no token types, and its epsilon is 1e-12")
        if a.variant == "bert" and not a.token_types:
            raise _no_equivalent("BERT has token types, but token_types=0")
        return a.variant, ours, {}
    kind = "qwen3" if a.qk_norm else "qwen2" if a.attention_bias == "qkv" else "llama"
    if kind == "qwen3" and a.attention_bias == "qkv":
        raise _no_equivalent("no architecture combines qk_norm with attention_bias='qkv'")
    if kind != "llama" and a.mlp_bias:
        raise _no_equivalent("no architecture has mlp_bias with qk_norm or attention_bias='qkv'")
    if kind == "llama" and a.width % a.heads:
        raise _no_equivalent(f"its Llama needs heads={a.heads} to divide width={a.width}")
    scaling = a.rope_scaling and dict(zip(_SCALING, a.rope_scaling, strict=True))
    config = {  # the older form of these keys, which transformers 4 and 5 both read
        "rope_theta": float(a.rope_base),
        "rope_scaling": scaling and {"rope_type": "llama3", **scaling},
    }
    if kind != "qwen2":
        config["attention_bias"] = a.attention_bias == "all"
    return kind, ours, config | ({"mlp_bias": a.mlp_bias} if kind == "llama" else {})


def _no_equivalent(why: str) -> ValueError:
    return ValueError(f"the model has no equivalent in transformers: {why}")
