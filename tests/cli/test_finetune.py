"""The user's job: fine-tune a checkpoint in the Hugging Face format, resume, and export it."""

import dataclasses
import json
import re
import shutil

import jax
import numpy as np
import pytest
import tokenizers
from safetensors.numpy import load_file

import jaxdist
from jaxdist import hub, pretrained, recipes, storage
from jaxdist.cli import export, train
from jaxdist.config import build, hf_export, language_models, opening
from jaxdist.models import MODELS
from jaxdist.preflight import without_data
from jaxdist.training import hf_files, portable, state
from tests.storage.stand_in import bucket  # noqa: F401

WORDS, VOCABULARY, END = ["a", "b", "c", "d", "e", "f", "g"], 12, 7
SIZES = {"width": 8, "depth": 2, "heads": 2, "max_length": 16}
LLAMA = SIZES | {"kv_heads": 1, "mlp_width": 16, "tied": True}


def write_tokenizer(folder, words=WORDS):
    ids = {word: i for i, word in enumerate([*words, "</s>"])}
    tokenizer = tokenizers.Tokenizer(tokenizers.models.WordLevel(ids, "</s>"))
    tokenizer.pre_tokenizer = tokenizers.pre_tokenizers.WhitespaceSplit()
    tokenizer.add_special_tokens(["</s>"])
    folder.mkdir(exist_ok=True)
    tokenizer.save(str(folder / "tokenizer.json"))


def write_checkpoint(folder, factory="llama", options=LLAMA):
    """A random model with a tokenizer; returns its parameters."""
    shapes, _ = jax.eval_shape(MODELS[factory]((8,), VOCABULARY, **options).init, jax.random.key(0))
    random = np.random.default_rng(0)
    params = jax.tree.map(lambda x: random.normal(0, 0.3, x.shape).astype(np.float32), shapes)
    write_tokenizer(folder)
    pretrained.save(folder, factory, options, VOCABULARY, 8, params)
    return params


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    """A folder with the checkpoint "base" and the text "my.txt", and its own token cache."""
    home = tmp_path_factory.mktemp("finetune")
    write_checkpoint(home / "base")
    (home / "my.txt").write_text("a b c d e f g\n" * 100)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CACHE_HOME", str(home / "cache"))
        yield home


def configured(home, name="finetune_lm", **overrides):
    data = {"data.path": str(home / "my.txt"), "data.length": 8}
    return recipes.load(name, **{"start": str(home / "base"), "workers": 2} | data | overrides)


def refused(capsys, main, *words):
    with pytest.raises(SystemExit) as end:
        main([str(word) for word in words])
    assert end.value.code == 2
    return capsys.readouterr().err


@pytest.fixture(scope="module")
def run(home):
    """A run that has resumed after its start was deleted."""
    start = shutil.copytree(home / "base", home / "gone")
    words = f"--config finetune_lm --start {start} --data.path {home}/my.txt --data.length 8"
    words += " --data.documents line"
    words += f" --rule diloco --rule.period 2 --workers 2 --learning_rate 0.03 --workdir {home}/run"
    words += " --with schedule=constant --model.no_remat --no_progress --steps"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("jaxdist.cli.start", lambda devices: None)
        patch.setattr("jaxdist.training.plots.draw", lambda *_: None)
        train.main([*words.split(), "2"])
        shutil.rmtree(start)
        train.main([*words.split(), "12"])
    return home / "run"


@pytest.mark.slow
def test_a_run_learns_and_resumes_without_its_start(run):
    lines = [json.loads(line) for line in (run / "metrics.jsonl").read_text().splitlines()]
    scores = {line["step"]: line["test_perplexity"] for line in lines if "test_perplexity" in line}
    assert [*scores] == [2, 12]
    assert scores[12] < scores[2]
    recorded = json.loads((run / "config.json").read_text())
    expected = LLAMA | {"factory": "llama", "end_token": END, "scan": True, "remat": False}
    assert expected.items() <= recorded["config"]["model"].items()
    assert recorded["config"]["data"]["vocabulary"] == VOCABULARY
    assert recorded["start"]["from"] == recorded["config"]["data"]["tokenizer"]
    assert jaxdist.load(run).run.dataset.train[np.arange(1)][0].tolist() == [[*range(8)]]


