"""The FLOP counts and the agreement check of the benchmarks against PyTorch."""

import jax
import numpy as np
import pytest

from experiments.bench import common, matmuls
from experiments.bench.models import check_same
from jaxdist import models


def arrays(model):
    params, _ = jax.eval_shape(model.init, jax.random.key(0))
    return common.named(jax.tree.map(lambda x: np.empty(x.shape), params))


def test_the_flops_of_resnet20():
    stem, head = 32 * 32 * 27 * 16, 64 * 10
    layer = 32 * 32 * 144 * 16  # in every stage; the two strided layers have half as many
    forward = 2 * 5 * (stem + 17 * layer + head)
    found = arrays(models.resnet20((32, 32, 3), 10))
    assert matmuls.resnet(found, (5, 32, 32, 3), gradient=False) == forward
    assert matmuls.resnet(found, (5, 32, 32, 3), gradient=True) == 3 * forward - 2 * 5 * stem


def test_the_flops_of_a_transformer_count_half_of_attention():
    found = arrays(models.transformer((4,), 11, width=8, depth=2, heads=2))
    per_token = 6 * (2 * 12 * 8**2 + 11 * 8) + 12 * 2 * 8 * 4 // 2
    assert matmuls.transformer_gradient(found, 3, 4) == 3 * 4 * per_token


@pytest.mark.parametrize("other", [4.5, np.nan])
def test_sides_that_disagree_are_not_timed(other):
    ours = {"a": np.array([3.0]), "b": np.array([4.0])}
    assert check_same(ours, ours | {"b": np.array([4.05])}, 0.05) == pytest.approx(0.01)
    with pytest.raises(ValueError, match="differs from PyTorch's"):
        check_same(ours, ours | {"b": np.array([other])}, 0.05)
