"""Published checkpoints give their logits, and survive import and export."""

import json
import re

import jax
import jax.numpy as jnp
import numpy as np
import pytest

from jaxdist import pretrained
from jaxdist.models import MODELS
from tests.oracles import language_models as oracle
from tests.pretrained.checkpoints import CONFIGS, TOKENS, publish, read, tensors_of


def outputs(model, params, x=TOKENS):
    return jax.jit(lambda params: model.apply(params, {}, x, False)[0])(params)


def shapes_of(model):
    return jax.eval_shape(model.init, jax.random.key(0))[0]


def todays(name):
    return name.replace(".gamma", ".weight").replace(".beta", ".bias")


@pytest.mark.slow
@pytest.mark.parametrize("kind", CONFIGS)
def test_logits_and_round_trip(kind, tmp_path):
    """At a length below the model's, so that position rows could be lost."""
    tensors, scan = tensors_of(kind), kind not in ("smollm2", "distilbert")
    source = pretrained.open(publish(tmp_path / "in", kind, shards=3))
    model, params = source.load(7, scan=scan)
    x = np.stack([TOKENS, TOKENS % 2], -1) if kind == "bert_sequence" else TOKENS
    wanted = oracle.logits(tensors, CONFIGS[kind], x)
    np.testing.assert_allclose(outputs(model, params, x), wanted, atol=2e-5)

    factory, options, vocabulary, _ = source.architecture()
    assert json.loads(json.dumps(options)) == options
    out = tmp_path / "out"
    pretrained.save(out, factory, options | {"scan": scan}, vocabulary, 7, params, source)
    config, written = read(out)
    np.testing.assert_equal(dict(written), {todays(name): x for name, x in tensors.items()})
    described = lambda source: pretrained.configuration(*source.architecture())
    assert described(pretrained.open(out)) == described(source)
    kept = {key: CONFIGS[kind].get(key) for key in ("architectures", "eos_token_id", "id2label")}
    assert {key: config.get(key) for key in kept} == kept


@pytest.mark.slow
@pytest.mark.parametrize(
    ("factory", "options", "kind"),
    [
        ("transformer", {"qkv_layout": "concatenated"}, "gpt2"),
        ("transformer", {"qkv_layout": "concatenated", "positions": "rotary", "tied": False}, None),
        ("llama", {"heads": 4}, "llama"),
    ],
)
def test_a_model_from_scratch_exports(factory, options, kind, tmp_path):
    options = {"width": 8, "depth": 1, "heads": 2} | options
    model, rng = MODELS[factory]((7,), 11, **options), np.random.default_rng(0)
    params = jax.tree.map(lambda x: rng.normal(0, 0.4, x.shape).astype(x.dtype), shapes_of(model))
    pretrained.save(tmp_path, factory, options, 11, 7, params)
    config, tensors = read(tmp_path)
    assert config["model_type"] == (kind or "gpt_neox")
    wanted = oracle.logits(tensors, config, TOKENS)
    np.testing.assert_allclose(outputs(model, params), wanted, atol=2e-5)


@pytest.fixture(scope="module")
def smol(tmp_path_factory):
    """A BF16 checkpoint and its parameters."""
    tensors = {name: x.astype(jnp.bfloat16) for name, x in tensors_of("smollm2").items()}
    folder = publish(tmp_path_factory.mktemp("smol"), "smollm2", tensors, torch_dtype="bfloat16")
    source = pretrained.open(folder)
    return source, source.load()[1], tensors


def test_bfloat16_is_read_exactly_and_an_export_states_its_own_type(smol, tmp_path):
    """With the original type in config.json, transformers would round the trained weights."""
    source, params, tensors = smol
    pretrained.save(tmp_path, *source.architecture(), params, source.config)
    config, written = read(tmp_path)
    assert config["dtype"] == config["torch_dtype"] == "float32"
    assert {x.dtype.name for x in written.values()} == {"float32"}
    np.testing.assert_equal(dict(written), {n: x.astype(np.float32) for n, x in tensors.items()})


def test_an_export_replaces_the_files_of_an_earlier_one(smol, tmp_path):
    """A single file that stayed would hide the new shards."""
    source, params, _ = smol
    publish(tmp_path, "gpt2")
    (tmp_path / "notes.txt").touch()
    pretrained.save(tmp_path, *source.architecture(), params, shard_bytes=4000)
    assert sorted(file.name for file in tmp_path.iterdir()) == [
        "config.json",
        "model-00001-of-00002.safetensors",
        "model-00002-of-00002.safetensors",
        "model.safetensors.index.json",
        "notes.txt",
    ]
    np.testing.assert_equal(
        dict(pretrained.open(tmp_path).weights(params)), {**source.weights(params)}
    )


