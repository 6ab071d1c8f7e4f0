"""Runs that began with an earlier version go on: new options are there at their defaults."""

import json
from pathlib import Path

import pytest

from jaxdist import recipes
from jaxdist.config import build
from jaxdist.training.checkpoint import check_same

EARLIER = json.loads((Path(__file__).parent / "earlier.json").read_text())
"""What runs recorded before clients had speeds and models could be split by tensor."""


@pytest.mark.parametrize("name", EARLIER)
def test_a_run_of_an_earlier_version_is_of_the_same_configuration(name):
    run = build(recipes.load(name))
    check_same(EARLIER[name], run, "the run")
    other = EARLIER[name] | {"clock": EARLIER[name]["clock"] | {"sigma": 0.5}, "is_no_more": 1}
    with pytest.raises(ValueError, match=r"clock.sigma: 0.5 there, 0.0 here.*is_no_more: 1 there"):
        check_same(other, run, "the run")
