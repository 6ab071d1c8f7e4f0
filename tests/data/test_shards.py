"""How examples are divided among workers."""

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from jaxdist.data import SHARDS, TokenSource, shards
from tests.data.sources import labelled, numbered


@settings(max_examples=60, deadline=None)
@given(data=st.data())
def test_shards_hold_every_example_once(data):
    workers = data.draw(st.integers(1, 9), label="workers")
    minimum = data.draw(st.integers(1, 4), label="minimum")
    num = data.draw(st.integers(workers * minimum, 120), label="num")
    labels = np.array(
        data.draw(st.lists(st.integers(0, 4), min_size=num, max_size=num), label="labels")
    )
    alpha = data.draw(st.floats(1e-3, 1e3), label="alpha")
    seed = data.draw(st.integers(0, 2**40), label="seed")
    source = labelled(labels)
    options = {"iid": {}, "dirichlet": {"alpha": alpha, "minimum": minimum}}
    for name, make in SHARDS.items():
        parts = make(source, workers, seed, **options[name])
        assert len(parts) == workers
        assert sorted(np.concatenate(parts)) == list(range(num))
        assert min(map(len, parts)) >= options[name].get("minimum", num // workers)
        again = make(source, workers, seed, **options[name])
        for part, same in zip(parts, again, strict=True):
            np.testing.assert_array_equal(part, same)
    assert max(map(len, shards.iid(source, workers, seed))) - num // workers <= 1


def test_dirichlet_skews_labels_more_for_smaller_alpha():
    labels = np.arange(4000) % 10
    share = []
    for alpha in (0.01, 1.0, 1e6):
        parts = shards.dirichlet(labelled(labels), 8, seed=3, alpha=alpha)
        share.append(np.mean([np.bincount(labels[part]).max() / len(part) for part in parts]))
    assert share[0] > 0.6 > share[1] > 0.2 > share[2]
    assert share[2] == pytest.approx(0.1, abs=0.02)
    one, other = (shards.dirichlet(labelled(labels), 8, seed) for seed in (3, 4))
    assert any(np.setxor1d(*pair).size for pair in zip(one, other, strict=True))


def test_dirichlet_of_a_vanishing_alpha_gives_each_worker_its_class():
    labels = np.repeat([0, 1], 10)
    for seed in range(10):
        parts = shards.dirichlet(labelled(labels), 2, seed, alpha=1e-9)
        assert sorted(labels[part].tolist() for part in parts) == [[0] * 10, [1] * 10]


@pytest.mark.parametrize(
    ("name", "arguments", "options", "message"),
    [
        ("iid", (0, 0), {}, "workers=0"),
        ("iid", (11, 0), {}, "workers=11 .*at most the 10"),
        ("iid", (2, -1), {}, "seed=-1"),
        ("dirichlet", (2, 0), {"alpha": 0.0}, "alpha=0.0"),
        ("dirichlet", (2, 0), {"alpha": float("nan")}, "alpha=nan"),
        ("dirichlet", (2, 0), {"minimum": 0}, "minimum=0"),
        ("dirichlet", (4, 0), {"minimum": 3}, "minimum=3 need 12"),
    ],
)
def test_shards_bad_arguments(name, arguments, options, message):
    with pytest.raises(ValueError, match=message):
        SHARDS[name](numbered(10), *arguments, **options)


def test_dirichlet_needs_labels():
    with pytest.raises(ValueError, match="no labels"):
        shards.dirichlet(TokenSource(np.zeros((9, 3), np.uint8)), 2, seed=0)
