"""Fixed samples and validation splits."""

import numpy as np
import pytest

from jaxdist.data import TokenSource, TreeSource, WithColumns, read_column, text, tokens
from jaxdist.data.subsets import hold_out, sample


def numbered(size):
    return TreeSource(np.arange(size), labels=np.arange(size) % 7)


def everything(source):
    return source[np.arange(len(source))]


def test_a_sample_is_fixed_and_spread_over_the_source():
    source = numbered(1000)
    chosen = everything(sample(source, 100))
    assert len(set(chosen)) == 100
    assert len(set(chosen // 250)) == 4
    np.testing.assert_array_equal(everything(sample(numbered(1000), 100)), chosen)
    assert sample(source, 1000) is sample(source, 5000) is sample(source, None) is source


def test_a_split_has_every_example_once_with_its_label_and_columns():
    source = WithColumns(numbered(100), {"writer": np.arange(100) // 10})
    kept, held = hold_out(source, 0.2)
    assert (len(kept), len(held)) == (80, 20)
    assert sorted([*everything(kept), *everything(held)]) == list(range(100))
    assert len(set(everything(held) // 50)) == 2  # not the end of a file that may be sorted
    np.testing.assert_array_equal(kept.labels, everything(kept) % 7)
    np.testing.assert_array_equal(read_column(kept, "writer"), everything(kept) // 10)


@pytest.mark.parametrize("stride", [None, 1, 3, 4, "tokens"])
def test_no_token_is_in_both_parts(stride, tmp_path):
    """Every token is its own position."""
    np.arange(250, dtype=np.uint16 if stride == "tokens" else np.uint8).tofile(tmp_path / "a.bin")
    options = {"path": str(tmp_path / "a.bin"), "length": 8, "test_fraction": 0.1, "format": "raw"}
    dataset = tokens(**options) if stride == "tokens" else text(stride=stride, **options)
    kept, held = hold_out(dataset.train, 0.25)
    (_, trained), (inputs, predicted) = everything(kept), everything(held)
    assert 0 < inputs.min() - trained.max() <= 8
    assert len(set(predicted.ravel())) == predicted.size


def test_independent_sequences_are_split_at_random():
    kept, held = hold_out(TokenSource(np.arange(200, dtype=np.uint8).reshape(40, 5)), 0.25)
    assert (len(kept), len(held)) == (30, 10)
    assert held.indices.min() < 30


@pytest.mark.parametrize(
    ("fraction", "said"),
    [(0.01, "leaves 10 for training and 0 for"), (0.99, "leaves 0 for"), (1.0, "validation=1.0")],
)
def test_an_empty_part_is_an_error(fraction, said):
    with pytest.raises(ValueError, match=said):
        hold_out(numbered(10), fraction)
