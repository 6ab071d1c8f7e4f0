"""A batch on all devices."""

import re

import jax
import numpy as np
import pytest

from jaxdist import adversarial, explain, models
from jaxdist.data import shard_batch


@pytest.mark.parametrize(("examples", "each"), [(16, [2] * 8), (12, [2] * 6), (11, [11])])
def test_as_many_devices_as_divide_the_examples(examples, each):
    x = shard_batch(np.arange(examples))
    assert [len(shard.data) for shard in x.addressable_shards] == each
    np.testing.assert_array_equal(x, np.arange(examples))


@pytest.mark.parametrize("batch", [(), 1.0, (np.ones(2), np.ones(4))])
def test_what_is_no_batch_is_refused(batch):
    with pytest.raises(ValueError, match=r"batch of shapes .*: allowed are arrays \[B, ...\]"):
        shard_batch(batch)


def test_attacks_and_explanations_give_the_same_and_send_nothing():
    model, key = models.cnn((8, 8, 1), 10, features=(2, 4), hidden=8), jax.random.key(0)
    view, ball = explain.view(model, *model.init(key)), adversarial.Ball(0.1, "l2")

    @jax.jit
    def both(x, y):
        attacked = adversarial.pgd(view.scores, x, y, ball=ball, steps=2, key=key)
        return explain.smooth_grad(samples=2)(view, attacked, y, key=key)

    batch = np.random.default_rng(0).random((8, 8, 8, 1), np.float32), np.arange(8)
    program = both.lower(*shard_batch(batch)).compile()
    assert not re.search("all-(gather|reduce|to-all)|collective-permute", program.as_text())
    np.testing.assert_allclose(program(*shard_batch(batch)), both(*batch), atol=1e-6)