@pytest.mark.slow
def test_an_export_has_the_chosen_model_and_starts_another_run(home, run, tmp_path, capsys):
    out, loaded = tmp_path / "out", jaxdist.load(run)
    export.main([str(run), str(out), "--format", "hf"])
    assert (
        load_file(out / "model.safetensors").keys()
        == load_file(home / "base/model.safetensors").keys()
    )
    assert (out / "tokenizer.json").read_bytes() == (home / "base/tokenizer.json").read_bytes()
    assert json.loads((out / "tokenizer_config.json").read_text())["eos_token"] == "</s>"
    assert [*tmp_path.iterdir()] == [out]

    def restarted():
        again = build(configured(home, start=str(out)))
        return again.start.given(jax.eval_shape(lambda: state.initial_model(again)))

    np.testing.assert_equal(restarted(), loaded.portable("mean").leaves)
    assert "--force" in refused(capsys, export.main, run, out, "--format", "hf")
    assert "not a model's" in refused(capsys, export.main, run, run, "--format", "hf", "--force")
    (out / "README.md").write_text("mine")
    (out / "model.safetensors.index.json").write_text("of an earlier model")
    export.main([str(run), str(out), *["--format", "hf", "--force", "--step", "2", "--which", "1"]])
    np.testing.assert_equal(restarted(), jaxdist.load(run, step=2).portable(1).leaves)
    assert (out / "README.md").read_text() == "mine"


def test_an_export_that_fails_leaves_nothing(home, tmp_path, monkeypatch):
    def full(folder, *_, **__):
        (folder / "config.json").write_text("{}")
        raise OSError("the disk is full")

    config = language_models.resolved(configured(home))
    monkeypatch.setattr(pretrained, "save", full)
    with pytest.raises(OSError, match="full"):
        hf_export.write(tmp_path / "out", config, config.data(), {}, {})
    assert not [*tmp_path.iterdir()]


def test_only_language_models_have_the_format(tmp_path):
    with pytest.raises(ValueError, match="this run's is mlp"):
        hf_export.check(recipes.load("digits"), tmp_path)


@pytest.mark.usefixtures("bucket")
def test_kept_files_and_exports_in_a_bucket(home, tmp_path):
    run, params = build(configured(home)), write_checkpoint(tmp_path / "same")
    workdir = storage.path("workdir", "gs://test/run")
    hf_files.keep(workdir, run)
    config = language_models.resolved(configured(home, model={"scan": False}))
    hf_export.write("gs://test/out", config, run.dataset, params, hf_files.kept(workdir))
    again = build(configured(home, start="gs://test/out", model={"scan": False}))
    given = again.start.given(jax.eval_shape(lambda: state.initial_model(again)))
    np.testing.assert_equal(given, portable.flatten((params, {})))


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("--data.path my.txt", "--start needs a model on the Hugging Face hub"),
        ("--start nowhere", "start='nowhere' is not a language model"),
        ("--start base --data.length 8", "--data.path"),
        ("--start base --data.path my.txt", "data.length=512 is beyond the 16 positions"),
        ("{job} --data.tokenizer other", "does not match the tokenizer of base"),
        ("{job} --data.vocabulary 20", r"--data.vocabulary \(20\) contradicts .*vocabulary=12"),
        ("{job} --model.depth 3", "has no option 'depth'"),
        ("{job} --with model=llama --model.depth 3", r"\(3\) contradicts .* model.depth=2"),
        ("{job} --with model=transformer", "contradicts .* model=llama"),
        ("{job} --start_from center", "would change nothing"),
        ("--start base --with data=text --data.length 8", "reads bytes"),
    ],
)
def test_bad_input_is_refused_before_anything_is_written(home, words, message, capsys, monkeypatch):
    monkeypatch.chdir(home)
    monkeypatch.setattr("jaxdist.cli.start", lambda devices: None)
    write_tokenizer(home / "other", WORDS[::-1])
    words = words.format(job="--start base --data.path my.txt --data.length 8").split()
    said = refused(capsys, train.main, "--config", "finetune_lm", "--workdir", "bad", *words)
    assert re.search(message, said)
    assert not (home / "bad").exists()


