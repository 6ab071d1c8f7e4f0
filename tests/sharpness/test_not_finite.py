"""A loss that is not finite is never flat."""

import jax.numpy as jnp
import numpy as np

from jaxdist import sharpness


def test_a_nan_loss_with_a_zero_gradient_has_no_sharpness():
    hinge = lambda w, x: jnp.maximum(1 - w - x, 0).mean()
    for measure, expected in ((sharpness.gradient_norm, 1), (sharpness.fisher_rao, 0)):
        found = [
            measure(hinge, jnp.ones(()), data=np.full((1, 2), x)).value for x in (-1.0, np.nan)
        ]
        np.testing.assert_array_equal(found, [expected, np.nan])


def test_a_gradient_whose_norm_overflows_is_not_flat():
    steep = lambda w, x: 1e30 * w.sum()
    assert np.isnan(sharpness.epsilon_sharpness(steep, jnp.zeros(2), data=np.ones((1, 1))).value)
