"""The user's job with LoRA: fine-tune, resume, export for peft and transformers, and train on."""

# ruff: noqa: F811 (the fixture `home`)

import json
import re
import shutil

import jax
import numpy as np
import pytest
from safetensors.numpy import load_file

import jaxdist
from jaxdist import recipes
from jaxdist.cli import export, train
from jaxdist.config import build, from_plain, hf_export, language_models
from jaxdist.training import hf_files, record
from tests.cli.test_finetune import configured, home, refused  # noqa: F401


@pytest.fixture(scope="module")
def run(home):
    """A run with B alone, which has resumed from another copy of its base."""
    start = shutil.copytree(home / "base", home / "moved")
    words = f"--config finetune_lm --start {start} --data.path {home}/my.txt --data.length 8"
    words += " --lora.rank 2 --lora.alpha 6 --lora.targets query up --lora.full norm"
    words += " --lora.freeze_a --rule.period 2 --workers 2 --learning_rate 0.03"
    words += f" --workdir {home}/run --with schedule=constant --model.no_remat --no_progress"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("jaxdist.cli.start", lambda devices: None)
        patch.setattr("jaxdist.training.plots.draw", lambda *_: None)
        train.main([*words.split(), "--steps", "2"])
        start.rename(home / "away")
        train.main([*words.split(), "--steps", "12", "--base", str(home / "base")])
        (home / "away").rename(start)
    return home / "run"


@pytest.mark.slow
def test_the_base_plus_the_adapter_is_the_merged_export(home, run, tmp_path, capsys):
    lines = [json.loads(line) for line in (run / "metrics.jsonl").read_text().splitlines()]
    first, last = (line["test_perplexity"] for line in lines if "test_perplexity" in line)
    assert last < first
    for kind in ("peft", "hf"):
        export.main([str(run), str(tmp_path / kind), "--format", kind])
    base, merged = (load_file(at / "model.safetensors") for at in (home / "base", tmp_path / "hf"))
    adapter = load_file(tmp_path / "peft/adapter_model.safetensors")
    settings = json.loads((tmp_path / "peft/adapter_config.json").read_text())
    layers = [f"model.layers.{i}.{x}" for i in (0, 1) for x in ("mlp.up_proj", "self_attn.q_proj")]
    assert (settings["target_modules"], settings["modules_to_save"]) == (layers, ["model.norm"])
    assert (settings["r"], settings["lora_alpha"]) == (2, 6)
    assert settings["base_model_name_or_path"] in (str(home / "base"), str(home / "moved"))
    assert (tmp_path / "peft/tokenizer.json").is_file()
    expected = base | {"model.norm.weight": adapter["base_model.model.model.norm.weight"]}
    for layer in layers:
        a, b = (adapter[f"base_model.model.{layer}.lora_{x}.weight"] for x in "AB")
        expected[f"{layer}.weight"] = base[f"{layer}.weight"] + 3 * b @ a
    for name, x in merged.items():
        np.testing.assert_allclose(x, expected[name], atol=1e-6)
        assert np.array_equal(x, base[name]) == (expected[name] is base[name])
    for out, kind, message in (("hf", "peft", "holds a whole model"), ("peft", "hf", "not empty")):
        assert message in refused(capsys, export.main, run, tmp_path / out, "--format", kind)


@pytest.mark.slow
def test_a_run_starts_from_a_run_and_resumes_without_it(home, run, tmp_path):
    first, second = shutil.copytree(run, tmp_path / "first"), tmp_path / "second"
    config = configured(home, start=str(first))
    built, name = build(config, workdir=second), "params/blocks/stacked/up/kernel"
    given = built.start.given(jax.eval_shape(built.task.init, jax.random.key(0)))
    np.testing.assert_array_equal(given[name], jaxdist.load(run).portable().leaves[name])
    second.mkdir()
    record.begin(second, built, 0)
    (second / record.SUMMARY).write_text("{}")  # as if it had trained
    shutil.rmtree(first)
    assert build(config, workdir=second).description == built.description
    assert hf_files.kept(second) == hf_files.kept(run)


@pytest.mark.slow
def test_new_adapters_on_a_run_with_adapters_warn(home, run, caplog):
    language_models.resolved(configured(home, start=str(run)))
    assert not caplog.messages
    language_models.resolved(configured(home, start=str(run), lora={"rank": 2}))
    assert "they will not fit the model that it started from" in caplog.text


def test_an_export_to_a_folder_names_the_formats(tmp_path, capsys):
    assert "add --format hf or peft" in refused(capsys, export.main, tmp_path, tmp_path / "out")


def test_the_help_has_no_comments_for_the_linter(capsys):
    with pytest.raises(SystemExit):
        train.main(["--config", "finetune_lm", "--help"])
    shown = capsys.readouterr().out
    assert "--lora.rank" in shown
    assert "noqa" not in shown


def test_a_run_without_adapters_has_no_export_for_peft(home, tmp_path):
    with pytest.raises(ValueError, match=r"trained without --lora\.rank"):
        hf_export.check(configured(home), tmp_path / "out", format="peft")


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("--lora.rank 0", "lora.rank=0"),
        ("--lora 8", r"did you mean --lora\.rank"),
        ("--lora.alpha 16", "lora.alpha would change nothing: .* --lora.rank"),
        ("--lora.no_freeze_a", "freeze_a would change nothing"),
        ("--frozen_precision bf16", "nothing is frozen"),
        ("--lora.rank 2 --lora.targets query nothing", "'nothing' matches no weight matrix"),
        ("--lora.rank 2 --freeze embed", "LoRA leaves these parameters frozen anyway"),
        ("--freeze nothing", "'nothing' matches no parameter"),
        ("--freeze *", "freezes every parameter"),
    ],
)
def test_bad_input_is_refused_before_anything_is_written(home, words, message, capsys, monkeypatch):
    monkeypatch.chdir(home)
    monkeypatch.setattr("jaxdist.cli.start", lambda devices: None)
    job = "--config finetune_lm --workdir bad --start base --data.path my.txt --data.length 8"
    assert re.search(message, refused(capsys, train.main, *job.split(), *words.split()))
    assert not (home / "bad").exists()


def test_only_runs_that_freeze_describe_it():
    assert not {"lora", "freeze", "frozen_precision"} & recipes.load("digits").plain().keys()
    lora = {"rank": 2, "targets": ["head"]}
    config = recipes.load("digits", lora=lora, freeze=["a", "b"], frozen_precision="bf16")
    assert from_plain(config.plain()) == config
