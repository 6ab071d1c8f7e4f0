"""Text becomes the ids that the tokenizer gives each whole document, packed, masked and cached."""

import contextlib
import dataclasses
import functools
import gzip
import json
import os
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor

import jax
import numpy as np
import pyarrow
import pyarrow.parquet
import pytest
import tokenizers
from tokenizers import decoders, models, normalizers, pre_tokenizers, processors, trainers

from jaxdist import storage
from jaxdist.__main__ import main
from jaxdist.data import Loader, Sampler, npz, token_corpus, tokenized, tokenizer_files
from jaxdist.data import corpus as corpus_module
from jaxdist.data import tokenizer as tokenizer_module
from jaxdist.data.subsets import hold_out
from jaxdist.training import data_record
from tests.storage.stand_in import bucket as bucket

END = "</s>"
WORDS = ["the", "cat", "sat", "on", "a", "mat", "café", "世界", "1234", "it's", " ", "\n", "!"]


def prose(words, seed=0):
    return "the " + " ".join(np.random.default_rng(seed).choice(WORDS, words)) + " mat"


@functools.cache
def trained(kind="gpt2", size=300):
    """A byte-level tokenizer, or one that adds BOS and a leading space as Llama 2's does."""
    made, alphabet = tokenizers.Tokenizer(models.BPE()), []
    if kind == "gpt2":
        made.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
        made.decoder, alphabet = decoders.ByteLevel(), pre_tokenizers.ByteLevel.alphabet()
    else:
        made.normalizer = normalizers.Sequence(
            [normalizers.Prepend("▁"), normalizers.Replace(" ", "▁")]
        )
        made.post_processor = processors.TemplateProcessing("<s> $A", special_tokens=[("<s>", 0)])
    options = {"special_tokens": ["<s>", END], "initial_alphabet": alphabet, "show_progress": False}
    made.train_from_iterator([prose(300)], trainers.BpeTrainer(vocab_size=size, **options))
    return made


def ids_of(*documents, tokenizer=None):
    return [i for each in documents for i in [*(tokenizer or trained()).encode(each).ids, 1]]


def lines(*records):
    return "".join(json.dumps(record) + "\n" for record in records)


@pytest.fixture(autouse=True)
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("TOKENIZERS_PARALLELISM", "false")
    trained().save("tokenizer.json")
    return tmp_path


def write(name, content):
    os.makedirs(os.path.dirname(name) or ".", exist_ok=True)
    with open(name, "wb") as file:
        file.write(content.encode() if isinstance(content, str) else content)
    return name


def load(path, **options):
    return tokenized(path=path, **{"tokenizer": "tokenizer.json", "length": 1} | options)


def whole(source):
    return source[np.arange(len(source))]


def stream(dataset):
    """All ids of a data set of length 1."""
    parts = map(whole, (dataset.train, dataset.test))
    return [i for x, y in parts for i in [int(x[0, 0]), *y[:, 0].tolist()]]


def command(*words):
    main(["tokenize", *words, "--tokenizer", "tokenizer.json"])


@pytest.mark.parametrize(("kind", "size"), [("gpt2", 300), ("llama", 70)])
@pytest.mark.parametrize("spaces", [" ", ""])
def test_a_long_file_has_the_ids_of_the_whole_text(monkeypatch, kind, size, spaces):
    for module, name, value in [
        (corpus_module, "_BLOCK", 97),
        (tokenizer_module, "_PIECE", 128),
        (tokenizer_module, "_CONTEXT", 48),
        (tokenizer_module, "_BATCH", 500),
        (token_corpus, "_SHARD", 400),
    ]:
        monkeypatch.setattr(module, name, value)
    made = tokenizers.Tokenizer.from_str(trained(kind, size).to_str())
    made.enable_truncation(5)  # as some published files do
    made.save("tokenizer.json")
    text = prose(900, 1).replace(" ", spaces).replace("\n", spaces)
    dataset = load(write("a.txt", text))
    assert stream(dataset) == ids_of(text, tokenizer=trained(kind, size))
    assert len(dataset.train.shards) > 1
    assert (dataset.end_token, dataset.num_classes) == (1, trained(kind, size).get_vocab_size())