def test_names_without_a_prefix_buffers_and_a_stored_tied_head(tmp_path):
    tensors = {name.removeprefix("transformer."): x for name, x in tensors_of("gpt2").items()}
    tensors |= {"h.0.attn.bias": np.tri(9, dtype=bool), "lm_head.weight": tensors["wte.weight"]}
    _, params = pretrained.open(publish(tmp_path, "gpt2", tensors)).load(qkv_layout="concatenated")
    bias = params["blocks"]["0"]["qkv"]["bias"]
    np.testing.assert_array_equal(bias, tensors["h.0.attn.c_attn.bias"])


@pytest.mark.parametrize(
    ("kind", "classes", "new"),
    [
        ("distilbert", 3, {"pooler", "classifier"}),
        ("bert", 3, {"classifier"}),
        ("bert_tokens", 3, {"classifier"}),
        ("bert_sequence", 4, {"classifier"}),
    ],
)
def test_a_head_that_the_checkpoint_lacks_is_new(kind, classes, new, tmp_path, caplog):
    source = pretrained.open(publish(tmp_path, kind))
    options = source.architecture().options | {"head": "sequence", "scan": True}
    weights = source.weights(shapes_of(MODELS["bert"]((7,), classes, **options)))
    assert {*weights.new} == {f"params/{n}/{leaf}" for n in new for leaf in ("kernel", "bias")}
    assert not {*weights} & {*weights.new}
    assert "newly initialised: classifier/bias, classifier/kernel" in caplog.text


@pytest.mark.slow
def test_a_new_classifier_is_initialised_and_exported(tmp_path):
    source = pretrained.open(publish(tmp_path / "in", "distilbert"))
    _, params = source.load(7, head="sequence", num_classes=5)
    assert params["pooler"]["kernel"].std() == pytest.approx(0.02, rel=0.2)
    options = source.architecture().options | {"head": "sequence"}
    pretrained.save(tmp_path / "out", "bert", options, 5, 7, params, source)
    config, tensors = read(tmp_path / "out")
    assert config["architectures"] == ["DistilBertForSequenceClassification"]
    assert (config["vocab_size"], len(config["id2label"])) == (11, 5)
    assert not any(name.startswith("vocab_") for name in tensors)


def test_what_is_a_language_model(tmp_path):
    assert pretrained.is_language_model(publish(tmp_path / "other", "gpt2", model_type="t5"))
    (tmp_path / "config.json").write_text('{"architecture": "resnet18"}')
    others = tmp_path, tmp_path / "config.json", tmp_path / "absent"
    assert not any(map(pretrained.is_language_model, others))


# bad input


def refusal(folder, function):
    with pytest.raises(ValueError) as error:
        function()
    message = str(error.value).removeprefix(f"{folder}: ")
    assert str(error.value).startswith(f"{folder}: ")
    assert "\n" not in message
    assert len(message) < 300
    return message


@pytest.mark.parametrize(
    ("kind", "changes", "words"),
    [
        ("gpt2", {"model_type": "t5"}, "model_type='t5' is unsupported; expected gpt2"),
        ("gpt2", {"architectures": ["GPT2DoubleHeadsModel"]}, "'GPT2DoubleHeadsModel' is unsup"),
        ("gpt2", {"scale_attn_by_inverse_layer_idx": True}, "inverse_layer_idx=True"),
        ("gpt2", {"activation_function": "relu"}, "activation_function='relu'"),
        ("gpt2", {"n_layer": "2"}, "n_layer='2' must be a positive integer"),
        ("gpt_neox", {"use_parallel_residual": True}, "use_parallel_residual=True"),
        ("smollm2", {"rope_scaling": {"type": "yarn"}}, "rope_type='yarn'"),
        ("smollm2", {"rope_scaling": {"rope_type": "llama3"}}, "scaling lacks factor"),
        ("smollm2", {"rope_scaling": 2}, "wrong type"),
        ("smollm2", {"partial_rotary_factor": 0.5}, "partial_rotary_factor=0.5"),
        ("smollm2", {"tie_word_embeddings": None}, "tie_word_embeddings=None"),
        ("smollm2", {"auto_map": {"AutoModelForCausalLM": "own.Model"}}, "never runs"),
        ("smollm2", {"quantization_config": {"bits": 4}}, "quantised"),
        ("qwen2", {"use_sliding_window": True}, "use_sliding_window=True"),
        ("qwen3", {"layer_types": ["sliding_attention"]}, "layer_types='sliding_attention'"),
        ("bert", {"position_embedding_type": "relative_key"}, "'relative_key'"),
    ],
)
def test_unsupported_configurations(kind, changes, words, tmp_path):
    publish(tmp_path, kind, {}, **changes)
    assert words in refusal(tmp_path, lambda: pretrained.open(tmp_path))


