"""Which examples a worker sees at a step."""

import itertools

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from jaxdist.data import Sampler, UniformSampler


@settings(max_examples=30, deadline=None)
@given(data=st.data())
def test_sampler_is_a_pure_function_of_seed_worker_and_step(data):
    sizes = data.draw(st.lists(st.integers(3, 20), min_size=1, max_size=4), label="sizes")
    batch_size = data.draw(st.integers(1, 3), label="batch_size")
    parts = np.split(np.arange(sum(sizes)) * 10, np.cumsum(sizes)[:-1])
    asked = [*itertools.product(range(len(sizes)), range(15))]
    in_order = Sampler(parts, batch_size, seed=7)
    expected = {ask: in_order.indices(*ask) for ask in asked}
    other = Sampler(parts, batch_size, seed=7)
    for ask in data.draw(st.permutations(asked), label="order"):
        np.testing.assert_array_equal(other.indices(*ask), expected[ask])
    for worker, part in enumerate(parts):
        per_epoch = len(part) // batch_size
        for epoch in range(15 // per_epoch):
            steps = range(epoch * per_epoch, (epoch + 1) * per_epoch)
            drawn = np.concatenate([expected[worker, step] for step in steps])
            assert len({*drawn}) == len(drawn) == per_epoch * batch_size
            assert {*drawn} <= {*part}
    assert in_order.steps_per_epoch == sum(sizes) // (len(sizes) * batch_size)
    assert in_order.workers == len(sizes)


def test_sampler_streams_differ_between_epochs_workers_and_seeds():
    parts = [np.arange(100)] * 2
    drawn = {
        tuple(Sampler(parts, 100, seed).indices(worker, step))
        for seed, worker, step in itertools.product(range(2), range(2), range(3))
    }
    assert len(drawn) == 12
    assert all(sorted(epoch) == list(range(100)) for epoch in drawn)


def test_uniform_sampler_draws_from_the_whole_set():
    sampler = UniformSampler(50, workers=3, batch_size=10, seed=1)
    same = UniformSampler(50, workers=3, batch_size=10, seed=1)
    asked = [*itertools.product(range(3), range(40))]
    drawn = [sampler.indices(*ask) for ask in asked]
    assert len({tuple(batch) for batch in drawn}) == 120
    assert all(len({*batch}) == 10 for batch in drawn)
    counts = np.bincount(np.concatenate(drawn), minlength=50)
    assert len(counts) == 50
    assert counts.min() >= 8  # 24 expected of each example, deviation 4.4
    for ask, batch in reversed([*zip(asked, drawn, strict=True)]):
        np.testing.assert_array_equal(same.indices(*ask), batch)


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda: Sampler([], 1, 0), "shards is empty"),
        (lambda: Sampler([np.arange(4)], 0, 0), "batch_size=0"),
        (lambda: Sampler([np.arange(4)], 1, -3), "seed=-3"),
        (
            lambda: Sampler([np.arange(9), np.arange(5), np.arange(3)], 6, 0),
            "batch_size=6 exceeds the shard of worker 1, 5 examples: allowed are 1 to 3",
        ),
        (lambda: UniformSampler(4, 1, 5, 0), "batch_size=5: allowed are 1 to 4"),
        (lambda: UniformSampler(4, 0, 1, 0), "workers=0"),
        (lambda: UniformSampler(4, 1, 0, 0), "batch_size=0"),
    ],
)
def test_samplers_bad_arguments(make, message):
    with pytest.raises(ValueError, match=message):
        make()
