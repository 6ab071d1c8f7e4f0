"""NaN, infinite or low-precision outputs never earn a good score."""

import jax
import jax.numpy as jnp
import numpy as np
import pytest
from flax import nnx

from jaxdist import losses, models, tasks
from jaxdist.data import Dataset, TreeSource

NAN, INF = np.nan, np.inf
IDENTITY = models.Model(None, lambda params, state, x, *_: (x, state))


def report(make, outputs, y, heads=(), **options):
    """What a task reports of these outputs, from sums in float32 as in an evaluation."""
    source = TreeSource((outputs, y))
    dataset = Dataset(source, source, outputs.shape[1:], outputs.shape[-1], heads=heads)
    task = make(IDENTITY, dataset, **options)
    measured = jax.jit(task.measure)({}, {}, source.tree)
    mean = lambda each: np.float64(np.asarray(each, np.float32).sum(0)) / len(y)
    return task.report(jax.tree.map(mean, measured), len(y))


def test_only_logits_with_a_softmax_are_right():
    logits = np.array([[NAN, 0, 0], [INF, 0, 0], [-INF] * 3, [1, 0, -INF]], np.float32)
    found = report(tasks.classification, logits, np.zeros(4, np.int32), top=2)
    assert (found["accuracy"], found["top_2_accuracy"]) == (0.25, 0.25)


@pytest.mark.parametrize(("make", "dtype"), [(tasks.multi_head, "i"), (tasks.multitask, "f")])
def test_a_nan_head_is_wrong(make, dtype):
    logits = np.array([[NAN, NAN, 1, 0]], np.float32)
    found = report(make, logits, np.zeros((1, 2), dtype), heads=(("a", 2), ("b", 2)))
    assert (found["a_accuracy"], found["b_accuracy"]) == (0, 1)


def test_a_nan_label_score_is_wrong_either_way():
    found = report(tasks.multi_label, np.array([[NAN, NAN, 1]]), np.array([[0, 1, 1]]))
    assert found["hamming_loss"] == pytest.approx(2 / 3)
    assert found["micro_f1"] == 0.5


def test_a_nan_pixel_is_a_miss():
    logits = np.array([[[[NAN, NAN], [1, 0], [0, 1], [NAN, NAN]]]])
    found = report(tasks.segmentation, logits, np.array([[[0, 0, 1, -1]]]))
    assert (found["mean_iou"], found["pixel_accuracy"]) == pytest.approx((0.75, 2 / 3))


def test_r2_of_targets_far_from_zero():
    y = (20000 + np.random.default_rng(0).normal(size=(100, 1))).astype(np.float32)
    outputs = np.full_like(y, 20000)
    expected = 1 - np.square(y - 20000.0).mean() / y.astype(np.float64).var()
    assert report(tasks.regression, outputs, y)["r2"] == pytest.approx(expected, abs=1e-5)


def test_targets_are_not_rounded_to_the_type_of_the_outputs():
    outputs, y = np.array([[1024], [2048]], jnp.bfloat16), np.array([1027.0, 2051.0])
    assert report(tasks.regression, outputs, y)["rmse"] == 3


@pytest.mark.parametrize("dtype", [jnp.bfloat16, jnp.float16])
def test_losses_of_half_precision_are_those_of_float32(dtype):
    def every(z):
        y, image = jnp.zeros(2, jnp.int32), z[None, None]
        return [
            losses.cross_entropy(z, y),
            losses.pixel_cross_entropy(image, y[None, None]),
            losses.soft_dice(image, y[None, None]),
            losses.heatmap_focal(z, jnp.eye(2, dtype=z.dtype)),
            losses.concordance(64 * z[0], 64 * z[1]),
            losses.masked_mean(4096 * z, jnp.ones_like(z)),
            losses.expectation(z)[0],
            losses.confusion(z),
            losses.uniform_mse(z),
            losses.center_pull(64 * z, z, y),
        ]

    z = np.array([[9.0, 0.0], [8.0, 1.0]], np.float32)
    half, full = jax.jit(lambda a, b: (every(a), every(b)))(z.astype(dtype), z)
    np.testing.assert_allclose(np.float32(half), np.float32(full), rtol=1e-6)


def test_nan_logits_are_not_symmetric():
    assert np.isnan(jax.jit(losses.symmetry_gap)(jnp.full((2, 3), NAN)))


class Own(nnx.Module):
    def __init__(self, rngs):
        self.norm, self.dropout = nnx.BatchNorm(4, rngs=rngs), nnx.Dropout(0.5, rngs=rngs)

    def chain(self):
        return {"norm": self.norm, "dropout": self.dropout, "head": jnp.tanh}


def test_features_use_neither_dropout_nor_the_statistics_of_the_batch():
    x = np.arange(8, dtype=np.float32).reshape(2, 4)
    source = TreeSource((x, np.arange(2)))
    task = tasks.classification(models.functional(Own), Dataset(source, source, (4,), 4))
    found = jax.jit(task.features)(*task.init(jax.random.key(0)), source.tree)
    np.testing.assert_allclose(found, x, rtol=1e-4)
