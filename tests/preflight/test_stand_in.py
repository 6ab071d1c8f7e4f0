"""Preflight's stand-ins have the shapes of the real data, and read nothing."""

import dataclasses

import numpy as np
import pytest

from jaxdist import recipes
from jaxdist.config import component
from jaxdist.preflight import Shapes, without_data


def of(factory, shapes=None, **options):
    config = dataclasses.replace(recipes.load("digits"), data=component("data", factory, **options))
    config, assumed = without_data(config, shapes)
    return config.data(), assumed


def outline(dataset):
    batch = dataset.train[np.arange(2)]
    return dataset.input_shape, dataset.num_classes, [(x.shape, x.dtype) for x in batch]


def test_absent_tokens_look_like_present_ones(tmp_path):
    np.arange(4000, dtype=np.uint16).tofile(tmp_path / "train_0.bin")
    real, assumed = of("tokens", path=str(tmp_path / "train*.bin"), length=8)
    assert assumed is None
    stand_in, assumed = of("tokens", path=str(tmp_path / "other*.bin"), length=8)
    assert "is not on this machine" in assumed
    assert outline(stand_in) == outline(real)


def test_a_remote_address_is_not_opened():
    """Opening an address of this scheme would raise."""
    dataset, assumed = of("tokens", path="nowhere://a/tokens", length=8, vocabulary=300)
    assert "reads no bucket" in assumed
    assert (dataset.input_shape, dataset.num_classes) == ((8,), 300)


def test_given_shapes_look_like_real_images():
    real, _ = of("digits")
    stand_in, _ = of("npz", Shapes((8, 8, 1), 10, 500), path="absent.npz")
    assert outline(stand_in) == outline(real)
    assert len(stand_in.train) == len(stand_in.train.labels) == 500


def test_imagenet_needs_no_preparation():
    dataset = without_data(recipes.load("imagenet"))[0].data()
    assert (dataset.input_shape, len(dataset.test)) == ((224, 224, 3), 50_000)


def test_unknown_shapes_are_asked_for(tmp_path):
    with pytest.raises(ValueError, match=r"not on this machine, so .* --shapes\.input"):
        of("tfds", name="food101", data_dir=str(tmp_path))
    with pytest.raises(ValueError, match="must be given together"):
        of("digits", Shapes(input=(8,)))
    with pytest.raises(ValueError, match="length=0"):
        of("tokens", path="absent", length=0)
