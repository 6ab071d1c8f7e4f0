"""`jaxdist sample` and `jaxdist.sample`: sources, text, and bad input."""

import json
import shutil

import pytest
import tokenizers

import jaxdist
from jaxdist import recipes
from jaxdist.cli import sample
from jaxdist.models import decoding
from tests.cli.test_finetune import END, WORDS, refused, write_checkpoint, write_tokenizer
from tests.pretrained.checkpoints import publish


@pytest.fixture(scope="module")
def base(tmp_path_factory):
    folder = tmp_path_factory.mktemp("sample") / "base"
    write_checkpoint(folder)
    return folder


@pytest.fixture
def asked(monkeypatch):
    """What `generate` was given. It is not run, and answers with the ids in `asked["answer"]`."""
    given = {"answer": [1, 2]}

    def generate(model, params, prompts, count, **options):
        given.update(options, params=params, prompts=prompts, count=count)
        return [given["answer"]] * len(prompts)

    monkeypatch.setattr(decoding, "generate", generate)
    return given


def test_a_folder_gives_its_tokenizer_end_tokens_and_length(base, asked, tmp_path, capsys):
    folder = shutil.copytree(base, tmp_path / "chat")
    tokenizer = tokenizers.Tokenizer.from_file(str(folder / "tokenizer.json"))
    begin = tokenizers.processors.TemplateProcessing("g $A </s>", None, [("g", 6), ("</s>", END)])
    tokenizer.post_processor = begin
    tokenizer.save(str(folder / "tokenizer.json"))
    (folder / "generation_config.json").write_text(json.dumps({"eos_token_id": [4, 5]}))
    sample.main([str(folder), "--prompt", "a d", "--temperature=2", "--top-p=0.5", "--seed=3"])
    assert capsys.readouterr().out == "a d b c\n"
    expected = {"prompts": [[6, 0, 3]], "count": 13, "vocabulary": 8, "end_tokens": {4, 5, END}}
    expected |= {"temperature": 2.0, "top_p": 0.5, "seed": 3}
    assert {name: asked[name] for name in expected} == expected


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--prompt", ""], "the prompt is empty"),
        (["--prompt", " "], "the prompt has no tokens"),
        (["--prompt", "a " * 16], "the prompt has 16 tokens and the model 16 positions"),
        (["--prompt=a", "--max_new_tokens=16"], "max_new_tokens=16 must be at most 15"),
        (["--prompt=a", "--max_new_tokens=0"], "max_new_tokens=0"),
        (["--prompt=a", "--top_p=0.9"], "top_p=0.9 has no effect on greedy"),
        (["--prompt=a", "--seed=0"], "seed=0 has no effect on greedy"),
        (["--prompt=a", "--temperature=nan"], "temperature=nan"),
        (["--prompt=a", "--temperature=1", "--top_p=0"], "top_p=0.0"),
        (["--prompt=a", "--which=mean"], "which='mean' applies only to a run"),
        (["--prompt=a", "--tokenizer=other"], "has its own tokenizer"),
    ],
)
def test_bad_input_is_one_line(words, message, base, capsys):
    (line,) = refused(capsys, sample.main, base, *words).splitlines()
    assert message in line


def test_a_source_must_be_a_decoder_with_a_tokenizer(base, asked, tmp_path):
    bare = shutil.copytree(base, tmp_path / "bare", ignore=shutil.ignore_patterns("tokenizer*"))
    (tmp_path / "run").mkdir()
    (tmp_path / "run/config.json").write_text(
        json.dumps({"config": recipes.load("digits").plain()})
    )
    write_tokenizer(tmp_path / "large", [*"abcdefghijklmnop"])
    for source, options, message in [
        (publish(tmp_path / "encoder", "distilbert"), {}, "has the model 'bert'"),
        (tmp_path / "run", {}, "has the model 'mlp'"),
        (tmp_path / "absent", {}, "neither a run nor a language model"),
        (bare, {}, "has no tokenizer"),
        (bare, {"tokenizer": str(tmp_path / "large")}, "has 17 ids, but the model only 12"),
    ]:
        with pytest.raises(ValueError, match=message):
            jaxdist.sample(source, "a", **options)
    assert jaxdist.sample(bare, [*WORDS[:2]], tokenizer=str(base)) == [" b c", " b c"]


def test_text_cannot_drive_the_terminal(monkeypatch, capsys):
    text = "\x1b]0;title\x07 \x9b2J\b\r\u202e\0 caf\u00e9\tend\r\n"
    monkeypatch.setattr("jaxdist.generation.sample", lambda **_: text)
    sample.main(["run", "--prompt", "\x7f"])
    escaped = r"\x7f\x1b]0;title\x07 \x9b2J\x08\r\u202e\x00"
    assert capsys.readouterr().out == f"{escaped} caf\u00e9\tend\r\n\n"


@pytest.mark.slow
def test_a_run_on_bytes_is_sampled_without_its_data(tmp_path, monkeypatch):
    monkeypatch.setattr("jaxdist.training.plots.draw", lambda *_: None)
    text, run = tmp_path / "my.txt", tmp_path / "run"
    text.write_text("caf\u00e9 " * 100, "utf-8")
    parts = {"data": f"text(path={str(text)!r}, length=11)", "schedule": "constant"}
    parts["model"] = "transformer(width=16, depth=1, heads=1)"
    options = {"workers": 1, "batch_size": 4, "steps": 100, "learning_rate": 0.02, "eval_every": 0}
    recipes.train("transformer", run, rule="local_sgd", eval_models=("mean",), **parts, **options)
    text.unlink()
    assert jaxdist.sample(run, "\u00e9 c") == "af\u00e9 ca"  # the 7 bytes that fit
    with pytest.raises(ValueError, match="which=3: the run has none"):
        jaxdist.sample(run, "c", which=3)
    with pytest.raises(ValueError, match="trained on bytes"):
        jaxdist.sample(run, "c", tokenizer="other")
