"""Runs of earlier releases keep reading their files as they did."""

import pytest

from jaxdist.config.components import component
from jaxdist.config.config import Config, from_plain
from jaxdist.config.inherited import inherited


@pytest.mark.parametrize(
    ("reader", "required", "option", "earlier"),
    [
        ("letor", {}, "standardize", False),
        ("image_folder", {"size": 8}, "legacy_listing", True),
        ("clip_folder", {}, "legacy_listing", True),
        ("tokens", {}, "format", "raw"),
        ("text", {}, "format", "raw"),
    ],
)
def test_a_run_without_the_option_gets_the_earlier_behaviour(reader, required, option, earlier):
    data = component("data", reader, path="files", **required)
    config = Config(data=data, model=component("model", "mlp"))
    saved = config.plain()
    assert inherited(config, saved) is config
    del saved["data"][option]
    opened, resumed = from_plain(saved), inherited(config, saved)
    assert getattr(opened.data, option) == earlier != getattr(data, option)
    assert resumed == opened == inherited(config, resumed.plain())
