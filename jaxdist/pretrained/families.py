"""The supported architectures: how their config.json and their layers correspond to ours."""

import dataclasses
from collections.abc import Mapping
from typing import Any


@dataclasses.dataclass(frozen=True)
class Family:
    """One `model_type` of transformers.

    Attributes:
        factory: our model, a key of `MODELS`.
        classes: the names in "architectures", by our name for their head.
        keys: for each of our options, its key in config.json and transformers' default.
        required: for each key that selects something we lack, the values that we support. An export
            writes the first.
        prefix: what precedes the names of `body` and `block` in a model with a head.
        body: their name for each of our layers outside the blocks and heads.
        blocks: their name for the list of blocks.
        block: their name for each of our layers within a block.
        heads: their name for each layer of our heads.
        buffers: a pattern for stored tensors that are not weights.
        tied: their tensors that may repeat another one.
        other_heads: a pattern for the layers of heads, which a model with another head leaves out.
        is_transposed: whether the blocks' matrices are stored [out, in].
        fused: the name of our query-key-value layer whose columns are in their order.
    """

    factory: str
    classes: Mapping[str, str]
    keys: Mapping[str, tuple[str, Any]]
    required: Mapping[str, tuple[Any, ...]]
    prefix: str
    body: Mapping[str, str]
    blocks: str
    block: Mapping[str, str]
    heads: Mapping[str, str]
    buffers: str
    tied: Mapping[str, str]
    other_heads: str = "(?!)"
    is_transposed: bool = True
    fused: str = "qkv_by_head"


_TANH_GELU = ("gelu_new", "gelu_pytorch_tanh", "gelu_fast")


def _sizes(width: int, depth: int, heads: int, mlp: int, length: int) -> dict[str, tuple[str, Any]]:
    return {
        "width": ("hidden_size", width),
        "depth": ("num_hidden_layers", depth),
        "heads": ("num_attention_heads", heads),
        "mlp_width": ("intermediate_size", mlp),
        "max_length": ("max_position_embeddings", length),
    }


def _encoder_classes(name: str) -> dict[str, str]:
    return {
        "masked": f"{name}ForMaskedLM",
        "sequence": f"{name}ForSequenceClassification",
        "tokens": f"{name}ForTokenClassification",
        "span": f"{name}ForQuestionAnswering",
        "hidden": f"{name}Model",
    }


def _llama(name: str, mlp: int, length: int, kv_heads: int | None, size: int | None) -> Family:
    return Family(
        factory="llama",
        classes={"causal": f"{name}ForCausalLM", "hidden": f"{name}Model"},
        keys=_sizes(4096, 32, 32, mlp, length)
        | {
            "kv_heads": ("num_key_value_heads", kv_heads),
            "head_size": ("head_dim", size),
            "epsilon": ("rms_norm_eps", 1e-6),
            "tied": ("tie_word_embeddings", False),
        },
        required={
            "hidden_act": ("silu", "swish"),
            "use_sliding_window": (False,),
            "rope_interleaved": (False,),
        },
        prefix="model.",
        body={"embed": "embed_tokens", "norm": "norm"},
        blocks="layers",
        block={
            "norm1": "input_layernorm",
            "query": "self_attn.q_proj",
            "key": "self_attn.k_proj",
            "value": "self_attn.v_proj",
            "query_norm": "self_attn.q_norm",
            "key_norm": "self_attn.k_norm",
            "out": "self_attn.o_proj",
            "norm2": "post_attention_layernorm",
            "gate": "mlp.gate_proj",
            "up": "mlp.up_proj",
            "down": "mlp.down_proj",
        },
        heads={"head": "lm_head"},
        buffers=r"(layers\.\d+\.self_attn\.)?rotary_emb\.inv_freq",
        tied={"lm_head.weight": "embed_tokens.weight"},
    )


