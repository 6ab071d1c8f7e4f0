"""Data sets of tensorflow-datasets."""

import io
import pickle

import numpy as np
import pytest
from PIL import Image

from jaxdist.data import tfds
from jaxdist.data.images import Fit, crop_box
from jaxdist.data.tfds import RecordSource


def png(i):
    """Image i as encoded bytes: (8 + i) x 16 in colour, red in the central 8 x 8, else 10 i."""
    pixels = np.full((8 + i, 16, 3), 10 * i, np.uint8)
    pixels[i // 2 : i // 2 + 8, 4:12] = [255, 0, 0]
    buffer = io.BytesIO()
    Image.fromarray(pixels).save(buffer, "PNG")
    return buffer.getvalue()


@pytest.fixture(scope="module")
def prepared(tmp_path_factory):
    """A folder with two sets that need no TensorFlow to prepare: arrays, and encoded images."""
    import tensorflow_datasets

    class JaxdistArrays(tensorflow_datasets.core.GeneratorBasedBuilder):
        VERSION = tensorflow_datasets.core.Version("1.0.0")
        image = tensorflow_datasets.features.Tensor(shape=(4, 5, 1), dtype=np.uint8)
        stored = staticmethod(lambda i: np.full((4, 5, 1), i, np.uint8))

        def _info(self):
            label = tensorflow_datasets.features.ClassLabel(num_classes=3)
            features = tensorflow_datasets.features.FeaturesDict(
                {"image": self.image, "label": label, "weight": np.float32}
            )
            return tensorflow_datasets.core.DatasetInfo(builder=self, features=features)

        def _split_generators(self, manager):
            return {"train": self._generate_examples(10), "test": self._generate_examples(4)}

        def _generate_examples(self, num):
            for i in range(num):
                yield i, {"image": self.stored(i), "label": i % 3, "weight": 0.5}

    class JaxdistEncoded(JaxdistArrays):
        image = tensorflow_datasets.features.Image(shape=(None, None, 3))
        stored = staticmethod(png)

    folder = tmp_path_factory.mktemp("tfds")
    for builder in JaxdistArrays, JaxdistEncoded:
        builder(data_dir=folder, file_format="array_record").download_and_prepare()
    return str(folder)


@pytest.mark.parametrize("in_memory", [True, False])
def test_tfds_arrays(prepared, in_memory):
    dataset = tfds(name="jaxdist_arrays", data_dir=prepared, in_memory=in_memory)
    x, y = dataset.train[np.arange(10)]
    assert (x.shape, x.dtype, y.dtype) == ((10, 4, 5, 1), np.uint8, np.int32)
    assert sorted(x[:, 0, 0, 0]) == list(range(10))
    np.testing.assert_array_equal(x, np.broadcast_to(x[:, :1, :1], x.shape))
    np.testing.assert_array_equal(y, x[:, 0, 0, 0] % 3)
    np.testing.assert_array_equal(dataset.train.labels, y)
    again, _ = dataset.train[np.array([7, 2])]
    np.testing.assert_array_equal(again, x[[7, 2]])
    assert (len(dataset.test), dataset.num_classes, dataset.input_shape) == (4, 3, (4, 5, 1))
    assert dataset.mean == pytest.approx((4.5 / 255,))


@pytest.mark.parametrize("in_memory", [True, False])
def test_tfds_encoded_images_of_several_shapes(prepared, in_memory):
    options = {"name": "jaxdist_encoded", "data_dir": prepared, "in_memory": in_memory}
    dataset = tfds(size=16, crop_fraction=1.0, train_split="train[:8]", **options)
    x, y = dataset.train[np.arange(8)]
    assert (x.shape, len(y)) == ((8, 16, 16, 3), 8)
    assert len({bytes(image) for image in x}) == 8
    side = 4
    test = tfds(size=side, crop_fraction=0.25, **options).test
    x, y = test[np.arange(4)]
    assert (x == [255, 0, 0]).all()  # the middle quarter of each image lies in its red square
    assert sorted(y) == [0, 0, 1, 2]


def test_tfds_random_crops(prepared):
    """Those of a `RandomSource`; without draws, and for tests, central ones."""
    options = {"name": "jaxdist_encoded", "data_dir": prepared, "size": 8}
    dataset = tfds(random_crop=0.3, in_memory=False, **options)
    central = tfds(**options)
    assert dataset.test.draws == 0
    indices, draws = np.array([5, 2]), np.random.default_rng(0).random((2, dataset.train.draws))
    x, y = dataset.train.read(indices, draws)
    stored = [record["image"] for record in dataset.train._read(indices)]
    for image, encoded, numbers in zip(x, stored, draws, strict=True):
        box = crop_box(*Image.open(io.BytesIO(encoded)).size, numbers, 0.3)
        whole = Image.open(io.BytesIO(encoded)).convert("RGB")
        np.testing.assert_array_equal(image, whole.resize((8, 8), Image.Resampling.BILINEAR, box))
    np.testing.assert_array_equal(dataset.train[indices][0], central.train[indices][0])
    np.testing.assert_array_equal(y, central.train[indices][1])


class Stored:
    """Records that are always the same."""

    def __getitems__(self, indices):
        return [{"image": png(i), "label": i} for i in indices]


def test_records_are_read_in_another_process_as_here():
    source = RecordSource(Stored(), "image", "label", Fit(3, 8, random_crop=0.3))
    copy = pickle.loads(pickle.dumps(source))
    indices, draws = np.array([5, 2]), np.random.default_rng(0).random((2, source.draws))
    for ours, want in zip(copy.read(indices, draws), source.read(indices, draws), strict=True):
        np.testing.assert_array_equal(ours, want)


def test_a_broken_record_is_named(prepared, monkeypatch):
    train = tfds(name="jaxdist_encoded", data_dir=prepared, size=8, in_memory=False).train
    read = train._read
    cut = lambda record: record | {"image": record["image"][:40]}
    monkeypatch.setattr(train, "_read", lambda indices: [cut(each) for each in read(indices)])
    with pytest.raises(ValueError, match="record 3 is broken: "):
        train[np.array([3])]


def test_tfds_decodes_large_jpegs_as_if_at_full_size():
    noise = np.random.default_rng(0).integers(0, 256, (40, 60, 3), dtype=np.uint8)
    image = Image.fromarray(noise).resize((600, 400), Image.Resampling.BICUBIC)
    buffer = io.BytesIO()
    image.save(buffer, "JPEG", quality=95)
    fitted = Fit(channels=3, size=60, crop_fraction=0.8)(buffer.getvalue())
    expected = image.crop((140, 40, 460, 360)).resize((60, 60), Image.Resampling.BILINEAR)
    assert np.abs(fitted - np.asarray(expected, float)).mean() < 4
    assert Fit(channels=1)(buffer.getvalue()).shape == (400, 600, 1)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"name": "mnist"}, "'mnist' is not prepared.*`jaxdist prepare mnist --data_dir /.*pip"),
        ({"name": "cifar11"}, "'cifar11' is no set.*did you mean 'cifar10"),
        ({"test_split": "tset"}, r"test_split='tset': allowed are the splits \['train', 'test'\]"),
        ({"image_key": "img"}, r"image_key='img': allowed are the features .*'image', 'label'"),
        ({"image_key": "weight"}, "image_key='weight' is .*allowed are uint8"),
        ({"label_key": "image"}, "label_key='image' is .*allowed are ClassLabel"),
        ({"name": "jaxdist_encoded"}, "size=None: allowed is .*; the images of jaxdist_encoded"),
    ],
)
def test_tfds_bad_options(prepared, options, message):
    with pytest.raises(ValueError, match=message):
        tfds(**{"name": "jaxdist_arrays", "data_dir": prepared} | options)