def test_all_formats_in_a_folder_are_documents_in_the_order_of_their_names(caplog):
    texts = [prose(9, seed) for seed in range(6)]
    write("d[1]/2.txt", texts[0].replace("\n", "\r\n").encode("utf-16"))
    write("d[1]/10.txt.gz", gzip.compress(texts[1].encode("utf-8-sig")))
    write("d[1]/a/b.jsonl.gz", gzip.compress(lines({"text": texts[2]}, {"text": " "}).encode()))
    pyarrow.parquet.write_table(pyarrow.table({"text": texts[3:5]}), "d[1]/c.parquet")
    for name in ("README.md", ".hidden.txt", "logo.png", "test.txt"):
        write(f"d[1]/{name}", texts[5])
    write("d[1]/blank.txt", "\n")
    dataset = load("d[1]", test_path="d[1]/test.txt")
    assert stream(dataset) == ids_of(*texts)
    assert whole(dataset.test)[1].size == len(ids_of(texts[5])) - 1
    assert "Skipped 2 files" in caplog.text
    assert stream(load("d*/*.parquet")) == ids_of(*texts[3:5])
    load("d[1]")
    assert "test.txt, whose name suggests held-out data" in caplog.text


@pytest.mark.parametrize(
    ("unit", "documents"), [("line", ["a cat", "sat", " on"]), ("paragraph", ["a cat\nsat", " on"])]
)
def test_documents_of_plain_text(unit, documents):
    assert stream(load(write("a", "\na cat\nsat\n \n\n on\n"), documents=unit)) == ids_of(
        *documents
    )


def test_special_tokens_in_a_text(caplog):
    path = write("a.txt", f"a cat{END}sat{END}")
    assert stream(load(path)) == ids_of("a cat", "sat")
    assert "inside documents (1 times)" in caplog.text
    *body, end = stream(load(path, special_tokens="text"))
    assert (trained().decode(body), 1 in body, end) == (f"a cat{END}sat{END}", False, 1)


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("tokenizer_config.json", {"eos_token": "<s>"}),
        ("special_tokens_map.json", {"eos_token": {"content": "<s>"}}),
        ("config.json", {"eos_token_id": [0, 1]}),
    ],
)
def test_the_end_token_comes_from_the_files_beside_the_tokenizer(name, content):
    write(name, json.dumps(content))
    assert load(write("a.txt", prose(9)), tokenizer=".").end_token == 0
    assert load("a.txt", eos_token=END).end_token == 1
    assert set(tokenizer_files(".")) == {"tokenizer.json", name} - {"config.json"}


def test_records_are_packed_whole_and_only_completions_have_a_loss(caplog):
    pairs = [("AB", "C"), ("D", "E"), ("FG", "HI"), ("JKLMNOPQR", "S"), ("T", "UVWXYZABC")]
    pairs += [("the c", "at"), ("X", "YZ")]
    path = write("a.jsonl", lines(*({"q": q, "a": a} for q, a in pairs)))
    dataset = load(path, length=6, prompt_field="q", completion_field="a", test_fraction=0.1)
    names = {i: token for token, i in trained().get_vocab().items()} | {1: "$", -1: "_"}
    shown = lambda part: [["".join(names[i] for i in row) for row in a] for a in whole(part)]
    x, y = shown(dataset.train)
    assert x == ["ABC$DE", "FGHI$$", "NOPQRS", "TUVWXY", "ZABC$$", "theĠcat$$$$"]
    assert y == ["_C$_E$", "_HI$__", "____S$", "UVWXYZ", "ABC$__", "Ġcat$____"]
    assert shown(dataset.test) == [["XYZ$$$"], ["YZ$___"]]
    assert dataset.bytes_per_token == 2 / 3
    assert "2 of the 6 records" in caplog.text


def test_the_test_part_is_the_end_and_its_bytes_are_counted():
    dataset = load(write("a.txt", "the cat sat on a mat " * 100), length=6, vocabulary=512)
    assert (len(dataset.train), len(dataset.test), dataset.num_classes) == (95, 4, 512)
    assert dataset.bytes_per_token == 21 / 6
    kept, held = hold_out(dataset.train, 0.2)
    assert (kept.indices[-1], held.indices[0]) == (74, 76)
    assert len(load("a.txt", length=200).test) == 1


