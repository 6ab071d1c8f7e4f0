"""Token shards, checkpoints, exports and reports are read from a bucket as from a disk."""

import sys

import numpy as np
import pytest

from jaxdist import storage, training
from jaxdist.cli import report
from jaxdist.data import tokens
from jaxdist.data.token_shards import find_shards
from jaxdist.training import portable
from tests.data.test_tokens import WRITERS, everything
from tests.experiments.test_report import Page, make
from tests.storage.stand_in import on_disk
from tests.training.test_loading import run_of, save


def test_shards_of_every_format_are_one_stream(bucket):
    on_disk(bucket).mkdir()
    pieces = np.random.default_rng(0).integers(0, 50_257, (len(WRITERS), 40))
    for number, (write, piece) in enumerate(zip(WRITERS, pieces, strict=True)):
        write(on_disk(bucket) / f"shard_{5 * number}.bin", piece)
    dataset = tokens(path="gs://test/shard_*", length=3, test_path="gs://test/shard_30.bin")
    np.testing.assert_array_equal(everything(dataset.train), pieces[:-1].ravel()[:238])
    np.testing.assert_array_equal(everything(dataset.test), pieces[-1])


@pytest.mark.parametrize(
    "path",
    ["d", "d/", "d/a.bin", "d/m", "d/m.idx", "d/*", "*/?.bin", "d/**/*.bin", "d/**", "d/[ab]*"],
)
def test_a_path_selects_the_same_files_as_on_a_disk(bucket, path):
    for name in [
        "a.bin",
        "b.npy",
        "m.bin",
        "m.idx",
        ".hidden.bin",
        "notes.txt",
        "sub/c.bin",
        ".git/e.bin",
    ]:
        storage.write(bucket / "d" / name, "ids")
    found = [on_disk(file) for file in find_shards("path", f"gs://test/{path}")]
    assert found == find_shards("path", f"{on_disk(bucket)}/{path}")
    with pytest.raises(ValueError, match="is not a file of tokens"):
        find_shards("path", f"gs://test/none/{path}")


def test_only_a_sample_of_a_corpus_is_read_at_the_start(bucket, monkeypatch):
    ids = np.random.default_rng(0).integers(0, 50_257, 2**20).astype("<u2")
    storage.write(bucket / "train.bin", ids.tobytes())
    monkeypatch.setattr(sys.modules["jaxdist.data.tokens"], "_CHECKED", 2**12)
    sizes, read = [], storage._read

    def counted(*args, **options):
        found = read(*args, **options)
        sizes.append(len(found.value))
        return found

    monkeypatch.setattr(storage, "_read", counted)
    train = tokens(path="gs://test/train.bin", length=8).train
    assert 0 < sum(sizes) < ids.nbytes / 50
    sizes.clear()
    np.testing.assert_array_equal(train[np.array([1000, 3])][0], [ids[8000:8008], ids[24:32]])
    assert sizes == [18, 18]


def test_a_model_is_read_from_a_checkpoint_in_a_bucket(bucket):
    host = save(run_of(), on_disk(bucket / "run"))
    params = training.load("gs://test/run", run_of(), lazy=True).worker(2).params
    np.testing.assert_array_equal(params["kernel"], host.params["kernel"][2])


@pytest.mark.parametrize("kind", ["npz", "safetensors"])
def test_an_export_is_written_to_a_bucket_and_read_back(bucket, kind):
    model, file = portable.portable(({"w": np.arange(3.0)}, {})), f"gs://test/models/m.{kind}"
    portable.write(file, model)
    assert storage.files(bucket) == [f"models/m.{kind}"]
    assert portable.read(file).checksum == model.checksum
    assert portable.is_one_model(file)
    assert not portable.is_one_model("gs://test/models")
    with pytest.raises(ValueError, match="is there already"):
        portable.write(file, model)


def test_a_sweep_in_a_bucket_is_reported_there(bucket):
    for name, accuracy in {"low": 0.25, "high": 0.5}.items():
        make(on_disk(bucket / "sweep" / name / "seed_0"), accuracy=accuracy)
    for _ in range(2):  # a page replaces a page
        report.main(["--workdir", "gs://test/sweep"])
    page = Page(storage.read(bucket / "sweep" / "report.html").decode())
    assert [row[0] for row in page.rows[1:3]] == ["high/seed_0", "low/seed_0"]
    with pytest.raises(SystemExit):
        report.main(
            ["--workdir", "gs://test/sweep", "--out", "gs://test/sweep/low/seed_0/config.json"]
        )
