"""Tiny random checkpoints, laid out as published ones are."""

import json

import numpy as np
import safetensors.numpy

from tests.oracles import language_models as oracle

TOKENS = np.array([[3, 1, 4, 1, 5, 9, 2], [6, 5, 3, 5, 8, 0, 0]], np.int32)

_SIZES = {"hidden_size": 12, "num_hidden_layers": 2, "num_attention_heads": 2}
_SIZES |= {"intermediate_size": 10, "max_position_embeddings": 9, "vocab_size": 11}
_LLAMA = _SIZES | {"num_attention_heads": 6, "num_key_value_heads": 2, "rms_norm_eps": 0.01}
_LLAMA |= {"rope_theta": 50.0, "tie_word_embeddings": False}
_SCALING = {"rope_type": "llama3", "rope_theta": 30.0, "factor": 8.0, "low_freq_factor": 1.0}
_SCALING |= {"high_freq_factor": 4.0, "original_max_position_embeddings": 32}  # all three bands
_GPT2 = {"n_embd": 12, "n_layer": 2, "n_head": 2, "n_inner": 10, "n_positions": 9, "vocab_size": 11}
_NEOX = {"use_parallel_residual": False, "hidden_act": "gelu_new", "rotary_pct": 1.0}
_DISTIL = {"dim": 12, "n_layers": 1, "n_heads": 2, "hidden_dim": 10, "vocab_size": 11}
_DISTIL |= {"max_position_embeddings": 9}
_LABELS = {"id2label": {"0": "no", "1": "maybe", "2": "yes"}}


def _config(kind, name, sizes, **more):
    return {"model_type": kind, "architectures": [name], **sizes, **more}


CONFIGS = {
    "gpt2": _config("gpt2", "GPT2LMHeadModel", _GPT2, layer_norm_epsilon=0.01, eos_token_id=7),
    "gpt_neox": _config("gpt_neox", "GPTNeoXForCausalLM", _SIZES | _NEOX),
    "llama3": _config(
        "llama",
        "LlamaForCausalLM",
        _LLAMA,
        head_dim=8,
        rope_parameters=_SCALING,
        attention_bias=True,
        mlp_bias=True,
    ),
    "smollm2": _config("llama", "LlamaForCausalLM", _LLAMA, tie_word_embeddings=True),
    "qwen2": _config("qwen2", "Qwen2ForCausalLM", _LLAMA, sliding_window=2),
    "qwen3": _config("qwen3", "Qwen3ForCausalLM", _LLAMA, head_dim=4),
    "bert": _config("bert", "BertForMaskedLM", _SIZES),
    "bert_sequence": _config("bert", "BertForSequenceClassification", _SIZES | _LABELS),
    "bert_tokens": _config("bert", "BertForTokenClassification", _SIZES | _LABELS),
    "bert_hidden": _config("bert", "BertModel", _SIZES),
    "distilbert": _config("distilbert", "DistilBertForMaskedLM", _DISTIL),
    "distilbert_sequence": _config(
        "distilbert", "DistilBertForSequenceClassification", _DISTIL | _LABELS
    ),
    "distilbert_span": _config("distilbert", "DistilBertForQuestionAnswering", _DISTIL),
}


def tensors_of(kind):
    """The tensors of one of the `CONFIGS`."""
    tensors = oracle.Tensors()
    oracle.logits(tensors, CONFIGS[kind], TOKENS)
    return tensors


def publish(folder, kind, tensors=None, *, shards=1, **changes):
    """Writes a checkpoint, with changes to its config.json, and returns the folder."""
    tensors = tensors_of(kind) if tensors is None else tensors
    folder.mkdir(exist_ok=True)
    (folder / "config.json").write_text(json.dumps(CONFIGS[kind] | changes))
    name = lambda i: f"model-{i % shards + 1:05}-of-{shards:05}" if shards > 1 else "model"
    files = {tensor: f"{name(i)}.safetensors" for i, tensor in enumerate(tensors)}
    for file in set(files.values()):
        held = {tensor: x for tensor, x in tensors.items() if files[tensor] == file}
        safetensors.numpy.save_file(held, folder / file)
    if shards > 1:
        (folder / "model.safetensors.index.json").write_text(json.dumps({"weight_map": files}))
    return folder


def read(folder):
    """The config.json and the tensors in a folder."""
    files = map(safetensors.numpy.load_file, folder.glob("*.safetensors"))
    tensors = oracle.Tensors({name: x for file in files for name, x in file.items()})
    return json.loads((folder / "config.json").read_text()), tensors
