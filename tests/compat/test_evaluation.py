"""The evaluation's shapes of 0.2.0 are still available."""

import jax
import pytest

from jaxdist import config, recipes
from jaxdist.training import evaluate


def test_the_old_shapes_warn_and_are_as_they_were():
    run = config.build(recipes.load("digits_mgrawa"))
    shape = jax.ShapeDtypeStruct((8, 3), "float32")
    with pytest.warns(DeprecationWarning, match=r"evaluate\.programs"):
        (x, y), real = evaluate.chunk_shapes(run)
    with pytest.warns(DeprecationWarning, match=r"evaluate\.programs"):
        shared, own = evaluate.placed(run, (shape, shape))
    assert (x.shape, y.shape, real.shape) == ((256, 8, 8, 1), (256,), (256,))
    assert shared.sharding.is_fully_replicated
    assert own.sharding == run.workers.sharding
