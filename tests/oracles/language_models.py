"""GPT-2, the Llama family and BERT in NumPy float64, on tensors with their published names.

Each function takes `w(name, *shape)`, which returns a tensor. `Tensors` draws it on first use, so
that running a model once also makes its checkpoint.
"""

import numpy as np
from scipy.special import erf, softmax


class Tensors(dict):
    """Random tensors, including biases and norm weights."""

    def __call__(self, name, *shape):
        if name not in self:
            values = np.random.default_rng(len(self)).normal(0, 0.4, shape)
            self[name] = values.astype(np.float32)
        return self[name].astype(float)


def linear(w, name, x, outputs, bias=True):
    y = x @ w(f"{name}.weight", outputs, x.shape[-1]).T
    return y + w(f"{name}.bias", outputs) if bias else y


def layer_norm(w, name, x, epsilon, leaves=("weight", "bias")):
    scale, shift = (w(f"{name}.{leaf}", x.shape[-1]) for leaf in leaves)
    centred = x - x.mean(-1, keepdims=True)
    return centred / np.sqrt(x.var(-1, keepdims=True) + epsilon) * scale + shift


def attention(q, k, v, visible):
    """Heads `[B, T, N, D]` and `[B, T, K, D]`; `visible` broadcasts to `[B, T, T]`."""
    out, group = np.empty_like(q), q.shape[2] // k.shape[2]
    for h in range(q.shape[2]):
        scores = q[:, :, h] @ k[:, :, h // group].swapaxes(1, 2) / np.sqrt(q.shape[-1])
        out[:, :, h] = softmax(np.where(visible, scores, -np.inf), -1) @ v[:, :, h // group]
    return out.reshape(*q.shape[:2], -1)


def heads(x, number):
    return x.reshape(*x.shape[:2], number, -1)


def rope(x, frequencies):
    """Each pair (x_j, x_{j + D/2}) as a complex number, turned by t f_j."""
    real, imaginary = np.split(x, 2, -1)
    z = (real + 1j * imaginary) * np.exp(1j * np.outer(range(x.shape[1]), frequencies))[:, None]
    return np.concatenate([z.real, z.imag], -1)


def tanh_gelu(x):
    return x / 2 * (1 + np.tanh(np.sqrt(2 / np.pi) * (x + 0.044715 * x**3)))


def gelu(x):
    return x / 2 * (1 + erf(x / np.sqrt(2)))


def gpt2(w, c, tokens):
    E, T = c["n_embd"], tokens.shape[1]
    norm = lambda name, x: layer_norm(w, f"transformer.{name}", x, c["layer_norm_epsilon"])

    def conv(name, x, n):
        return x @ w(f"transformer.{name}.weight", x.shape[-1], n) + w(
            f"transformer.{name}.bias", n
        )

    table = w("transformer.wte.weight", c["vocab_size"], E)
    x = table[tokens] + w("transformer.wpe.weight", c["n_positions"], E)[:T]
    for i in range(c["n_layer"]):
        qkv = np.split(conv(f"h.{i}.attn.c_attn", norm(f"h.{i}.ln_1", x), 3 * E), 3, -1)
        attended = attention(*(heads(part, c["n_head"]) for part in qkv), np.tri(T, dtype=bool))
        x = x + conv(f"h.{i}.attn.c_proj", attended, E)
        h = tanh_gelu(conv(f"h.{i}.mlp.c_fc", norm(f"h.{i}.ln_2", x), c["n_inner"]))
        x = x + conv(f"h.{i}.mlp.c_proj", h, E)
    return norm("ln_f", x) @ table.T


def gpt_neox(w, c, tokens):
    E, N, V = c["hidden_size"], c["num_attention_heads"], c["vocab_size"]
    frequencies = 1e4 ** (-np.arange(0, E // N, 2) / (E // N))
    x = w("gpt_neox.embed_in.weight", V, E)[tokens]
    for at in (f"gpt_neox.layers.{i}" for i in range(c["num_hidden_layers"])):
        h = layer_norm(w, f"{at}.input_layernorm", x, 1e-5)
        q, k, v = np.split(heads(linear(w, f"{at}.attention.query_key_value", h, 3 * E), N), 3, -1)
        h = attention(rope(q, frequencies), rope(k, frequencies), v, np.tri(x.shape[1], dtype=bool))
        x = x + linear(w, f"{at}.attention.dense", h, E)
        h = layer_norm(w, f"{at}.post_attention_layernorm", x, 1e-5)
        h = tanh_gelu(linear(w, f"{at}.mlp.dense_h_to_4h", h, c["intermediate_size"]))
        x = x + linear(w, f"{at}.mlp.dense_4h_to_h", h, E)
    return linear(w, "embed_out", layer_norm(w, "gpt_neox.final_layer_norm", x, 1e-5), V, False)


def llama_frequencies(c, size):
    scaling = c.get("rope_parameters") or c
    for j in range(size // 2):
        f = scaling["rope_theta"] ** (-2 * j / size)
        if scaling.get("rope_type") == "llama3":
            turns = scaling["original_max_position_embeddings"] * f / (2 * np.pi)
            limits = scaling["low_freq_factor"], scaling["high_freq_factor"]
            f = np.interp(turns, limits, (f / scaling["factor"], f))
        yield f


def llama(w, c, tokens):
    E, N, K = c["hidden_size"], c["num_attention_heads"], c["num_key_value_heads"]
    D, F, V = c.get("head_dim", E // N), c["intermediate_size"], c["vocab_size"]
    frequencies, biased = list(llama_frequencies(c, D)), c.get("attention_bias", False)

    def rms(name, x):
        square = (x**2).mean(-1, keepdims=True)
        return w(f"{name}.weight", x.shape[-1]) * x / np.sqrt(square + c["rms_norm_eps"])

    table = w("model.embed_tokens.weight", V, E)
    x = table[tokens]
    for at in (f"model.layers.{i}" for i in range(c["num_hidden_layers"])):
        h, bias = rms(f"{at}.input_layernorm", x), biased or c["model_type"] == "qwen2"
        q, k, v = (
            heads(linear(w, f"{at}.self_attn.{name}_proj", h, n * D, bias), n)
            for name, n in (("q", N), ("k", K), ("v", K))
        )
        if c["model_type"] == "qwen3":
            q, k = rms(f"{at}.self_attn.q_norm", q), rms(f"{at}.self_attn.k_norm", k)
        h = attention(rope(q, frequencies), rope(k, frequencies), v, np.tri(x.shape[1], dtype=bool))
        x = x + linear(w, f"{at}.self_attn.o_proj", h, E, biased)
        h, bias = rms(f"{at}.post_attention_layernorm", x), c.get("mlp_bias", False)
        gate, up = (linear(w, f"{at}.mlp.{name}_proj", h, F, bias) for name in ("gate", "up"))
        x = x + linear(w, f"{at}.mlp.down_proj", gate / (1 + np.exp(-gate)) * up, E, bias)
    x = rms("model.norm", x)
    return x @ table.T if c["tie_word_embeddings"] else linear(w, "lm_head", x, V, False)


def bert(w, c, tokens):
    tokens, types = np.moveaxis(tokens, 2, 0) if tokens.ndim == 3 else (tokens, 0 * tokens)
    E, N, V = c["hidden_size"], c["num_attention_heads"], c["vocab_size"]
    kind = c["architectures"][0]
    root = "" if kind == "BertModel" else "bert."
    norm = lambda name, x: layer_norm(w, f"{name}.LayerNorm", x, 1e-12, ("gamma", "beta"))
    table = lambda name, rows: w(f"{root}embeddings.{name}_embeddings.weight", rows, E)
    positions = table("position", c["max_position_embeddings"])[: tokens.shape[1]]
    x = table("word", V)[tokens] + positions + table("token_type", 2)[types]
    x = norm(f"{root}embeddings", x)
    for at in (f"{root}encoder.layer.{i}" for i in range(c["num_hidden_layers"])):
        qkv = (linear(w, f"{at}.attention.self.{name}", x, E) for name in ("query", "key", "value"))
        h = attention(*(heads(part, N) for part in qkv), (tokens != 0)[:, None])
        x = norm(f"{at}.attention.output", x + linear(w, f"{at}.attention.output.dense", h, E))
        h = gelu(linear(w, f"{at}.intermediate.dense", x, c["intermediate_size"]))
        x = norm(f"{at}.output", x + linear(w, f"{at}.output.dense", h, E))
    pooled = np.tanh(linear(w, f"{root}pooler.dense", x[:, 0], E))
    if kind == "BertForMaskedLM":
        linear(w, "cls.seq_relationship", pooled, 2)  # published checkpoints hold it
        at = "cls.predictions"
        x = norm(f"{at}.transform", gelu(linear(w, f"{at}.transform.dense", x, E)))
        return x @ table("word", V).T + w(f"{at}.bias", V)
    if kind == "BertModel":
        return x
    return linear(w, "classifier", pooled if "Sequence" in kind else x, len(c["id2label"]))


def distilbert(w, c, tokens):
    E, N, V = c["dim"], c["n_heads"], c["vocab_size"]
    norm = lambda name, x: layer_norm(w, name, x, 1e-12)
    table = lambda name, rows: w(f"distilbert.embeddings.{name}_embeddings.weight", rows, E)
    x = table("word", V)[tokens] + table("position", c["max_position_embeddings"])[: len(tokens.T)]
    x = norm("distilbert.embeddings.LayerNorm", x)
    for at in (f"distilbert.transformer.layer.{i}" for i in range(c["n_layers"])):
        qkv = (heads(linear(w, f"{at}.attention.{name}_lin", x, E), N) for name in "qkv")
        h = linear(w, f"{at}.attention.out_lin", attention(*qkv, (tokens != 0)[:, None]), E)
        x = norm(f"{at}.sa_layer_norm", x + h)
        h = gelu(linear(w, f"{at}.ffn.lin1", x, c["hidden_dim"]))
        x = norm(f"{at}.output_layer_norm", x + linear(w, f"{at}.ffn.lin2", h, E))
    if c["architectures"] == ["DistilBertForQuestionAnswering"]:
        return linear(w, "qa_outputs", x, 2)
    if c["architectures"] == ["DistilBertForSequenceClassification"]:
        pooled = np.maximum(linear(w, "pre_classifier", x[:, 0], E), 0)
        return linear(w, "classifier", pooled, len(c["id2label"]))
    x = norm("vocab_layer_norm", gelu(linear(w, "vocab_transform", x, E)))
    return x @ table("word", V).T + w("vocab_projector.bias", V)


def logits(w, config, tokens):
    """The output of the model that a config.json describes."""
    models = {"gpt2": gpt2, "gpt_neox": gpt_neox, "bert": bert, "distilbert": distilbert}
    return models.get(config["model_type"], llama)(w, config, tokens)
