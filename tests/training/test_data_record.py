"""A run recognises its data, and opens without it."""

import dataclasses
import json
import shutil
from pathlib import Path

import jax
import numpy as np
import pytest

import jaxdist
from jaxdist import recipes
from jaxdist.cli import export
from jaxdist.config import SLOTS, build, opening, register
from jaxdist.data import Dataset, SlowSource, TreeSource, digits
from jaxdist.training import data_record, portable, record
from jaxdist.training.inputs import as_batch
from jaxdist.training.state import abstract
from tests.training.test_resume import equal, snapshot
from tests.training.tiny_runs import few_digits, norm_net

NAMES = tuple("null eins zwei drei vier fünf sechs sieben acht neun".split())  # noqa: SIM905
IMAGES = few_digits().test.images[:5]


def named(*, path: str):
    return dataclasses.replace(SLOTS["data"]["npz"](path=path), class_names=NAMES)


def write(path, change=lambda x: x):
    train, test = few_digits().train, few_digits().test
    arrays = {"y_train": train.labels, "x_test": test.images, "y_test": test.labels}
    np.savez(path, x_train=change(train.images), **arrays)


def trained(folder, file, steps=2, **options):
    parts = {"data": f"named(path={str(folder / file)!r})", "model": "normed"}
    parts |= {"rule": "easgd(period=2)", "shards": "dirichlet(alpha=10.0)"}
    fields = {"workers": 2, "steps": steps, "label_noise": 0.1, "batch_norm": "reestimate"}
    return recipes.train("digits", folder / "run", progress=False, **parts, **fields, **options)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """A folder with a run whose data file has been renamed, and its centre before that."""
    folder = tmp_path_factory.mktemp("data")
    register("data", named)
    register("model", lambda input_shape, num_classes: norm_net(), name="normed")
    write(folder / "a.npz")
    trained(folder, "a.npz")
    center = dataclasses.replace(jaxdist.load(folder / "run"), reestimated={}).center
    (folder / "a.npz").rename(folder / "b.npz")
    yield folder, center
    del SLOTS["data"]["named"], SLOTS["model"]["normed"]


@pytest.fixture
def copy(original, tmp_path):
    return Path(shutil.copytree(original[0], tmp_path / "copy"))


@pytest.mark.slow
def test_a_run_opens_predicts_and_exports_without_its_data(original, tmp_path):
    folder, center = original
    loaded = jaxdist.load(folder / "run")
    assert loaded.class_names == NAMES
    equal(loaded.center, center)
    with pytest.raises(ValueError, match=r"examples of the run .* unavailable: .*a\.npz"):
        loaded.run.dataset.test[np.arange(1)]

    export.main([str(folder / "run"), str(tmp_path / "new" / "c.npz"), "--which", "center"])
    model = portable.read(tmp_path / "new" / "c.npz")
    about, pixels = model.dataset, few_digits().train.images / 255
    assert tuple(about["class_names"]) == NAMES
    np.testing.assert_allclose([about["mean"], about["std"]], [[pixels.mean()], [pixels.std()]])
    x = (IMAGES / about["scale"] - about["mean"]) / about["std"]
    expected, _ = norm_net().apply(*model.point, x, False)
    predict = loaded.predictor("center")
    for given in (IMAGES, (IMAGES,), IMAGES.astype(np.float32)):
        np.testing.assert_allclose(predict(given), expected, atol=1e-5)
    with pytest.raises(ValueError, match="trained on pixels from 0 to 255"):
        predict(IMAGES / 255)


