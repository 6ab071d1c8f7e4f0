"""The pairwise coverage that other tests rely on."""

import itertools

import pytest

from tests import pairwise

SIZES = [(3,), (3, 2), (2, 2, 2), (1, 4, 3), (2, 3, 27, 7), (3, 3, 3, 3, 2)]


def factors(sizes):
    return [[f"{i}.{value}" for value in range(size)] for i, size in enumerate(sizes)]


@pytest.mark.parametrize("sizes", SIZES, ids=str)
def test_every_pair_is_in_some_row(sizes, monkeypatch):
    monkeypatch.setattr(pairwise, "FULL", False)
    values = factors(sizes)
    rows = pairwise.pairwise(*values)
    assert {value for row in rows for value in row} == {*itertools.chain(*values)}
    for i, j in itertools.combinations(range(len(sizes)), 2):
        assert {(row[i], row[j]) for row in rows} == {*itertools.product(values[i], values[j])}


def test_it_takes_no_more_rows_than_the_two_largest_factors_need(monkeypatch):
    monkeypatch.setattr(pairwise, "FULL", False)
    assert len(pairwise.pairwise(*factors((27, 7, 3, 2)))) <= 1.05 * 27 * 7


def test_the_option_gives_the_full_product(monkeypatch):
    monkeypatch.setattr(pairwise, "FULL", True)
    values = factors((2, 3, 4))
    assert pairwise.pairwise(*values) == list(itertools.product(*values))
    assert pairwise.each_once(*values) == list(itertools.product(*values))
    assert pairwise.share("abc", 1, of=2) == pairwise.only("abc", "b") == ["a", "b", "c"]


def test_the_smaller_covers_leave_out_no_value(monkeypatch):
    monkeypatch.setattr(pairwise, "FULL", False)
    assert pairwise.each_once("ab", "xyz") == [("a", "x"), ("b", "y"), ("a", "z")]
    assert [pairwise.share("abc", i, of=2) for i in range(2)] == [["a", "c"], ["b"]]


def test_only_refuses_a_value_that_is_not_there(monkeypatch):
    monkeypatch.setattr(pairwise, "FULL", False)
    assert pairwise.only("abc", "c", "a") == ["a", "c"]
    with pytest.raises(AssertionError, match="not all among"):
        pairwise.only("abc", "d")
