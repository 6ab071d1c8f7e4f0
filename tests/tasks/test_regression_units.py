"""Regression on targets in their own units."""

import dataclasses

import numpy as np

from jaxdist.data import Dataset, TreeSource
from jaxdist.models import Model
from jaxdist.tasks import regression


def test_predictions_are_in_the_units_of_the_targets_and_the_loss_is_standardised():
    batch = np.float32([[1], [-2]]), np.float32([1300, 800])
    source = TreeSource(batch)
    plain = Dataset(source, source, (1,), 1)
    raw = dataclasses.replace(plain, target_mean=(1000.0,), target_std=(100.0,))
    identity = Model(init=lambda key: ({}, {}), apply=lambda params, state, x, *_: (x, state))
    task = regression(identity, raw)
    assert task.predict({}, {}, batch).tolist() == [[1100], [800]]
    np.testing.assert_allclose(task.loss({}, {}, batch, None)[0], (2**2 + 0) / 2, rtol=1e-6)
    assert task.measure({}, {}, batch)["absolute"].tolist() == [[200], [0]]
    assert regression(identity, plain).predict({}, {}, batch).tolist() == [[1], [-2]]