def test_a_mixture_keeps_its_shares_and_reaches_all_of_a_large_source():
    mix = {write("large.txt", "ABCDEFGHIJKLMNOPQRST"): 0.25, write("small.txt", "??"): 0.25}
    train = load(write("a.txt", "#" * 10), mix=mix, test_path="a.txt").train
    sampler = Sampler([np.arange(len(train))], 20, seed=0)
    device = jax.sharding.SingleDeviceSharding(jax.devices()[0])
    epoch = lambda of, step: trained().decode(Loader(of, sampler, device)(step)[0].ravel().tolist())
    epochs = [epoch(train, step) for step in range(30)]
    assert {(each.count("#"), each.count("?"), len({*each})) for each in epochs} == {(10, 5, 7)}
    assert {*"".join(epochs)} == {*"#?ABCDEFGHIJKLMNOPQRST"}
    assert epoch(pickle.loads(pickle.dumps(train)), 7) == epochs[7]
    assert trained().decode(train[np.array([19, 0, 10, 1])][0].ravel().tolist()) == "?#A#"
    kept, held = hold_out(train, 0.2)
    assert (held.indices.tolist(), len(kept)) == ([8, 9], 17)


def test_the_cache_is_used_until_the_text_changes(monkeypatch):
    before = load(write("a.txt", "A" * 300 + "B" + "A" * 2000))
    recorded = data_record.describe(before)
    trained().save("copy.json")
    with monkeypatch.context() as patch:
        patch.delattr(token_corpus, "read_documents")
        assert stream(load("a.txt", tokenizer="copy.json")) == stream(before)
    os.utime(write("a.txt", "A" * 300 + "C" + "A" * 2000), (1, 1))
    now = data_record.describe(load("a.txt"))
    assert now["train"]["sample"] == recorded["train"]["sample"]
    assert "the training examples differ" in data_record.differences(recorded, now)
    assert data_record.restored(recorded, before.train, before.test).end_token == 1
    del recorded["fields"]["end_token"]
    assert data_record.restored(recorded, before.train, before.test).end_token is None


@pytest.mark.parametrize("locks", [True, False])
def test_simultaneous_starts_share_one_entry(monkeypatch, here, locks):
    real, writes, both = token_corpus._write, [], threading.Barrier(1 if locks else 2)

    def counted(*arguments):
        writes.append(both.wait(60))
        real(*arguments)

    monkeypatch.setattr(token_corpus, "_write", counted)
    if not locks:
        monkeypatch.setattr(token_corpus, "_locked", contextlib.nullcontext)
    path = write("a.txt", prose(50))
    with ThreadPoolExecutor(2) as pool:
        found = [*pool.map(lambda _: stream(load(path, cache_dir="c")), range(2))]
    assert found == [ids_of(prose(50))] * 2
    assert (len(writes), len(os.listdir(here / "c"))) == (1 if locks else 2, 1)


@pytest.mark.parametrize("out", ["new/out", "gs://test/out"])
def test_the_commands_output_is_a_path_that_knows_its_tokenizer(out, bucket, capsys, here):
    records = [{"prompt": prose(3, i), "completion": prose(4, i)} for i in range(9)]
    write("a.jsonl", lines(*records))
    for _ in range(2):
        command("a.jsonl", out)
        assert "prompts with completions: 9, shards: 1)" in capsys.readouterr().out
    prepared, direct = tokenized(path=out, length=40), load("a.jsonl", length=40)
    assert data_record.describe(prepared) == data_record.describe(direct)
    assert (
        tokenizer_files(out)["tokenizer.json"].read_text() == (here / "tokenizer.json").read_text()
    )
    trained(size=270).save("other.json")
    with pytest.raises(ValueError, match=r"tokenised with 'tokenizer\.json', which does not match"):
        load(out, tokenizer="other.json")
    with pytest.raises(ValueError, match="field='prompt' has no effect"):
        load(out, field="prompt")


def test_text_in_a_bucket(bucket):
    for i in range(2):
        storage.write(bucket / "d" / f"{i}.txt", prose(9, i))
    for path in ("gs://test/d", "gs://test/d/*.txt"):
        assert stream(load(path)) == ids_of(prose(9, 0), prose(9, 1))


