"""Folders of images, their random crops, and what is done about broken ones."""

import logging
import math
import pickle

import jax
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from PIL import Image

from jaxdist.data import (
    FlippedLabels,
    Loader,
    NoisyLabels,
    Sampler,
    UniformSampler,
    image_folder,
    shards,
)
from jaxdist.data.images import ATTEMPTS, Fit, crop_box
from tests.data.photos import pixels, write_photos


@pytest.fixture(scope="module")
def photos(tmp_path_factory):
    return write_photos(tmp_path_factory.mktemp("photos"))


def test_a_folder_is_read_as_it_lies(photos):
    dataset = image_folder(path=str(photos), size=16, random_crop=None)
    assert (len(dataset.train), len(dataset.test)) == (12, 6)
    assert (dataset.input_shape, dataset.num_classes) == ((16, 16, 3), 2)
    assert dataset.train.labels.tolist() == [0] * 5 + [1] * 7
    x, y = dataset.train[np.array([11, 0, 6])]
    assert (x.dtype, y.dtype, y.tolist()) == (np.uint8, np.int32, [1, 0, 1])
    for image, (label, i) in zip(x, [(1, 6), (0, 0), (1, 1)], strict=True):
        stored = (photos / "train" / f"class{label}" / f"image{i}.JPEG").read_bytes()
        np.testing.assert_array_equal(image, Fit(3, 16)(stored))
    everything, _ = dataset.train[range(12)]
    np.testing.assert_array_equal(dataset.train[[11, 0, 6]][0], x)
    np.testing.assert_allclose(dataset.mean, everything.mean((0, 1, 2)) / 255, rtol=1e-6)
    copy = pickle.loads(pickle.dumps(dataset.train))
    np.testing.assert_array_equal(copy[np.arange(12)][0], everything)


# Random crops -------------------------------------------------------------------------------------


def oracle(width, height, numbers, least):
    """The crop of the ImageNet recipe, attempt by attempt."""
    for k in range(0, len(numbers), 4):
        share = least + numbers[k] * (1 - least)
        ratio = (3 / 4) ** (1 - numbers[k + 1]) * (4 / 3) ** numbers[k + 1]
        w = round((share * width * height * ratio) ** 0.5)
        h = round((share * width * height / ratio) ** 0.5)
        if 1 <= w <= width and 1 <= h <= height:
            left = math.floor(numbers[k + 2] * (width - w + 1))
            top = math.floor(numbers[k + 3] * (height - h + 1))
            return left, top, left + w, top + h
    if 4 * height < 3 * width:  # too wide
        w, h = round(height * 4 / 3), height
    elif 4 * width < 3 * height:  # too high
        w, h = width, round(width * 4 / 3)
    else:
        w, h = width, height
    return (width - w) // 2, (height - h) // 2, (width - w) // 2 + w, (height - h) // 2 + h


@settings(max_examples=200, deadline=None)
@given(
    st.integers(1, 700), st.integers(1, 700), st.integers(0, 2**32), st.sampled_from([0.08, 0.9, 1])
)
def test_crops_are_those_of_the_recipe(width, height, seed, least):
    draws = np.random.default_rng(seed).random(4 * ATTEMPTS)
    box = crop_box(width, height, draws, least)
    assert box == oracle(width, height, draws.tolist(), least)
    left, top, right, bottom = box
    assert 0 <= left < right <= width
    assert 0 <= top < bottom <= height


def test_areas_and_aspects_of_crops_are_spread_as_they_should_be():
    draws = np.random.default_rng(0).random((4000, 4 * ATTEMPTS))
    boxes = np.array([crop_box(1000, 1000, row, 0.08) for row in draws], float)
    w, h = boxes[:, 2] - boxes[:, 0], boxes[:, 3] - boxes[:, 1]
    assert 0.079 < (w * h).min() / 1e6 < 0.09
    assert abs(np.log(w / h).mean()) < 0.02
    assert 0.745 < (w / h).min() < 0.76
    small = w * h < 0.5e6  # which always fit, so that none is drawn again
    assert abs((w * h)[small].mean() / 1e6 - 0.29) < 0.005
    room = (boxes[small, 0] / (1000 - w[small])).mean()
    assert abs(room - 0.5) < 0.02


