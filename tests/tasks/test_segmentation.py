"""Masks: losses against numpy, scores against scikit-learn, a run from the command line."""

import json

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from sklearn.metrics import jaccard_score

from jaxdist import losses
from jaxdist.cli import train
from jaxdist.data import Dataset, TreeSource, scenes
from jaxdist.models import unet
from jaxdist.tasks import TASKS
from tests.oracles import segmentation as oracle
from tests.tasks.test_tasks import constant, evaluated

Z = np.array([[[2.0, 0.0], [0.0, 1.0]], [[1.0, 1.0], [-1.0, 2.0]]])[None]
Y = np.array([[[0, 1], [0, 1]]])
RNG = np.random.default_rng(0)


@pytest.mark.slow
def test_four_pixels():
    """Worked out by hand, with one of them ignored in the cross-entropy."""
    z, y = jnp.asarray(Z, jnp.float32), jnp.asarray(Y)
    assert losses.soft_dice(z, y) == pytest.approx(0.099549, abs=1e-6)
    found = losses.pixel_cross_entropy(z, y.at[0, 1, 0].set(-1), weights=(0.1, 1.0))
    assert found == pytest.approx(0.178353, abs=1e-6)


@pytest.mark.slow
def test_losses_of_masks():
    z, y = RNG.normal(size=(3, 4, 5, 6)), RNG.integers(-1, 6, (3, 4, 5))
    weights = RNG.uniform(0.1, 2, 6)
    given = jnp.asarray(z, jnp.float32), jnp.asarray(y)
    found = losses.pixel_cross_entropy(*given, weights=tuple(weights))
    assert found == pytest.approx(oracle.pixel_cross_entropy(z, y, weights), rel=1e-5)
    assert losses.soft_dice(*given) == pytest.approx(oracle.soft_dice(z, y), rel=1e-5)
    assert losses.pixel_cross_entropy(given[0], -jnp.ones_like(given[1])) == 0


@pytest.mark.parametrize(
    ("labels", "options", "said"),
    [
        (np.full((1, 2, 2), 2), {}, "labels hold 2"),
        (np.full((1, 2, 2), -2), {}, "labels hold -2"),
        (np.zeros((1, 2, 3), int), {}, r"labels of shape \[1, 2, 3\]"),
        (Y, {"weights": (1.0,)}, "one for each of 2 classes"),
    ],
)
def test_wrong_masks_are_refused(labels, options, said):
    with pytest.raises(ValueError, match=said):
        losses.pixel_cross_entropy(jnp.asarray(Z), labels, **options)


def test_scenes_have_the_digit_where_the_mask_is():
    data = scenes(train=200, test=40)
    (x, y), classes = data.test[np.arange(40)], data.test.labels
    assert (x.shape, x.dtype, y.shape) == ((40, 32, 32, 1), np.uint8, (40, 32, 32))
    assert all({*np.unique(mask)} == {0, 1 + label} for mask, label in zip(y, classes, strict=True))
    assert x[..., 0][y > 0].min() > 0.4 * 255
    assert x[..., 0][y > 0].mean() > 1.5 * x[..., 0][y == 0].mean()
    plain = scenes(label="class", train=200, test=40)
    np.testing.assert_array_equal(plain.test[np.arange(40)][1], classes)


@pytest.mark.slow
def test_scores_are_of_the_pixels_of_all_images():
    """In every layout, as scikit-learn has them; pixels with -1 do not count."""
    z = RNG.normal(size=(30, 4, 4, 3)).astype(np.float32)
    y = RNG.integers(-1, 3, (30, 4, 4)).astype(np.int32)
    source = TreeSource((z, y))
    dataset = Dataset(source, source, (4, 4, 3), 3)
    found = evaluated(TASKS["segmentation"](constant(jnp.asarray), dataset), dataset)
    counts = y >= 0
    true, predicted = y[counts], z.argmax(-1)[counts]
    wanted = jaccard_score(true, predicted, average="macro")
    assert found["test_mean_iou"] == pytest.approx(wanted, rel=1e-5)
    assert found["test_pixel_accuracy"] == pytest.approx((true == predicted).mean(), rel=1e-5)


@pytest.mark.slow
def test_a_unet_from_the_command_line(tmp_path):
    parts = [
        "data=scenes(train=200, test=20)",
        "task=segmentation(dice=1.0)",
        "model=unet(width=2)",
    ]
    short = ["--steps", "2", "--workers", "2", "--batch_size", "4", "--no-progress"]
    folder = str(tmp_path / "run")
    train.main(["--config", "digits_mgrawa", "--workdir", folder, *short, "--with", *parts])
    summary = json.loads((tmp_path / "run" / "summary.json").read_text())
    assert {"test_mean_iou", "worker_mean_ious", "test_pixel_accuracy"} <= {*summary}


@pytest.mark.slow
def test_a_unet_sees_far_and_near():
    """A pixel's answer depends on those up to 10 away, and on no others."""
    model = unet((32, 32, 1), 2, width=2)
    params, state = model.init(jax.random.key(0))
    params = jax.tree.map(lambda w: jnp.abs(w) + 0.1, params)  # nothing cancels, nothing is cut
    of = lambda x: model.apply(params, state, x, False)[0][0, 16, 16, 0]
    seen = np.asarray(jax.grad(of)(jnp.ones((1, 32, 32, 1))))[0, ..., 0]
    assert seen[16, 16] > 0
    assert (seen[:4] == 0).all()
    assert np.ptp(np.flatnonzero(seen.any(1))) > 10
    with pytest.raises(ValueError, match="that 4 divides"):
        unet((30, 32, 1), 2)
