"""Adapters for peft: the published tensors plus B A, in their layout, are our merged model."""

import json

import jax
import numpy as np
import pytest
from safetensors.numpy import load_file

from jaxdist import pretrained
from jaxdist.pretrained import adapter
from jaxdist.tasks import ACCURACY, Task, lora
from jaxdist.tasks.lora import factors
from jaxdist.tasks.split import named
from tests.oracles import language_models as oracle
from tests.pretrained.checkpoints import CONFIGS, TOKENS, publish, tensors_of


def exported(folder, kind, **options):
    """Writes a base and a random adapter for it; returns the model and its merged parameters."""
    source = pretrained.open(publish(folder / "base", kind))
    model, params = source.load(scan=kind in ("gpt2", "qwen3"))
    task = Task(lambda key: (params, {}), None, None, ACCURACY, model=model)
    split, random = lora(task, 2, 3, **options).split, np.random.default_rng(0)
    shapes, _ = jax.eval_shape(split.divide, params, jax.random.key(0))
    trained = jax.tree.map(lambda x: random.normal(0, 0.3, x.shape).astype(x.dtype), shapes)
    merged, leaves = split.merge(trained, params), named(trained)
    full = {path: x for path, x in leaves.items() if "_lora_" not in path}
    config = pretrained.configuration(*source.architecture(), like=source.config)
    adapter.save(folder / "out", config, params, factors(leaves), full, lambda: merged, alpha=3)
    return model, merged


@pytest.mark.parametrize("kind", ["gpt2", "distilbert_sequence"])
def test_the_published_tensors_plus_the_adapter_are_the_merged_model(kind, tmp_path):
    model, merged = exported(tmp_path, kind, full="*/up/bias")
    settings = json.loads((tmp_path / "out" / adapter.CONFIG).read_text())
    written = load_file(tmp_path / "out" / adapter.WEIGHTS)
    tensors = tensors_of(kind)

    written = {name.removeprefix("base_model.model."): x for name, x in written.items()}
    for name in settings["target_modules"]:
        update = written.pop(f"{name}.lora_B.weight") @ written.pop(f"{name}.lora_A.weight")
        update *= settings["lora_alpha"] / settings["r"]
        tensors[f"{name}.weight"] += update.T if settings["fan_in_fan_out"] else update
    whole = {*settings["modules_to_save"]}
    assert {name.rpartition(".")[0] for name in written} == whole
    tensors.update(written)
    ours, _ = jax.jit(model.apply, static_argnums=3)(merged, {}, TOKENS, False)
    np.testing.assert_allclose(ours, oracle.logits(tensors, CONFIGS[kind], TOKENS), atol=1e-4)


def test_a_tied_embedding_that_was_trained_has_no_adapter(tmp_path):
    with pytest.raises(ValueError, match=r"ties its embedding .* use --format hf"):
        exported(tmp_path, "smollm2", full="embed")
    assert not (tmp_path / "out").exists()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "options"),
    [
        *((kind, {}) for kind in CONFIGS),
        ("gpt2", {"full": ["*/up/bias", "norm", "positions"]}),
        ("qwen2", {"targets": ["blocks/1", "head"], "full": "embed"}),
    ],
)
def test_peft_loads_an_adapter_and_gives_our_logits(kind, options, tmp_path):
    peft, torch = pytest.importorskip("peft"), pytest.importorskip("torch")
    network = getattr(pytest.importorskip("transformers"), CONFIGS[kind]["architectures"][0])
    model, merged = exported(tmp_path, kind, **options)
    adapted = peft.PeftModel.from_pretrained(
        network.from_pretrained(tmp_path / "base"), tmp_path / "out"
    )
    mask = torch.tensor(TOKENS != 0) if "bert" in kind else None
    with torch.no_grad():
        found = adapted(input_ids=torch.tensor(TOKENS), attention_mask=mask)
    found = np.stack(found[:2], -1) if kind.endswith("span") else found[0]
    ours, _ = jax.jit(model.apply, static_argnums=3)(merged, {}, TOKENS, False)
    np.testing.assert_allclose(found, ours, atol=1e-4)