def test_the_command_overwrites_nothing_and_leaves_nothing_after_an_error(capsys, here):
    def refused(*words):
        with pytest.raises(SystemExit, match="2"):
            command(*words)
        return capsys.readouterr().err

    write("a.txt", prose(20))
    assert "b.txt:2 is not UTF-8" in refused("a.txt", write("b.txt", b"a\ncaf\xe9"), "new/out")
    assert not (here / "new").exists()
    assert "must be a new or empty folder" in refused("a.txt", ".")
    assert "is a file" in refused("a.txt", "b.txt")
    write("out/tokenized-00007.npy", "of a command that was killed")
    with pytest.raises(ValueError, match="repeat the interrupted command"):
        load("out")
    command("a.txt", "out")
    assert not (here / "out/tokenized-00007.npy").exists()
    assert "other files, options or tokenizer" in refused("a.txt", "out", "--documents", "line")
    os.truncate("out/tokenized-00000.npy", 130)
    with pytest.raises(ValueError, match="damaged tokenised corpus"):
        load("out")
    write("out/tokenized.json", '{"jaxdist_format": 2}')
    with pytest.raises(ValueError, match="needs a newer jaxdist"):
        load("out")


PAIR = {"prompt": "a", "completion": "b"}


@pytest.mark.parametrize(
    ("content", "options", "message"),
    [
        ("", {}, "holds no text"),
        (lines({"body": "a"}), {}, r"a:1 has the keys \['body'\]: field='text'"),
        (lines({"prompt": "a"}), {}, "completion_field='completion' must name"),
        (lines({"text": "a"}), {"prompt_field": "q"}, "prompt_field='q' must name"),
        (lines(PAIR, PAIR | {"completion": None}), {}, "a:2: 'completion' is None"),
        (lines(*[PAIR | {"completion": ""}] * 3), {}, "all its text is masked"),
        (gzip.compress(prose(30_000).encode())[:-9], {}, "damaged or incomplete"),
        (b"\x05\x00\x07\x00" * 9, {}, "a:1 holds a NUL byte"),
        ("a cat", {"tokenizer": None}, "needs a tokenizer"),
        ("a cat", {"tokenizer": "missing"}, "has no tokenizer.json"),
        ("a cat", {"tokenizer": "a"}, "is not a valid tokenizer.json"),
        ("a cat", {"tokenizer": "endless.json"}, "names no end token"),
        ("a cat", {"eos_token": "<end>"}, "is not a token"),
        ("a cat", {"vocabulary": 100}, "beyond vocabulary=100"),
        ("a cat", {"mix": {"a": 0.5, "./a": 0.5}}, "must sum to below 1"),
        ("a cat", {"mix": {"b": 0.5}}, "mix='b' is not a file"),
        ("a cat", {"cache_dir": "a"}, "cannot be written"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_bad_input_writes_nothing(content, options, message, here):
    tokenizers.Tokenizer(models.WordLevel({"a": 0}, "a")).save("endless.json")
    with pytest.raises(ValueError, match=message):
        load(write("a", content), **options)
    assert not [*here.glob("cache/jaxdist/tokens/*")]


def test_records_and_tables_are_not_taken_for_plain_text():
    for name, message in [("a.jsonl", "a.jsonl:1 has no object"), ("a.csv", "is a table")]:
        with pytest.raises(ValueError, match=message):
            load(write(name, '"the cat"\n'))
        assert stream(load(name, format="raw")) == ids_of('"the cat"\n')


def test_too_little_or_mixed_data():
    with pytest.raises(ValueError, match="holds 3 tokens, but training and testing each need"):
        load(write("a.txt", "the cat"), length=8)
    with pytest.raises(ValueError, match=r"the test part of path='b\.txt' has 0 tokens"):
        load(write("b.txt", prose(20)), test_fraction=1e-3)
    with pytest.raises(ValueError, match="holds one record"):
        load(write("c.jsonl", lines(PAIR)))
    with pytest.raises(ValueError, match="only some hold prompts"):
        load("[ac].*[tl]")


def test_npz_keeps_token_ids_for_classification():
    x, y = np.array([[0, 7], [300, 2]], np.uint16), np.array([[1], [0]])
    np.savez("a.npz", x_train=x, y_train=y, x_test=x, y_test=y)
    dataset = npz(path="a.npz", vocabulary=301)
    assert dataclasses.astuple(dataset)[2:6] == ((2,), 2, (), ())
    ids, labels = whole(dataset.train)
    assert (ids.dtype, ids.tolist(), labels.tolist()) == (np.int32, x.tolist(), [1, 0])
    with pytest.raises(ValueError, match="ids 0 to 300: they must be from 0 to below"):
        npz(path="a.npz", vocabulary=300)