def test_a_model_of_another_kind_is_told_the_recipe(home):
    with pytest.raises(ValueError, match="use --config finetune_lm"):
        opening.read_start(str(home / "base"), "mean", build)


def test_preflight_needs_neither_weights_nor_text(home, tmp_path):
    bare = shutil.copytree(home / "base", tmp_path / "bare")
    (bare / "model.safetensors").unlink()
    config = recipes.load("finetune_lm", start=str(bare), data={"length": 8}, workers=2)
    run = build(without_data(language_models.resolved(config))[0])
    assert state.abstract(run).params["embed"]["embedding"].shape == (2, VOCABULARY, 8)


def test_an_optional_file_that_a_mirror_lacks_does_not_stop_a_run(home, monkeypatch):
    def mirror(address, name, real=hub.file):
        if name == "generation_config.json":
            raise ValueError("the hub cannot be reached")
        return real(address, name)

    monkeypatch.setattr(hub, "file", mirror)
    assert build(configured(home)).start.files().keys() == {"config.json", "tokenizer.json"}


def test_the_users_options_stay_and_document_masks_can_be_turned_off(home):
    chosen = {"model": {"scan": False, "dropout": 0.1}, "document_masks": False}
    model = build(configured(home, **chosen)).description["model"]
    assert (model["scan"], model["dropout"], model["end_token"]) == (False, 0.1, None)


def test_a_start_replaces_the_architecture_of_another_recipe(home, caplog):
    config = language_models.resolved(configured(home, "gpt2_pod"))
    assert (config.model.factory, config.model.remat) == ("llama", True)
    assert config.data.vocabulary == VOCABULARY
    assert "size='124M'" in caplog.text
    assert language_models.resolved(config) == config


def test_a_run_from_scratch_has_document_masks_and_keeps_its_tokenizer(home, tmp_path):
    tokenizer = {"data.tokenizer": str(home / "base/tokenizer.json")}
    run = build(configured(home, start=None, model="llama", **tokenizer))
    assert run.description["model"]["end_token"] == END
    hf_files.keep(tmp_path, run)
    assert hf_files.kept(tmp_path).keys() == {"tokenizer.json", "tokenizer_config.json"}


@pytest.mark.slow
def test_given_weights_are_sharded_and_replace_the_initialiser(home):
    run = build(configured(home, mesh={"fsdp": 2}, model={"scan": False}))
    given = state.given_leaves(run)
    assert all(x.addressable_shards[0].data.size == x.size // 2 for x in given.values())
    draws = lambda given: "erf_inv" in state._creation(run).lower(given).as_text()
    assert draws({})
    assert not draws(given)


@pytest.mark.slow
def test_an_encoder_gets_a_new_head_for_classification(home, tmp_path):
    params = write_checkpoint(tmp_path / "encoder", "bert", SIZES | {"variant": "distilbert"})
    x, y = np.arange(64).reshape(16, 4) % VOCABULARY, np.arange(16) % 3
    np.savez(tmp_path / "ids.npz", x_train=x, y_train=y, x_test=x, y_test=y)
    options = {"start": str(tmp_path / "encoder"), "workers": 2, "model": {"scan": False}}
    config = recipes.load("finetune_lm", data=f"npz(path='{tmp_path}/ids.npz')", **options)
    with pytest.raises(ValueError, match="is an encoder"):
        build(config)
    run = build(
        dataclasses.replace(config, task=jaxdist.config.component("task", "classification"))
    )
    model = jax.eval_shape(lambda: state.initial_model(run))
    given = run.start.given(model)
    new = {name.split("/")[1] for name in portable.flatten(model).keys() - given.keys()}
    assert new == {"pooler", "classifier"}
    np.testing.assert_equal(given["params/embed/embedding"], params["embed"]["embedding"])
    assert jax.eval_shape(run.task.predict, *model, run.dataset.test[np.arange(2)]).shape == (2, 3)