def test_a_large_jpeg_is_decoded_smaller_as_if_at_full_size(tmp_path):
    image, file = pixels(0, 900, 1200), tmp_path / "large.jpg"
    image.save(file, quality=95)
    draws = np.random.default_rng(3).random(4 * ATTEMPTS)
    ours = Fit(3, 32, random_crop=0.5)(file.read_bytes(), draws)
    box = crop_box(1200, 900, draws, 0.5)
    plain = Image.open(file).convert("RGB").resize((32, 32), Image.Resampling.BILINEAR, box=box)
    assert np.abs(ours.astype(int) - np.asarray(plain)).mean() < 1.5


def test_crops_go_by_seed_worker_and_step(photos):
    train = image_folder(path=str(photos), size=16).train
    parts, place = shards.iid(train, 2, seed=0), jax.sharding.SingleDeviceSharding(jax.devices()[0])
    load = lambda seed, source=train: Loader(source, Sampler(parts, 3, seed), place)
    x, y = map(np.asarray, load(0)(1))
    sampler = Sampler(parts, 3, 0)
    for worker in range(2):
        draws, indices = sampler.draws(worker, 1, train.draws), sampler.indices(worker, 1)
        assert draws.shape == (3, 4 * ATTEMPTS)
        assert y[worker].tolist() == train.labels[indices].tolist()
        for image, index, numbers in zip(x[worker], indices, draws, strict=True):
            np.testing.assert_array_equal(
                image, train._fit(train.file(index).read_bytes(), numbers)
            )
    load(0)(7)  # steps in any order
    np.testing.assert_array_equal(x, load(0)(1)[0])
    assert not np.array_equal(sampler.draws(0, 1, 8), sampler.draws(0, 3, 8))
    assert not np.array_equal(sampler.draws(0, 1, 8), sampler.draws(1, 1, 8))
    assert not np.array_equal(sampler.draws(0, 1, 8), Sampler(parts, 3, 1).draws(0, 1, 8))
    uniform = UniformSampler(12, workers=2, batch_size=3, seed=0)
    assert not np.array_equal(sampler.draws(0, 1, 8), uniform.draws(0, 1, 8))
    noisy = NoisyLabels(train, rate=1.0, num_classes=2, seed=0)
    for source in noisy, FlippedLabels(train, np.arange(12), 2):  # other labels, the same crops
        other = load(0, source)(1)
        np.testing.assert_array_equal(x, other[0])
        np.testing.assert_array_equal(y, 1 - other[1])


# Broken images ------------------------------------------------------------------------------------


@pytest.fixture
def damaged(tmp_path):
    """Of class 0, image 1 is cut off, image 3 is no image; of class 1, image 6 is empty."""
    root = write_photos(tmp_path)
    first = root / "train" / "class0" / "image1.JPEG"
    first.write_bytes(first.read_bytes()[:-400])
    (root / "train" / "class0" / "image3.JPEG").write_text("no image, though it ends as one")
    (root / "train" / "class1" / "image6.JPEG").write_bytes(b"")
    return root


def test_a_broken_image_is_named_before_anything_begins(damaged):
    message = r"class0/image1\.JPEG' and 2 more are broken \(image file is truncated.*skip_broken"
    with pytest.raises(ValueError, match=message):
        image_folder(path=str(damaged), size=16)
    (damaged / "train" / "class0" / "image1.JPEG").unlink()
    (damaged / "train" / "class1" / "image6.JPEG").unlink()
    message = r"class0/image3\.JPEG' is broken \(of no format that is read\)"
    with pytest.raises(ValueError, match=message):
        image_folder(path=str(damaged), size=16)


def test_without_a_look_at_all_files_it_is_named_when_it_is_read(damaged):
    for part in "class0/image1.JPEG", "class1/image6.JPEG":
        (damaged / "train" / part).unlink()
    with pytest.raises(ValueError, match=r"class0/image3\.JPEG' is broken"):
        image_folder(path=str(damaged), size=16, check=False)


