"""Models on the hub, with a stand-in for its client."""

import types

import pytest

from jaxdist import hub, pretrained
from tests.pretrained.checkpoints import publish

client = pytest.importorskip("huggingface_hub")
errors = pytest.importorskip("huggingface_hub.errors")


def test_all_files_come_from_the_commit_of_the_configuration(tmp_path, monkeypatch):
    snapshot, requests = publish(tmp_path / "c0ffee", "distilbert", shards=2), []

    def download(model, name, revision):
        requests.append((model, name, revision))
        if not (snapshot / name).exists():
            raise errors.EntryNotFoundError(name)
        return str(snapshot / name)

    monkeypatch.setattr(client, "hf_hub_download", download)
    source = pretrained.open("hf://owner/name@v1")
    assert (requests, source.revision) == ([("owner/name", "config.json", "v1")], "c0ffee")
    source.load()
    assert source.file("tokenizer.json") is None
    assert [revision for _, _, revision in requests[1:]] == 5 * ["c0ffee"]


@pytest.mark.parametrize(
    ("kind", "words"),
    [
        (errors.GatedRepoError, "the model is gated"),
        (errors.RepositoryNotFoundError, "the hub has no such model"),
        (errors.RevisionNotFoundError, "the model has no revision 'v1'"),
        (errors.LocalEntryNotFoundError, "config.json is not cached, and the hub cannot be"),
        (RuntimeError, r"config.json cannot be downloaded \(first\)"),
    ],
)
def test_an_error_is_one_line(kind, words, monkeypatch):
    def download(*_, **__):
        error = kind.__new__(kind)  # some would need an HTTP response
        error.args = ("first\nsecond",)
        raise error

    monkeypatch.setattr(client, "hf_hub_download", download)
    monkeypatch.setattr(client, "try_to_load_from_cache", lambda *_, **__: None)
    with pytest.raises(ValueError, match=rf"^hf://owner/name@v1: {words}[^\n]*$"):
        pretrained.open("hf://owner/name@v1")


def test_a_mirror_that_answers_with_a_bare_status(tmp_path, monkeypatch):
    snapshot, status = publish(tmp_path / "c0ffee", "distilbert", shards=2), 404
    there = lambda model, name, **_: model == "owner/name" and (snapshot / name).exists()

    def download(model, name, revision):
        if there(model, name):
            return str(snapshot / name)
        cause = OSError()
        cause.response = types.SimpleNamespace(status_code=status)
        raise errors.LocalEntryNotFoundError(name) from cause

    monkeypatch.setattr(client, "hf_hub_download", download)
    monkeypatch.setattr(client, "try_to_load_from_cache", there)
    assert hub.file("hf://owner/name", "model.safetensors") is None  # so its shards are looked for
    with pytest.raises(ValueError, match=r"config.json was not found \(HTTP 404\)"):
        pretrained.open("hf://owner/other")
    status = 503
    with pytest.raises(ValueError, match="the hub answered with HTTP 503"):
        hub.file("hf://owner/name", "model.safetensors")


@pytest.mark.parametrize("address", ["hf://", "hf://a/b/c", "hf://../b", "hf://a/b@"])
def test_a_malformed_address(address):
    with pytest.raises(ValueError, match="must be hf://OWNER/NAME"):
        hub.file(address, "config.json")
