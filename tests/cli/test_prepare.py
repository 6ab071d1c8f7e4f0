"""`jaxdist prepare`, with a small builder that needs neither a download nor TensorFlow."""

import re
import shutil
import sys
import types

import numpy as np
import pytest
import tensorflow_datasets

from jaxdist import storage
from jaxdist.__main__ import main
from jaxdist.data import tfds


class JaxdistManual(tensorflow_datasets.core.GeneratorBasedBuilder):
    VERSION = tensorflow_datasets.core.Version("1.0.0")
    MANUAL_DOWNLOAD_INSTRUCTIONS = "Fetch values.txt."

    def _info(self):
        features = tensorflow_datasets.features
        image = features.Tensor(shape=(2, 2, 1), dtype=np.uint8)
        both = features.FeaturesDict({"image": image, "label": features.ClassLabel(num_classes=2)})
        return tensorflow_datasets.core.DatasetInfo(builder=self, features=both)

    def _split_generators(self, manager):
        values = [*map(int, (manager.manual_dir / "values.txt").read_text().split())]
        return {"train": self._generate_examples(values), "test": self._generate_examples([1])}

    def _generate_examples(self, values):
        for value in values:
            yield value, {"image": np.full((2, 2, 1), value, np.uint8), "label": value % 2}


@pytest.fixture
def prepare(tmp_path, monkeypatch, capsys):
    """Runs the command, and returns its status and the last line that it printed."""
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setenv("TFDS_DATA_DIR", str(tmp_path / "data"))
    (tmp_path / "manual").mkdir()
    (tmp_path / "manual/values.txt").write_text("3 5 8")

    def run(*words, name="jaxdist_manual", manual="manual"):
        try:
            main(["prepare", name, "--manual_dir", str(tmp_path / manual), *map(str, words)])
        except SystemExit as end:
            return end.code, capsys.readouterr().err.splitlines()[-1]
        return 0, capsys.readouterr().out.splitlines()[-1]

    return run


def values(data_dir):
    images, _ = tfds(name="jaxdist_manual", data_dir=data_dir).train[np.arange(3)]
    return sorted(images[:, 0, 0, 0])


def test_what_is_prepared_can_be_read_and_is_prepared_once(prepare, tmp_path):
    folder = tmp_path / "data/jaxdist_manual/1.0.0"
    assert prepare() == (0, f"prepared jaxdist_manual in {folder} (examples: train 3, test 1)")
    assert values(tmp_path / "data") == [3, 5, 8]
    assert prepare(manual="gone") == (0, f"jaxdist_manual is already prepared in {folder}")
    info = folder / "dataset_info.json"
    info.write_text(info.read_text().replace("array_record", "tfrecord"))
    status, said = prepare()
    assert status == 2
    assert "without random access; move that folder aside" in said


def test_an_interrupted_upload_is_not_read_and_is_completed(prepare, tmp_path, monkeypatch):
    """A folder stands in for the bucket."""
    bucket, cache, write = tmp_path / "bucket", tmp_path / "cache", storage.write
    stand_in = types.SimpleNamespace(**vars(storage))
    stand_in.is_remote = lambda path: path == bucket
    stand_in.cached = lambda path: shutil.copytree(path, cache / path.name)
    for module in ("jaxdist", "jaxdist.data.tfds"):
        monkeypatch.setattr(sys.modules[module], "storage", stand_in)

    def interrupted(file, content):
        if "train.array_record" in file.name:
            raise OSError("no connection")
        write(file, content)

    stand_in.write = interrupted
    assert prepare("--data_dir", bucket) == (1, "error: no connection")
    assert storage.files(bucket)
    with pytest.raises(ValueError, match=f"`jaxdist prepare jaxdist_manual --data_dir {bucket}`"):
        values(bucket)
    stand_in.write = write
    assert prepare("--data_dir", bucket, manual="gone")[0] == 0
    shutil.rmtree(tmp_path / "home")
    assert values(bucket) == [3, 5, 8]
    assert (cache / "jaxdist_manual").is_dir()


@pytest.mark.parametrize(
    ("error", "status", "message"),
    [
        (ModuleNotFoundError(name="tensorflow"), 2, r"needs TensorFlow: pip install .*\[prepare\]"),
        (ModuleNotFoundError("No module named 'h5py'"), 2, "needs another package: .*h5py"),
        (tensorflow_datasets.download.DownloadError("HTTP\n404"), 1, "cannot prepare .*: HTTP 404"),
    ],
)
def test_a_failure_is_one_line(error, status, message, prepare, monkeypatch):
    def fail(self, manager):
        raise error

    monkeypatch.setattr(JaxdistManual, "_split_generators", fail)
    found, said = prepare()
    assert found == status
    assert re.search(message, said)


def test_a_wrong_name_or_a_missing_manual_download_is_one_line(prepare):
    assert "did you mean 'cifar10'" in prepare(name="cifar_10")[1]
    status, said = prepare(manual="gone")
    assert status == 2
    assert "Fetch values.txt." in said


def test_a_builder_in_a_file_of_the_user(prepare, tmp_path):
    file = tmp_path / "own_builder.py"
    assert "expected an existing .py file" in prepare("--import", file)[1]
    file.write_text(f"import {__name__} as tests\nclass JaxdistOwn(tests.JaxdistManual): pass")
    assert prepare("--import", file, name="jaxdist_own")[1].endswith("train 3, test 1)")
    assert "rename it" in prepare("--import", file.rename(tmp_path / "json.py"))[1]