@pytest.mark.slow
def test_moved_data_resumes_and_replaced_data_needs_the_override(copy, caplog):
    assert trained(copy, "b.npz", steps=3)["steps"] == 3
    mean = jaxdist.load(copy / "run").run.dataset.mean
    write(copy / "b.npz", lambda x: x // 2)
    before = snapshot(copy)
    with pytest.raises(ValueError, match=r"other data \(the training examples differ; changed: me"):
        trained(copy, "b.npz", steps=4)
    assert snapshot(copy) == before
    dataset = jaxdist.load(copy / "run").run.dataset
    assert (dataset.mean, dataset.train.clean.images.max()) == (mean, 127)
    assert "has changed since training" in caplog.text
    run = build(recipes.load(copy / "run" / "config.json"))
    assert record.check_free(copy / "run", run, allow_changed_data=True)


@pytest.mark.slow
def test_a_run_without_a_record_needs_its_data_at_the_same_path(copy):
    content = json.loads((copy / "run" / "config.json").read_text())
    del content["dataset"]
    (copy / "run" / "config.json").write_text(json.dumps(content))
    with pytest.raises(ValueError, match=r"a\.npz.* before jaxdist 0\.3\.0, .* needs its training"):
        jaxdist.load(copy / "run")
    with pytest.raises(ValueError, match=r"data\.path has changed, and the run has no fingerprint"):
        trained(copy, "b.npz")
    assert trained(copy, "b.npz", allow_changed_data=True)["steps"] == 2


def test_a_federated_run_has_the_same_state_without_its_examples():
    config = recipes.load("federated_digits", algorithm="scaffold", label_noise=0.1)
    run = build(config)
    recorded = json.loads(json.dumps(record._describe_data(run)))
    without, _ = opening._without_examples(config, recorded, "gone")
    shapes = lambda run: jax.tree.map(lambda x: (x.shape, x.dtype), abstract(run))
    assert shapes(build(without)) == shapes(run)


class Corpus:
    """A billion examples, of which it counts the reads."""

    read = 0

    def __len__(self):
        return 10**9

    def __getitem__(self, indices):
        self.read += len(indices)
        return {"ids": indices[:, None], "pair": (indices * 0.5, indices > 3)}

    @property
    def labels(self):
        raise AssertionError("this would read everything")


class Waiting(Corpus, SlowSource):
    example = np.zeros((1, 2))
    expect = interrupt = __getitem__ = None


def test_a_fingerprint_reads_little_and_waits_for_nobody():
    corpus = Corpus()
    recorded = json.loads(json.dumps(data_record.describe(Dataset(Waiting(), corpus, (1,), 2))))
    assert corpus.read == 1 + data_record.SAMPLE
    absent = data_record.Absent(recorded["test"], "gone")
    shapes = lambda batch: jax.tree.map(lambda x: (x.shape, x.dtype), batch)
    assert (len(absent), shapes(absent.example)) == (10**9, shapes(corpus[np.arange(1)]))


def test_one_changed_value_or_soft_label_in_memory_is_noticed():
    x = np.zeros((5000, 3), np.float32)
    describe = lambda: data_record.describe(Dataset(TreeSource(x), TreeSource(x[:9]), (3,), 2))
    before = describe()
    assert not data_record.differences(before, describe())
    x[1234, 1] = 1
    assert data_record.differences(before, describe()) == ["the training examples differ"]
    soft = lambda labels: data_record.soft_labels(TreeSource((x, labels)), TreeSource((x,)))
    assert soft(x) == soft(x.copy()) != soft(x + 1)


def test_inputs_of_another_shape_or_range_raise():
    data, example = digits(), (IMAGES[:1], np.zeros(1))
    with pytest.raises(ValueError, match=r"shape \[8, 8, 1\]; expected a batch, \[B, 8, 8, 1\]"):
        as_batch(IMAGES[0], example, data)
    for dark in (np.zeros((1, 8, 8, 1)), np.ones((1, 8, 8, 1), np.uint8)):
        assert as_batch(dark, example, data)[0] is dark
    unit = dataclasses.replace(data, scale=1.0)
    with pytest.raises(ValueError, match="Divide them by 255"):
        as_batch(IMAGES, (IMAGES[:1] / 255,), unit)


def test_rows_of_a_table_may_be_lists_and_must_have_every_feature():
    source = TreeSource((np.zeros((2, 2), np.float32), np.arange(2)))
    data, example = Dataset(source, source, (2,), 2, feature_names=("a", "b")), source[np.arange(1)]
    assert as_batch([[1.0, 2.0]], example, data)[0].tolist() == [[1.0, 2.0]]
    with pytest.raises(ValueError, match="1 features; expected 2"):
        as_batch([[1.0]], example, data)