FAMILIES: dict[str, Family] = {
    "gpt2": Family(
        factory="transformer",
        classes={"causal": "GPT2LMHeadModel", "hidden": "GPT2Model"},
        keys={
            "width": ("n_embd", 768),
            "depth": ("n_layer", 12),
            "heads": ("n_head", 12),
            "mlp_width": ("n_inner", None),
            "max_length": ("n_positions", 1024),
            "epsilon": ("layer_norm_epsilon", 1e-5),
            "tied": ("tie_word_embeddings", True),
        },
        required={
            "activation_function": _TANH_GELU,
            "scale_attn_weights": (True,),
            "scale_attn_by_inverse_layer_idx": (False,),
            "add_cross_attention": (False,),
        },
        prefix="transformer.",
        body={"embed": "wte", "positions": "wpe", "norm": "ln_f"},
        blocks="h",
        block={
            "norm1": "ln_1",
            "qkv": "attn.c_attn",
            "qkv_by_head": "attn.c_attn",
            "out": "attn.c_proj",
            "norm2": "ln_2",
            "up": "mlp.c_fc",
            "down": "mlp.c_proj",
        },
        heads={"head": "lm_head"},
        buffers=r"h\.\d+\.attn\.(masked_)?bias",
        tied={"lm_head.weight": "wte.weight"},
        is_transposed=False,
        fused="qkv",
    ),
    "gpt_neox": Family(  # the sequential variant, which is `transformer(positions="rotary")`
        factory="transformer",
        classes={"causal": "GPTNeoXForCausalLM", "hidden": "GPTNeoXModel"},
        keys=_sizes(6144, 44, 64, 24576, 2048)
        | {"epsilon": ("layer_norm_eps", 1e-5), "tied": ("tie_word_embeddings", False)},
        required={
            "use_parallel_residual": (False,),
            "hidden_act": _TANH_GELU,
            "attention_bias": (True,),
            "rotary_pct": (1.0,),
            "rotary_emb_base": (10000,),
        },
        prefix="gpt_neox.",
        body={"embed": "embed_in", "norm": "final_layer_norm"},
        blocks="layers",
        block={
            "norm1": "input_layernorm",
            "qkv": "attention.query_key_value",
            "qkv_by_head": "attention.query_key_value",
            "out": "attention.dense",
            "norm2": "post_attention_layernorm",
            "up": "mlp.dense_h_to_4h",
            "down": "mlp.dense_4h_to_h",
        },
        heads={"head": "embed_out"},
        buffers=r"layers\.\d+\.attention\.((masked_)?bias|rotary_emb\.inv_freq)",
        tied={"embed_out.weight": "embed_in.weight"},
    ),
    "llama": _llama("Llama", 11008, 2048, None, None),
    "qwen2": _llama("Qwen2", 22016, 32768, 32, None),
    "qwen3": _llama("Qwen3", 22016, 32768, 32, 128),
    "bert": Family(
        factory="bert",
        classes=_encoder_classes("Bert"),
        keys=_sizes(768, 12, 12, 3072, 512)
        | {
            "token_types": ("type_vocab_size", 2),
            "epsilon": ("layer_norm_eps", 1e-12),
            "pad_token": ("pad_token_id", 0),
        },
        required={
            "hidden_act": ("gelu",),
            "position_embedding_type": ("absolute",),
            "is_decoder": (False,),
            "add_cross_attention": (False,),
            "tie_word_embeddings": (True,),
        },
        prefix="bert.",
        body={
            "embed": "embeddings.word_embeddings",
            "positions": "embeddings.position_embeddings",
            "types": "embeddings.token_type_embeddings",
            "embed_norm": "embeddings.LayerNorm",
            "pooler": "pooler.dense",
        },
        blocks="encoder.layer",
        block={
            "query": "attention.self.query",
            "key": "attention.self.key",
            "value": "attention.self.value",
            "out": "attention.output.dense",
            "norm1": "attention.output.LayerNorm",
            "up": "intermediate.dense",
            "down": "output.dense",
            "norm2": "output.LayerNorm",
        },
        heads={
            "transform": "cls.predictions.transform.dense",
            "transform_norm": "cls.predictions.transform.LayerNorm",
            "masked": "cls.predictions",
            "classifier": "classifier",
            "tagger": "classifier",
            "span": "qa_outputs",
        },
        buffers=r"embeddings\.(position|token_type)_ids",
        tied={
            "cls.predictions.decoder.weight": "embeddings.word_embeddings.weight",
            "cls.predictions.decoder.bias": "cls.predictions.bias",
        },
        other_heads=r"pooler\.dense|classifier|qa_outputs|cls\.seq_relationship"
        r"|cls\.predictions(\.transform\.(dense|LayerNorm))?",
    ),
    "distilbert": Family(
        factory="bert",
        classes=_encoder_classes("DistilBert"),
        keys={
            "width": ("dim", 768),
            "depth": ("n_layers", 6),
            "heads": ("n_heads", 12),
            "mlp_width": ("hidden_dim", 3072),
            "max_length": ("max_position_embeddings", 512),
            "pad_token": ("pad_token_id", 0),
        },
        required={"activation": ("gelu",), "tie_word_embeddings": (True,)},
        prefix="distilbert.",
        body={
            "embed": "embeddings.word_embeddings",
            "positions": "embeddings.position_embeddings",
            "embed_norm": "embeddings.LayerNorm",
        },
        blocks="transformer.layer",
        block={
            "query": "attention.q_lin",
            "key": "attention.k_lin",
            "value": "attention.v_lin",
            "out": "attention.out_lin",
            "norm1": "sa_layer_norm",
            "up": "ffn.lin1",
            "down": "ffn.lin2",
            "norm2": "output_layer_norm",
        },
        heads={
            "transform": "vocab_transform",
            "transform_norm": "vocab_layer_norm",
            "masked": "vocab_projector",
            "pooler": "pre_classifier",
            "classifier": "classifier",
            "tagger": "classifier",
            "span": "qa_outputs",
        },
        buffers=r"embeddings\.position_ids",
        tied={"vocab_projector.weight": "embeddings.word_embeddings.weight"},
        other_heads=r"vocab_(transform|layer_norm|projector)|(pre_)?classifier|qa_outputs",
    ),
}
