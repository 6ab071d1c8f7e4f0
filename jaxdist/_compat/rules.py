"""Rules that were put into `RULES` as plain functions, when 0.1.0 read their needs off options."""

from collections.abc import Mapping
from typing import Any

from jaxdist._compat import warn


def asks(options: Mapping[str, Any]) -> tuple[str, ...]:
    """`Rule.asks` of a plain function: `norm_source="probe"` asks for a probe gradient."""
    if options.get("norm_source") != "probe":
        return ()
    warn.replaced(
        'a plain function with norm_source="probe" as a rule',
        'rules.Rule(function, asks=lambda options: ("probe_grad",))',
    )
    return ("probe_grad",)
