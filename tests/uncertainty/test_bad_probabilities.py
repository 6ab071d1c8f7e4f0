"""Calibration of probabilities that are NaN, in low precision, or absent."""

import jax
import jax.numpy as jnp
import numpy as np
import pytest

from jaxdist import uncertainty
from jaxdist.uncertainty import calibration_error, reliability

LABELS = np.array([0, 0, 0, 1])


def test_a_thousand_bfloat16_batches_add_up():
    probs = np.array([[0.7, 0.3]] * 4, jnp.bfloat16)
    uncertainty.ensembles.check_probs(np.array([0.6, 0.4], jnp.bfloat16))  # sums to 1.002
    part = jax.device_get(jax.jit(reliability)(probs, LABELS))
    examples, right, _ = sum(np.array(part) for _ in range(1000))
    assert (right.sum(), examples.sum()) == (3000, 4000)
    assert uncertainty.sum_bins(part for _ in range(1000)).right.sum() == 3000
    with pytest.raises(ValueError, match="parts is empty"):
        uncertainty.sum_bins([])


def test_nan_or_no_examples_are_not_calibrated():
    @jax.jit
    def errors(probs, mask):
        bins = reliability(probs, LABELS.reshape(2, 2), mask=mask.reshape(2, 2))
        return bins.right.sum(), calibration_error(bins), calibration_error(bins, norm="max")

    probs = np.array([[np.nan, np.nan], *[[0.75, 0.25]] * 3]).reshape(2, 2, 2)
    np.testing.assert_array_equal(errors(probs, np.ones(4, bool)), [2, np.nan, np.nan])
    np.testing.assert_array_equal(errors(probs, np.zeros(4, bool)), [0, np.nan, np.nan])
    np.testing.assert_allclose(errors(probs, np.arange(4) > 0), [2, 1 / 12, 1 / 12], rtol=1e-6)


def test_the_temperature_ignores_masked_classes_but_not_nan():
    fit = jax.jit(uncertainty.fit_temperature)
    logits = lambda last: np.array([[2.0, 0.0, last]] * 4, jnp.bfloat16)
    assert float(fit(logits(-np.inf), LABELS)) == pytest.approx(2 / np.log(3), rel=1e-5)
    assert np.isnan(fit(logits(np.nan), LABELS))


def test_float16_keeps_the_floor_of_the_nll_and_logits_have_no_entropy():
    found = jax.jit(uncertainty.nll)(np.array([[0, 1]], np.float16), LABELS[:1])
    assert float(found) == pytest.approx(-np.log(1e-12))
    assert np.isnan(jax.jit(uncertainty.entropy)(np.array([-3.0, 1.0])))