@pytest.mark.parametrize("check", [True, False])
def test_skipped_ones_are_counted_and_the_next_of_their_class_stands_in(damaged, caplog, check):
    with caplog.at_level(logging.WARNING):
        train = image_folder(path=str(damaged), size=16, check=check, skip_broken=True).train
    assert sorted(train.broken) == [1, 3, 11]
    assert all(broken.file == str(train.file(i)) for i, broken in train.broken.items())
    if check:
        (said,) = caplog.messages
        assert said.startswith("3 of 12 images in")
        assert said.endswith("class0/image1.JPEG, ...")
    else:
        assert len(caplog.messages) == 3
        assert any("(3 so far" in said for said in caplog.messages)
    x, y = train[np.arange(12)]
    assert y.tolist() == [0] * 5 + [1] * 7
    for broken, instead in {1: 2, 3: 4, 11: 5}.items():
        np.testing.assert_array_equal(x[broken], x[instead])
    draws = np.full((1, train.draws), 0.3)
    np.testing.assert_array_equal(
        train.read(np.array([1]), draws)[0], train.read(np.array([2]), draws)[0]
    )


def test_a_class_of_broken_images_cannot_be_skipped(damaged):
    for file in (damaged / "val" / "class1").iterdir():
        file.write_bytes(b"\xff\xd8\xff")
    with pytest.raises(ValueError, match=r"all images in the class of '.*class1/image0\.JPEG' are"):
        image_folder(path=str(damaged), size=16, skip_broken=True).test[np.arange(6)]


def test_what_lies_behind_the_end_of_a_jpeg_does_no_harm(photos, tmp_path):
    root = write_photos(tmp_path)
    file = root / "train" / "class0" / "image1.JPEG"
    file.write_bytes(file.read_bytes() + b"left by a camera")
    image_folder(path=str(root), size=16)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"size": 0}, "size=0: allowed are integers from 1"),
        ({"size": 16, "random_crop": 0.0}, r"random_crop=0.0: allowed are numbers in \(0, 1\]"),
        ({"size": 16, "crop_fraction": 1.5}, r"crop_fraction=1.5: allowed are numbers in \(0, 1\]"),
        ({"size": 16, "train": "training"}, "train='training' is no folder in .*holds train, val"),
        ({"size": 16, "test": "train/class0"}, "test='train/class0': .* holds no file"),
        ({"size": 16, "path": "/nowhere"}, "path='/nowhere' is not a folder"),
    ],
    ids=str,
)
def test_bad_options(photos, options, message):
    with pytest.raises(ValueError, match=message):
        image_folder(**{"path": str(photos)} | options)


def test_files_that_are_left_out_are_counted(tmp_path, caplog):
    train = write_photos(tmp_path, counts=(1, 1), test=1) / "train"
    hidden = [".ipynb_checkpoints/a.png", "class0/.ipynb_checkpoints/a.png", "class0/._a.png"]
    hidden.append("__MACOSX/class1/a.png")
    for name in [*hidden, "loose.png", "class1/b.tif", "class1/c.webp", "../elsewhere/d.png"]:
        (train / name).parent.mkdir(parents=True, exist_ok=True)
        pixels(0).save(train / name)
    (train / "class1" / "e.heic").touch()
    (train / "class1" / "linked").symlink_to(tmp_path / "elsewhere")
    (train / "class1" / "loop").symlink_to(train / "class1")
    dataset = image_folder(path=tmp_path, size=4)
    assert dataset.class_names == ("class0", "class1")
    names = [dataset.train.file(i).name for i in range(len(dataset.train))]
    assert names == ["image0.JPEG", "b.tif", "c.webp", "image0.JPEG", "d.png"]
    (said,) = caplog.messages
    assert said.startswith(f"Skipped 7 files in {train}: 4 hidden or in a tool's folder, such as")
    assert "such as 'class1/e.heic'" in said
    assert "1 outside the class folders, such as 'loose.png'" in said
    before = image_folder(path=tmp_path, size=4, legacy_listing=True)
    assert before.class_names == (".ipynb_checkpoints", "__MACOSX", "class0", "class1")
    assert before.train.labels.tolist() == [0, 1, 2, 2, 3]


def test_a_class_that_cannot_be_learned(tmp_path):
    root = write_photos(tmp_path)
    (root / "train" / "none").mkdir()
    with pytest.raises(ValueError, match="train='train': class 'none' has no files"):
        image_folder(path=str(root), size=16)
    (root / "train" / "none").rmdir()
    (root / "train" / "class0").rename(root / "train" / "cats")
    with pytest.raises(ValueError, match="test='val': class 'class0' has no training files"):
        image_folder(path=str(root), size=16)
