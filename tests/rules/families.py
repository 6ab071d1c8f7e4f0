"""The first rule of each source file, for tests that cost seconds a rule. `TESTS_FULL=1`: all."""

from jaxdist import rules
from tests.pairwise import FULL
from tests.rules.cases import CASES

_FIRST = {rule.factory.__module__: name for name, rule in reversed(rules.RULES.items())}
FAMILIES = [name for name in rules.RULES if FULL or name in _FIRST.values()]
FAMILY_CASES = [name for name in CASES if name in FAMILIES or name not in rules.RULES]
"""The cases of those rules, and every case of an option, a compressor or an aggregate."""