def test_a_length_beyond_the_models(smol):
    source = smol[0]
    assert "longer than the model's max_length=9" in refusal(
        source.address, lambda: source.load(10)
    )


ONES = np.ones(12, np.float32)


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"model.adapter.weight": ONES}, "unknown tensors: model.adapter.weight"),
        ({"model.norm.weight": None}, "missing tensors: norm.weight"),
        ({"model.norm.weight": ONES[:1]}, "norm.weight is [1], but the model needs [12]"),
        ({"model.norm.weight": ONES.astype(np.int8)}, "model.norm.weight (I8)"),
        ({"norm.weight": ONES}, "two names"),
        ({"lm_head.weight": np.ones((11, 12), np.float32)}, "stored values differ"),
    ],
)
def test_tensors_that_do_not_fit(changes, words, smol, tmp_path):
    tensors = {name: x for name, x in (tensors_of("smollm2") | changes).items() if x is not None}
    source = pretrained.open(publish(tmp_path, "smollm2", tensors))
    assert words in refusal(tmp_path, lambda: source.weights(smol[1]))


def test_files_that_do_not_fit(smol, tmp_path):
    folder = publish(tmp_path / "model", "smollm2", shards=2)
    why = lambda: refusal(folder, lambda: pretrained.open(folder).weights(smol[1]))
    index, shard = folder / "model.safetensors.index.json", "model-00002-of-00002.safetensors"
    text = index.read_text()
    (folder / shard).rename(tmp_path / shard)
    assert why() == f"the shard {shard}, which {index.name} names, is missing"
    for outside in (f"../{shard}", str(tmp_path / shard)):
        index.write_text(text.replace(shard, outside))
        assert "outside the model's folder" in why()
    index.write_text(text.replace(shard, "pytorch_model.bin"))
    assert "not a safetensors file" in why()
    index.write_text(text.replace(shard, "model-00001-of-00002.safetensors"))
    assert "disagree about" in why()
    index.write_text(text)
    (folder / shard).write_bytes((tmp_path / shard).read_bytes()[:-1])
    assert f"{shard} is damaged or incomplete" in why()
    index.write_text(text[:-1])
    assert "not valid JSON" in why()
    index.unlink()
    assert "has no weights" in why()
    (folder / "pytorch_model.bin").touch()
    assert "pickled weights (pytorch_model.bin) are never loaded" in why()
    (folder / "config.json").unlink()
    assert "has no config.json" in why()


@pytest.mark.parametrize(
    ("factory", "options", "words"),
    [
        ("mlp", {}, "'mlp' has no equivalent"),
        ("llama", {"qk_norm": True, "attention_bias": "qkv"}, "no architecture combines"),
        ("llama", {"qk_norm": True, "mlp_bias": True}, "no architecture has mlp_bias"),
        ("bert", {"variant": "distilbert", "token_types": 2}, "no token types"),
        ("llama", {"depth": 1}, "params do not fit llama"),
    ],
)
def test_an_export_is_refused_before_anything_is_written(factory, options, words, smol, tmp_path):
    with pytest.raises(ValueError, match=re.escape(words)):
        pretrained.save(tmp_path / "out", factory, options, 11, 9, smol[1])
    assert not (tmp_path / "out").exists()


@pytest.mark.slow
@pytest.mark.parametrize("kind", CONFIGS)
def test_transformers_loads_an_export_and_agrees_with_the_oracle(kind, tmp_path):
    transformers, torch = pytest.importorskip("transformers"), pytest.importorskip("torch")
    source = pretrained.open(publish(tmp_path / "in", kind))
    pretrained.save(tmp_path / "out", *source.architecture(), source.load()[1], source)
    network = getattr(transformers, CONFIGS[kind]["architectures"][0])
    mask = torch.tensor(TOKENS != 0) if "bert" in kind else None
    with torch.no_grad():
        found = network.from_pretrained(tmp_path / "out")(torch.tensor(TOKENS), attention_mask=mask)
    found = np.stack(found[:2], -1) if kind.endswith("span") else found[0]
    wanted = oracle.logits(tensors_of(kind), CONFIGS[kind], TOKENS)
    np.testing.assert_allclose(found, wanted, atol=2e-5)
